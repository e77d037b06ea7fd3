//! The record that describes one copy of a shard, and the identity of a member.

use ringwood_control::topology::{Generation, GroupId, GroupMember};
use ringwood_protocol::raft::{Index, MemberId, Members, Payload, Term};
use ringwood_types::{Epoch, Incarnation, NodeId};
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields};

use super::Entry;
use crate::format::{Command, Slot};
use crate::model::Usage;

/// The format of a [`CopyRecord`].
const FORMAT: u8 = 1;
/// The format of a [`CopyRecord`] that ends with [`Unflushed`].
const UNFLUSHED_FORMAT: u8 = 2;

/// A member of a Raft group: one copy of the shard, from its creation to its deletion.
///
/// Raft is safe only if no member forgets a vote or an entry. A node that has lost or deleted its
/// copy therefore rejoins as another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// The node's disk identity.
    pub disk: Incarnation,
    /// The index of the entry that added the member, or zero for a founder.
    pub joined: Index,
}

encoded_fields!(Member { node, disk, joined });

impl MemberId for Member {}

impl Member {
    pub(crate) const fn new(GroupMember { node, disk }: GroupMember, joined: Index) -> Self {
        Self { node, disk, joined }
    }

    /// Returns whether this member has joined after `other`, on the same node.
    pub(crate) fn succeeds(self, other: Self) -> bool {
        self.node == other.node && self.joined > other.joined
    }

    /// Returns the node and the disk, by which the topology names the member.
    #[must_use]
    pub const fn host(self) -> GroupMember {
        GroupMember {
            node: self.node,
            disk: self.disk,
        }
    }
}

/// The index and the term of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The index.
    pub index: Index,
    /// The term.
    pub term: Term,
}

encoded_fields!(Position { index, term });

impl Position {
    pub(crate) const fn of(entry: &Entry) -> Self {
        Self {
            index: entry.index,
            term: entry.term,
        }
    }
}

/// The part of the replicated state that belongs to the group and not to its shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The last entry that the state includes.
    pub position: Position,
    /// The configuration at that entry.
    pub members: Members<Member>,
    /// The epoch of the target towards which the leaders were steering at that entry.
    pub epoch: Epoch,
    /// The index of the last entry that changed `members` or `epoch`.
    pub changed: Index,
}

encoded_fields!(Applied {
    position,
    members,
    epoch,
    changed
});

impl Applied {
    /// The epoch that the seal of a renewal logs. It exceeds that of every view, so no leader steers after it.
    pub(crate) const SEALED: Epoch = Epoch::new(u64::MAX);

    /// Returns whether the generation has ended for a renewal.
    pub(crate) fn is_sealed(&self) -> bool {
        self.epoch == Self::SEALED
    }

    /// Applies the next entry.
    pub(crate) fn advance(&mut self, entry: &Entry) {
        self.position = Position::of(entry);
        if let Payload::Change(members) = &entry.payload {
            (self.members, self.changed) = (members.clone(), entry.index);
        } else if let Ok(Some(Command::Retarget { epoch })) = Command::of(entry) {
            (self.epoch, self.changed) = (epoch, entry.index);
        }
    }
}

/// Describes the applied entries whose changes of the state a crash can lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unflushed {
    /// The changes of all entries up to this index are durable.
    pub after: Index,
    /// The usage at the applied position. Entries have only its changes, which a replay could add twice.
    pub usage: Usage,
}

encoded_fields!(Unflushed { after, usage });

/// The stored description of the copy in one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyRecord {
    /// The slot.
    pub slot: Slot,
    /// The group.
    pub group: GroupId,
    /// The generation of the group.
    pub generation: Generation,
    /// The member that the copy is.
    pub member: Member,
    /// `false` while a snapshot fills the slot. An incomplete slot is deleted after a restart.
    pub is_complete: bool,
    /// Whether the sole member may have acknowledged entries without syncing them.
    pub may_lose_entries: bool,
    /// The latest Raft term seen.
    pub term: Term,
    /// The member's vote in that term.
    pub vote: Option<Member>,
    /// The last entry that the history has dropped.
    pub floor: Position,
    /// The entries that the stored state includes.
    pub applied: Applied,
    /// The last entry of the log.
    pub last: Position,
    /// `None` if the whole stored state is durable.
    pub unflushed: Option<Unflushed>,
}

impl CopyRecord {
    /// INVARIANT log-3: returns the last entry that neither the history nor a replay needs.
    pub(crate) fn last_unneeded(&self) -> Index {
        let floor = self.floor.index;
        self.unflushed.map_or(floor, |one| one.after.min(floor))
    }

    /// Returns whether the copy was the only member of its group at its applied position.
    pub(crate) fn is_alone(&self) -> bool {
        self.applied.members.all() == [self.member]
    }
}

impl Encoded for CopyRecord {
    fn write(&self, to: &mut Writer) {
        to.reserve(256);
        to.u8(self.unflushed.map_or(FORMAT, |_| UNFLUSHED_FORMAT));
        self.slot.write(to);
        self.group.write(to);
        self.generation.write(to);
        self.member.write(to);
        to.bool(self.is_complete);
        to.bool(self.may_lose_entries);
        self.term.write(to);
        self.vote.write(to);
        self.floor.write(to);
        self.applied.write(to);
        self.last.write(to);
        if let Some(unflushed) = &self.unflushed {
            unflushed.write(to);
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let format = from.u8()?;
        Some(Self {
            slot: Encoded::read(from)?,
            group: Encoded::read(from)?,
            generation: Encoded::read(from)?,
            member: Encoded::read(from)?,
            is_complete: from.bool()?,
            may_lose_entries: from.bool()?,
            term: Encoded::read(from)?,
            vote: Encoded::read(from)?,
            floor: Encoded::read(from)?,
            applied: Encoded::read(from)?,
            last: Encoded::read(from)?,
            unflushed: match format {
                FORMAT => None,
                UNFLUSHED_FORMAT => Some(Encoded::read(from)?),
                _ => return None,
            },
        })
    }
}
