//! Who must find what: the promise of each level, in the world's own time.
//!
//! Quorums meet whatever happens. Less than a quorum meets what makes more than all replicas with it, but only while no replica
//! is lost or moves: nothing is rebuilt or handed over for its sake. Behind a repair every replica has all that is not lost.

use crate::history::{Op, Told};
use crate::queue::Moment;

/// Of a partition. Where there are only two, every level has no fewer of them than it has of three.
const REPLICAS: usize = 3;
const QUORUM: usize = 2;

/// The moments that promises hang on.
#[derive(Default)]
pub(crate) struct Promises {
    /// When a disk was first lost, or a replica began to move.
    pub(crate) first_upset: Option<Moment>,
    /// When all was whole behind the faults, and a person asked for a repair.
    pub(crate) repair_began: Option<Moment>,
    /// From when on that is over, and every request must be done.
    pub(crate) well: Option<Moment>,
}

impl Op {
    /// Replicas that have answered it, at least. Of a write that counts what others keep, that is its minter.
    pub(crate) fn heard(&self) -> usize {
        match self.terms.sloppy {
            true => 1,
            false => self.terms.level.of(REPLICAS).expect("there may be so many"),
        }
    }

    /// Whether a quorum of replicas has a part in it.
    pub(crate) fn is_strict(&self) -> bool {
        self.heard() >= QUORUM
    }

    /// Whether it was acknowledged before another began.
    pub(crate) fn is_before(&self, other: &Self) -> bool {
        matches!(self.told, Told::Applied(_)) && self.ended.is_some_and(|at| at < other.began)
    }
}

impl Promises {
    /// Whether `read` must find `write`, or what has replaced it.
    pub(crate) fn must_find(&self, write: &Op, read: &Op) -> bool {
        write.is_before(read) && self.meets(write, write.heard(), read)
    }

    /// Invariant 16: whether `read` must find what an earlier read has found, or what has replaced that (`read-3`).
    pub(crate) fn must_follow(&self, earlier: &Op, read: &Op) -> bool {
        earlier.terms.monotonic
            && earlier.ended.is_some_and(|at| at < read.began)
            && self.meets(earlier, REPLICAS + 1 - earlier.heard(), read)
    }

    /// Whether no fault until `now` can have taken all copies of a write that was acknowledged.
    pub(crate) fn is_kept(&self, write: &Op, now: Moment) -> bool {
        write.is_strict() || self.is_calm(write, now)
    }

    /// Whether `read` finds what `op` has left at so many replicas.
    fn meets(&self, op: &Op, copies: usize, read: &Op) -> bool {
        let is_calm = self.is_calm(op, read.ended.unwrap_or(Moment::MAX));
        let is_repaired = op.ended < self.repair_began && self.is_well(read);
        match copies >= QUORUM {
            true if read.is_strict() || is_repaired => true,
            _ => is_calm && (is_repaired || copies + read.heard() > REPLICAS),
        }
    }

    fn is_calm(&self, op: &Op, until: Moment) -> bool {
        self.first_upset.is_none_or(|upset| until < upset) || self.is_well(op)
    }

    fn is_well(&self, op: &Op) -> bool {
        self.well.is_some_and(|well| well <= op.began)
    }
}
