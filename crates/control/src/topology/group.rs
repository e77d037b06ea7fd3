//! The Raft groups of strong namespaces, as the topology describes them.
//!
//! Each shard of a strong namespace is one group. The replicas of its *home partition* are the
//! target of the group, and the namespace's [`Home`] divides them into voters and learners. The
//! group's own Raft configuration decides who votes. The leader steers the configuration towards the
//! target and reports the result, after which the nodes that have left the group delete their copies.
//!
//! # Invariants
//! - `groups-1`: a node stays a [host](Group::hosts) until the group has reported a configuration
//!   without it, made for a target without it. No later leader can then add it for an older target.
//! - `groups-2`: a founder that has stopped being a host never founds the same generation again. It
//!   may have deleted its votes.
//! - `groups-3`: the generation of a group never decreases, so its revisions never repeat.

use alloc::vec::Vec;
use core::fmt;

use ringwood_types::{Epoch, Incarnation, NamespaceId, NodeId, PartitionId};

use super::home::Home;

/// The maximum number of groups in a cluster.
pub const GROUPS_MAX: usize = 4096;

/// The copy from which a shard continues in an emergency failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// The number of the shard.
    pub shard: u16,
    /// The generation to abandon.
    pub generation: Generation,
    /// The node that becomes the only voter of the next generation.
    pub node: NodeId,
}

/// Identifies the group of one shard. Like a namespace id, it is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId {
    /// The strong namespace.
    pub namespace: NamespaceId,
    /// The number of the shard, from 0.
    pub shard: u16,
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.shard)
    }
}

/// A committed log entry of a generation that has ended for a renewal. No entry from this one on changes the
/// shard, so every copy that has it reaches the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seal {
    /// The index of the entry.
    pub index: u64,
    /// Its term.
    pub term: u64,
}

/// One unbroken history of a group. A group starts a later generation when it may have lost
/// committed entries: after a restore, a recovery or an accepted loss. It also does so to exceed the
/// [floor](super::GenerationFloors) of a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(u16);

impl Generation {
    /// The generation of a new namespace with an unused name.
    pub const FIRST: Self = Self(0);
    /// The highest generation. Raft encodes only indexes below 2^63.
    pub const LAST: Self = Self((1 << 15) - 1);
    /// The number of generations that a cluster skips by default when it restores its own backup.
    pub const DEFAULT_MARGIN: u16 = 16;
    /// The number of generations that the successor of a lost cluster skips by default. The lost cluster may
    /// have restored a backup, which takes the default margin and one more, and may have used 16 further ones.
    pub const LOST_CLUSTER_MARGIN: u16 = 2 * Self::DEFAULT_MARGIN + 1;

    /// Wraps a number.
    #[must_use]
    pub const fn new(n: u16) -> Self {
        Self(n)
    }

    /// Returns the generation to which a log index or a revision belongs.
    #[must_use]
    pub const fn of_index(index: u64) -> Self {
        Self((index >> 48) as u16)
    }

    /// Returns the number.
    #[must_use]
    pub const fn get(self) -> u16 {
        self.0
    }

    /// Returns the log index at which the generation starts.
    #[must_use]
    pub const fn first_index(self) -> u64 {
        (self.0 as u64) << 48
    }

    /// Returns the next generation after skipping `margin` others, or `None` if there is none.
    #[must_use]
    pub fn after(self, margin: u16) -> Option<Self> {
        let next = Self(self.0.checked_add(margin)?.checked_add(1)?);
        (next <= Self::LAST).then_some(next)
    }

    /// Returns the generation of a new namespace that asks for this one, or `None` if there is none.
    ///
    /// A restore asks for a later generation than the first. It also gets one above `highest`, the
    /// highest used so far, so that a second restore of one backup does not repeat revisions.
    #[must_use]
    pub fn for_new_namespace(self, highest: Self) -> Option<Self> {
        match self {
            Self::FIRST => Some(self),
            _ => Some(self.max(highest.after(0)?)).filter(|&one| one <= Self::LAST),
        }
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A member of a group: a node with the disk that it has had since it last lost data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupMember {
    /// The node.
    pub node: NodeId,
    /// The disk identity. It is the node's [guest incarnation](super::Node::guest), which the
    /// cluster replaces when it readmits the node with an empty or stale disk.
    pub disk: Incarnation,
}

/// The committed description of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The namespace and the shard.
    pub id: GroupId,
    /// The partition whose replicas are the target.
    pub home: PartitionId,
    /// The node that comes first in `target` while it is among those voters.
    pub preferred_leader: Option<NodeId>,
    /// The region or regions whose replicas vote. All groups of a namespace have the same value.
    pub region: Home,
    /// The current generation. Members of earlier generations are ignored.
    pub generation: Generation,
    /// The generation to which the group has been asked to renew itself.
    pub renewal: Option<Generation>,
    /// The end of the previous generation, if the current one has renewed it.
    pub seal: Option<Seal>,
    /// The voters of the generation's first configuration. The list is empty after the recovery of a
    /// region, until a survivor is chosen.
    pub founders: Vec<GroupMember>,
    /// The founders that have stopped being hosts at some time.
    pub(super) former_founders: Vec<NodeId>,
    /// The voters that the leader steers towards, in the order of preference for leadership.
    pub target: Vec<GroupMember>,
    /// The members that the leader keeps as learners: the replicas that are not in `target`.
    pub learners: Vec<GroupMember>,
    /// The epoch in which the members of `target` or of `learners` last changed. A configuration entry
    /// carries this epoch, and a leader that knows only an earlier one does not steer.
    pub target_since: Epoch,
    /// The voters of the last reported configuration, sorted.
    pub voters: Vec<GroupMember>,
    /// The log index of that configuration, or 0 if the generation has reported none.
    pub reported_index: u64,
    /// The target epoch of that configuration.
    pub(super) reported_epoch: Epoch,
    /// Every node that may have a copy that the group needs, sorted. Any other node deletes its
    /// copy.
    pub hosts: Vec<NodeId>,
}

impl Group {
    /// Returns whether `member` starts this generation with [`founders`](Self::founders) as its
    /// configuration, if it has no copy of this generation yet. It starts from its copy of an
    /// earlier generation if it is the only founder, and empty otherwise. After a renewal, it starts only
    /// from a copy that has the [`seal`](Self::seal).
    #[must_use]
    pub fn may_found(&self, member: GroupMember) -> bool {
        self.founders.contains(&member) && !self.former_founders.contains(&member.node)
    }

    /// Returns whether an accepted loss has started this generation, which has not reported yet.
    #[must_use]
    pub fn is_forced(&self) -> bool {
        self.seal.is_none() && self.reported_epoch == Epoch::default()
    }

    /// Returns whether the group has reported that its voters are its target, and awaits no renewal.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.renewal.is_none()
            && self.reported_epoch >= self.target_since
            && same_members(&self.voters, &self.target)
    }

    /// Returns whether the group has members in several regions.
    #[must_use]
    pub fn spans_regions(&self) -> bool {
        self.region == Home::All || !self.learners.is_empty()
    }

    /// Returns whether `node` is meant to be a learner, and is not a reported voter. Such a node does
    /// not lead, unless this description is out of date.
    #[must_use]
    pub fn only_learns(&self, node: NodeId) -> bool {
        let is_listed = |members: &[GroupMember]| members.iter().any(|one| one.node == node);
        is_listed(&self.learners) && !is_listed(&self.voters)
    }

    pub(super) fn learns_from(
        &self,
        generation: Generation,
        index: u64,
        epoch: Epoch,
        voters: &[GroupMember],
    ) -> bool {
        let reaches_target = self.reported_epoch < self.target_since && self.target_since <= epoch;
        generation == self.generation
            && index > self.reported_index
            && (reaches_target || !same_members(&self.voters, voters))
    }
}

/// Returns whether two lists of distinct members are equal apart from their order.
pub(super) fn same_members(one: &[GroupMember], other: &[GroupMember]) -> bool {
    one.len() == other.len() && one.iter().all(|member| other.contains(member))
}

/// A strong namespace of a standalone node, which has no topology to store its groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StandaloneShards {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The number of shards.
    pub shards: u16,
    /// The generation of all its shards.
    pub generation: Generation,
}
