//! Ownerless writes: sloppy writes for which no replica is available (rules 24 and 25).
//!
//! Only a replica may assign a dot. If no replica responds, the coordinator stores the write on
//! other nodes as an *intent*: the keys, the values and a timestamp, but no dot. Each *holder* later
//! delivers the intent to a replica, which assigns a dot and keeps the timestamp.
//!
//! A delivered intent is a new version with an old timestamp, so a tombstone must outlive every
//! earlier intent. The *intent floor* is a time up to which all intents have been delivered.
//! Replicas reject intents at or below the floor, and purge no tombstone above it.
//!
//! A sibling or an increment must not be applied twice. One replica therefore applies all
//! multi-value intents of a partition, and leaves [receipts](crate::causality::receipts).
//!
//! | Module | Subject |
//! |---|---|
//! | [`write`](mod@write) | Stores an intent on enough holders |
//! | [`delivery`] | Schedules the delivery of the intents that a node holds |
//! | [`floor`] | Collects the promises of all holders, and raises the intent floor |
//!
//! `models/ownerless` and `models/receipts` check the rules exhaustively.
//!
//! Rule numbers refer to `docs/internals/causality.md`.

pub mod delivery;
pub mod floor;
pub mod write;

use core::fmt;

use ringwood_control::topology::NodeState;
use ringwood_types::PartitionId;

use crate::quorum::Level;
use crate::replicas::ReplicaSet;
use crate::view::View;

/// The reason why a sloppy write failed although it needs no replica in principle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OwnerlessFailure {
    /// The write depends on the stored versions of a multi-value key.
    NeedsVersions,
    /// The write is an increment with an id or an actor.
    NeedsActor,
    /// The context of the write names too many intents.
    ContextTooLong,
    /// A replica may have applied the multi-value write, and an intent would repeat it.
    InDoubt,
    /// The partition has a single replica, which keeps no tombstones.
    SoleReplica,
    /// Too few nodes stored the intent.
    TooFewHolders {
        /// The number of nodes that the write level requires.
        needed: usize,
        /// The number of nodes that stored the intent.
        stored: usize,
    },
}

impl fmt::Display for OwnerlessFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no replica accepted the write, and ")?;
        match self {
            Self::NeedsVersions => {
                f.write_str("other nodes cannot hold a write that depends on the stored value")
            }
            Self::NeedsActor => {
                f.write_str("other nodes cannot hold an increment that has an id or an actor")
            }
            Self::ContextTooLong => {
                f.write_str("its context covers too many writes that were made without a replica")
            }
            Self::InDoubt => f.write_str(
                "other nodes cannot hold it, because a silent replica may have applied it",
            ),
            Self::SoleReplica => f.write_str(
                "other nodes cannot hold writes for a partition with one replica in their region",
            ),
            Self::TooFewHolders { needed, stored } => {
                write!(f, "only {stored} of the {needed} required nodes stored it")
            }
        }
    }
}

/// Returns whether the local region of `replicas` may hold intents for their partition.
///
/// A sole replica deletes keys without tombstones, so an intent could bring a deleted key back. The
/// same applies while a move leads to or from a sole replica. Other regions do not count, because
/// they can be removed without waiting for the intents.
#[must_use]
pub fn are_allowed(replicas: &ReplicaSet) -> bool {
    smaller_set(&replicas.local()) > 1
}

/// Returns whether the multi-value intents of a partition must wait until a move has taken a dead
/// replica away. That replica is the senior one, or keeps incarnation GC from naming a successor.
///
/// No move may wait for such intents. A sole replica can apply them, because it keeps the tombstones
/// that have receipts.
#[must_use]
pub fn await_removal(view: &View, partition: PartitionId) -> bool {
    let is_dead = |id| (view.node(id)).is_some_and(|node| node.state == NodeState::Removing);
    match view.senior(partition) {
        Some(senior) => is_dead(senior),
        None => view
            .replicas(partition)
            .nodes()
            .iter()
            .copied()
            .any(is_dead),
    }
}

/// Returns the number of holders that a write at `level` needs, or `None` if the level is
/// impossible.
#[must_use]
pub fn holders_needed(level: Level, replicas: &ReplicaSet) -> Option<u8> {
    let larger_set = replicas.old().len().max(replicas.new_set().len());
    u8::try_from(level.of(larger_set).ok()?).ok()
}

/// Returns the write level for the delivery of an intent that was acknowledged with `copies` copies.
///
/// A holder deletes its copy only when that many replicas store the write. During a move the level
/// never exceeds the smaller set, because the replica that leaves may be dead.
#[must_use]
pub fn delivery_level(copies: u8, replicas: &ReplicaSet) -> Level {
    let replicas = u8::try_from(smaller_set(replicas)).unwrap_or(u8::MAX);
    Level::Exactly(copies.min(replicas).max(1))
}

fn smaller_set(replicas: &ReplicaSet) -> usize {
    replicas.old().len().min(replicas.new_set().len())
}

#[cfg(test)]
mod tests {
    use ringwood_types::{Epoch, NodeId};

    use super::*;
    use crate::replicas::{Part, Replica, Stage};

    #[test]
    fn delivery_does_not_need_the_replica_that_leaves_a_sole_one_behind() {
        let stays = Replica::in_sync(NodeId::new(1));
        let leaves = Replica {
            part: Part::Leaves,
            ..Replica::in_sync(NodeId::new(2))
        };
        let replicas = ReplicaSet::new(Epoch::new(1), Stage::WriteBoth, &[stays, leaves]).unwrap();
        assert!(!are_allowed(&replicas));
        assert_eq!(delivery_level(2, &replicas), Level::Exactly(1));
    }
}
