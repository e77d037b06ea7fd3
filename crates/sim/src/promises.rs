//! The consistency model: which writes a read at each level must observe, in simulated time.
//!
//! Strict quorums intersect under all faults. Other levels intersect if R + W > N, but only while
//! no replica is lost or moved, because a new replica is read once it has the writes that a quorum
//! holds. An ownerless write is visible only once its intent has been delivered.
//!
//! A move can thus delay a write, but never lose it. After a repair, every replica has every write,
//! unless the disks that held it were lost (`losses`) or an operator has accepted its loss.
//!
//! With regions, all counts apply to one region. Two requests can intersect only if they ran in the
//! same region, or if one of them needed every region.

pub(crate) mod losses;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use crate::history::{Op, OpId, Told};
use crate::queue::Moment;
use losses::Losses;

/// The number of replicas of a partition in a region. With only two replicas, each level requires at least as
/// large a share of them, so the same guarantees hold.
const REPLICAS: usize = 3;
const QUORUM: usize = 2;

/// The points in time on which the guarantees depend.
#[derive(Default)]
pub(crate) struct Promises {
    /// Whether the run has two regions.
    pub(crate) has_regions: bool,
    /// When a disk was first lost, or a replica began to move. Until the final repair, a read may then
    /// miss a write unless both use a quorum.
    pub(crate) first_upset: Option<Moment>,
    pub(crate) losses: Losses,
    /// Whether hints may expire, overflow or be damaged, so that a hint is no second copy of a write.
    pub(crate) may_drop_hints: bool,
    /// When the cluster had recovered from the faults and a repair was requested.
    pub(crate) repair_began: Option<Moment>,
    /// When recovery and repair are complete. Every later request must succeed.
    pub(crate) well: Option<Moment>,
    /// The last time at which the topology listed each doubtful key.
    pub(crate) doubted: BTreeMap<u64, Moment>,
    /// When the operator first accepted the loss of doubtful keys.
    pub(crate) loss_accepted: Option<Moment>,
    /// The keys that lacked an intact majority, with the times.
    pub(crate) outages: BTreeSet<(u64, Moment)>,
    /// The times at which some member did not serve.
    pub(crate) absences: BTreeSet<Moment>,
    /// The last time at which no node held a hint or an intent.
    pub(crate) drained: Moment,
    /// Each possible loss of a node's hints and intents: the node, and the period in which it received them.
    pub(crate) hint_losses: Vec<(usize, RangeInclusive<Moment>)>,
    /// The writes of siblings that needed hints for their quorum, in a run with several faults at once.
    pub(crate) hinted: Vec<OpId>,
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
        self.is_repaired(write, read)
            && read.is_strict()
            && (write.copies() >= QUORUM || !self.may_be_lost(write))
            && !self.is_given_up(write, read)
            && self.hint_holders_lost(write) < write.copies()
    }

    /// Whether the intent of an acknowledged ownerless write must reach a replica (rule 24). It may
    /// be lost with all its holders. `holders` are the machines that were asked to store it.
    pub(crate) fn must_deliver(&self, write: &Op, holders: &[usize]) -> bool {
        let is_holder_lost =
            self.losses.discarded.is_some() || self.losses.may_include_intent(write, holders);
        write.copies() > self.hint_holders_lost(write).max(is_holder_lost.into())
    }

    /// Returns the number of nodes that may have lost a hint or an intent of `write` to damage.
    pub(crate) fn hint_holders_lost(&self, write: &Op) -> usize {
        let ended = write.ended.unwrap_or(Moment::MAX);
        let losses = self.hint_losses.iter();
        let losses =
            losses.filter(|(_, held)| *held.start() <= ended && write.began <= *held.end());
        BTreeSet::from_iter(losses.map(|(node, _)| node)).len()
    }

    /// Whether the cluster has reported that the result of `op` for `key` may be lost.
    fn is_doubted(&self, op: &Op, key: u64) -> bool {
        self.doubted.get(&key).is_some_and(|&at| op.began <= at)
    }

    /// Whether `read` may miss the result of `op`. A quorum read may not until the loss is accepted.
    fn is_given_up(&self, op: &Op, read: &Op) -> bool {
        let is_accepted = self.loss_accepted.is_some_and(|at| Some(at) <= read.ended);
        self.is_doubted(op, read.key) && (is_accepted || !read.is_strict())
    }

    /// Invariant 16: whether `read` must return the result of `earlier` or a successor (`read-3`).
    pub(crate) fn must_follow(&self, earlier: &Op, read: &Op) -> bool {
        let copies = QUORUM.max(REPLICAS + 1 - earlier.heard());
        earlier.terms.monotonic
            && earlier.ended.is_some_and(|at| at < read.began)
            && self.meets(earlier, (copies, earlier.is_reached_by(read)), read)
    }

    /// Whether an acknowledged write must have survived all faults so far.
    pub(crate) fn is_kept(&self, write: &Op) -> bool {
        (write.is_strict() || !self.may_be_lost(write)) && !self.is_doubted(write, write.key)
    }

    /// Whether a write below a quorum may have lost all its copies. A hint that counted towards a quorum
    /// is a second copy.
    fn may_be_lost(&self, write: &Op) -> bool {
        let has_hint = write.copies() >= QUORUM && !self.may_drop_hints;
        (self.losses.may_have_discarded(write) && !self.is_well(write))
            || self.losses.of_sole_copy(write) > usize::from(has_hint)
    }

    /// Whether `read` must reach one of the `copies` replicas that hold the result of `op`.
    /// `is_reached` tells whether `read` has a quorum in their region.
    fn meets(&self, op: &Op, (copies, is_reached): (usize, bool), read: &Op) -> bool {
        let is_calm = self.is_calm(op, read.ended.unwrap_or(Moment::MAX));
        let is_repaired = self.is_repaired(op, read);
        match copies >= QUORUM {
            _ if self.is_given_up(op, read) => false,
            true if is_reached && read.is_strict() || is_repaired => true,
            false if is_repaired => !self.may_be_lost(op),
            _ => is_calm && is_reached && copies + read.heard() > REPLICAS,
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
