//! The consistency model: which writes a read at each level must observe, in simulated time.
//!
//! Strict quorums intersect under all faults. Other levels intersect if R + W > N, but only while
//! no replica is lost or moved, because rebuilds and moves preserve only the writes that a quorum
//! holds. After a repair, every replica has every write that was not lost. An ownerless write is
//! visible only once its intent has been delivered.
//!
//! With regions, all counts apply to one region. Two requests can intersect only if they ran in the
//! same region, or if one of them needed every region.

use crate::history::{Op, Told};
use crate::queue::Moment;

/// The number of replicas of a partition in a region. With only two replicas, each level requires at least as
/// large a share of them, so the same guarantees hold.
const REPLICAS: usize = 3;
const QUORUM: usize = 2;

/// The points in time on which the guarantees depend.
#[derive(Default)]
pub(crate) struct Promises {
    /// Whether the run has two regions.
    pub(crate) has_regions: bool,
    /// When a disk was first lost, or a replica began to move.
    pub(crate) first_upset: Option<Moment>,
    /// Whether the data on a disk was lost.
    pub(crate) has_lost_disk: bool,
    /// When the cluster had recovered from the faults and a repair was requested.
    pub(crate) repair_began: Option<Moment>,
    /// When recovery and repair are complete. Every later request must succeed.
    pub(crate) well: Option<Moment>,
}

impl Op {
    /// The minimum number of replicas that responded. For a sloppy write, only the origin replica
    /// is certain, and for an ownerless write there is none.
    pub(crate) fn heard(&self) -> usize {
        match self.terms.sloppy {
            true => usize::from(!self.terms.ownerless),
            false => self.copies(),
        }
    }

    /// The number of nodes that the level of the request requires.
    fn copies(&self) -> usize {
        self.terms.level.of(REPLICAS).expect("there may be so many")
    }

    /// Whether a quorum of replicas took part in the request.
    pub(crate) fn is_strict(&self) -> bool {
        self.heard() >= QUORUM
    }

    /// Whether the request had its quorum in every region. A hint is no copy in any region.
    fn spans_regions(&self) -> bool {
        self.terms.level.spans_regions() && !self.terms.sloppy
    }

    /// Whether `later` has a quorum in the local region of this request.
    fn is_reached_by(&self, later: &Self) -> bool {
        later.spans_regions() || self.region.is_some() && self.region == later.region
    }

    /// Whether this write and `later` have their quorums in a common region.
    pub(crate) fn shares_region(&self, later: &Self) -> bool {
        self.spans_regions() || self.is_reached_by(later)
    }

    /// Whether this write was acknowledged before `other` began.
    pub(crate) fn is_before(&self, other: &Self) -> bool {
        matches!(self.told, Told::Applied(_)) && self.ended.is_some_and(|at| at < other.began)
    }
}

impl Promises {
    /// Whether `read` must return `write` or a successor.
    pub(crate) fn must_find(&self, write: &Op, read: &Op) -> bool {
        if !write.terms.ownerless {
            let copies = (write.heard(), write.shares_region(read));
            return write.is_before(read) && self.meets(write, copies, read);
        }
        let is_kept = write.copies() >= QUORUM || self.first_upset.is_none();
        is_kept && self.is_repaired(write, read) && read.is_strict()
    }

    /// Whether the intent of an acknowledged ownerless write must reach a replica (rule 24). It may
    /// be lost with all its holders, but a run loses at most one disk while intents are waiting.
    pub(crate) fn must_deliver(&self, write: &Op) -> bool {
        write.copies() > 1 || !self.has_lost_disk
    }

    /// Invariant 16: whether `read` must return the result of `earlier` or a successor (`read-3`).
    pub(crate) fn must_follow(&self, earlier: &Op, read: &Op) -> bool {
        let copies = QUORUM.max(REPLICAS + 1 - earlier.heard());
        earlier.terms.monotonic
            && earlier.ended.is_some_and(|at| at < read.began)
            && self.meets(earlier, (copies, earlier.is_reached_by(read)), read)
    }

    /// Whether an acknowledged write must have survived all faults up to `now`.
    pub(crate) fn is_kept(&self, write: &Op, now: Moment) -> bool {
        write.is_strict() || self.is_calm(write, now)
    }

    /// Whether `read` must reach one of the `copies` replicas that hold the result of `op`.
    /// `is_reached` tells whether `read` has a quorum in their region.
    fn meets(&self, op: &Op, (copies, is_reached): (usize, bool), read: &Op) -> bool {
        let is_calm = self.is_calm(op, read.ended.unwrap_or(Moment::MAX));
        let is_repaired = self.is_repaired(op, read);
        match copies >= QUORUM {
            true if is_reached && read.is_strict() || is_repaired => true,
            _ => is_calm && (is_repaired || is_reached && copies + read.heard() > REPLICAS),
        }
    }

    fn is_repaired(&self, op: &Op, read: &Op) -> bool {
        op.ended < self.repair_began && self.is_well(read)
    }

    fn is_calm(&self, op: &Op, until: Moment) -> bool {
        self.first_upset.is_none_or(|upset| until < upset) || self.is_well(op)
    }

    fn is_well(&self, op: &Op) -> bool {
        self.well.is_some_and(|well| well <= op.began)
    }
}
