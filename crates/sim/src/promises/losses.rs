//! The lost disks of a run, and the writes that each may have taken with it.
//!
//! A write below a quorum may be lost only with the disks that held it. When a fault destroys or damages
//! a disk, the simulator therefore records the dots that no other intact replica has seen.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_types::{Dot, DotSet, Incarnation, PartitionId};

use crate::history::{Kind, Op, Told};
use crate::queue::Moment;

/// All losses of a run.
#[derive(Default)]
pub(crate) struct Losses {
    /// The partition of each key of the clients.
    pub(crate) partitions: BTreeMap<u64, PartitionId>,
    pub(crate) disks: Vec<DiskLoss>,
    /// The incarnations of the permanently failed nodes that the operator has replaced although they were
    /// only cut off, if there is such a node. That command gives up the writes that only the node holds.
    pub(crate) discarded: Option<BTreeSet<Incarnation>>,
}

/// The loss of a disk, or of any part of its data.
pub(crate) struct DiskLoss {
    pub(crate) at: Moment,
    /// The machine, and the number of its earlier disks.
    pub(crate) disk: (usize, u64),
    pub(crate) may_hold_intents: bool,
    /// The partitions in which the disk may have held the only copy of a write.
    pub(crate) sole_copies: BTreeMap<PartitionId, SoleCopies>,
}

/// The versions of one partition that only a lost disk may have held.
pub(crate) enum SoleCopies {
    /// The versions with these dots.
    Only(DotSet),
    /// All versions but those with these dots, because the disk could not be inspected.
    AllBut(DotSet),
}

impl Losses {
    /// Returns the number of lost disks that may have held the only copy of an acknowledged write.
    ///
    /// The response to an increment or to an ownerless write does not name its dot. Any sole copy in its
    /// partition then counts.
    pub(crate) fn of_sole_copy(&self, write: &Op) -> usize {
        let dot = dot_of(write);
        let partition = self.partitions.get(&write.key);
        let held_it = |loss: &&DiskLoss| {
            let copies = partition.and_then(|partition| loss.sole_copies.get(partition));
            (write.terms.ownerless && loss.may_hold_intents)
                || copies.is_some_and(|copies| dot.is_none_or(|dot| copies.include(dot)))
        };
        BTreeSet::from_iter(
            self.since(write)
                .iter()
                .filter(held_it)
                .map(|loss| loss.disk),
        )
        .len()
    }

    /// Returns whether a discarded node may have held the last copy of a write. The replica that has minted
    /// the write stores it, so that replica must have been discarded, or a disk must have been lost.
    pub(crate) fn may_have_discarded(&self, write: &Op) -> bool {
        self.discarded.as_ref().is_some_and(|discarded| {
            dot_of(write).is_none_or(|dot| discarded.contains(&dot.incarnation))
                || !self.since(write).is_empty()
        })
    }

    /// Returns whether one of the machines `holders` may have lost the intent of `write` with its disk.
    pub(crate) fn may_include_intent(&self, write: &Op, holders: &[usize]) -> bool {
        (self.since(write).iter())
            .any(|loss| loss.may_hold_intents && holders.contains(&loss.disk.0))
    }

    fn since(&self, write: &Op) -> &[DiskLoss] {
        &self.disks[self.disks.partition_point(|loss| loss.at < write.began)..]
    }
}

impl SoleCopies {
    fn include(&self, dot: Dot) -> bool {
        match self {
            Self::Only(dots) => dots.covers(dot),
            Self::AllBut(dots) => !dots.covers(dot),
        }
    }
}

/// Returns the dot that the response to a write names.
fn dot_of(write: &Op) -> Option<Dot> {
    match write.told {
        Told::Applied(_) if write.terms.ownerless || write.kind == Kind::Count => None,
        Told::Applied(version) => Some(version.dot),
        _ => None,
    }
}
