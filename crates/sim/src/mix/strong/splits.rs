//! The configuration of a run in which the shards of the strong namespace split.

use std::time::Duration;

use super::{Mix, StrongMix};
use crate::queue::{MILLI, Moment};

/// The splits of a run, and the faults that target them.
#[derive(Clone, Copy, Debug)]
pub struct SplitMix {
    /// Whether the namespace is partitioned by range, and not by hash.
    pub is_ranged: bool,
    /// Whether the metadata leader also splits by size, and balances the nodes.
    pub has_planner: bool,
    /// Whether the keys bypass the children's logs, however small the parent is.
    pub loads_keys: bool,
    /// Mean time between two actions of the operator.
    pub act_every: Moment,
    /// The least time for which a retired parent remains.
    pub retire_after: Duration,
    /// Probability that a node's disk becomes full when a split begins.
    pub full_disk: f64,
    /// Each of these faults strikes a third of the seals, so several may strike the same one.
    pub seal_faults: &'static [SealFault],
    /// Set if range shards also become empty and merge.
    pub merges: Option<MergeMix>,
}

/// The clients whose short-lived keys let shards merge.
#[derive(Clone, Copy, Debug)]
pub struct MergeMix {
    /// The number of clients.
    pub clients: usize,
    /// Probability that their write has an idempotency key. Its shard cannot merge for the rest of the run.
    pub idempotent: f64,
    /// Whether the run must finish a merge. The last shard then gets no idempotency records, so that
    /// the operator can split and merge it if the faults have prevented every other merge.
    pub is_required: bool,
}

/// A fault that strikes as soon as a parent is sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SealFault {
    /// An abort competes with the finish.
    Abort,
    /// Some nodes keep their present view for a while.
    LateViews,
    /// The parent's leader or another node has a [`LeaderFault`](super::LeaderFault).
    Strike,
    /// A child continues from a copy that lags. This loses data unless it precedes the finish, so the
    /// run must have no other faults.
    ForceChild,
}

impl Mix {
    /// Returns this configuration with splits. Call [`with_strong`](Self::with_strong) first.
    #[must_use]
    pub fn with_splits(self) -> Self {
        use SealFault::{Abort, LateViews, Strike};
        let random = self.random_stream("splits");
        let faults: [&[_]; 3] = [&[], &[Abort, LateViews], &[Abort, LateViews, Strike]];
        let splits = SplitMix {
            is_ranged: self.seed % 2 == 1,
            has_planner: random.chance(0.5),
            act_every: *random.pick(&[500, 1000, 2000]) * MILLI,
            retire_after: Duration::from_secs(*random.pick(&[0, 2, 600])),
            full_disk: *random.pick(&[0.0, 0.0, 0.3]),
            seal_faults: faults[random.index(faults.len())],
            merges: None,
            loads_keys: self.seed % 3 != 2,
        };
        let strong = self.strong.map(|strong| strong.with_splits(splits));
        Self { strong, ..self }
    }

    /// Returns this configuration with range shards that merge. Call [`with_splits`](Self::with_splits) first.
    #[must_use]
    pub fn with_merges(self) -> Self {
        let random = self.random_stream("merges");
        let merges = MergeMix {
            clients: *random.pick(&[1, 2, 4]),
            // A leap of the clock ends the records early.
            idempotent: if self.leap_every == 0 && random.chance(0.3) {
                0.03
            } else {
                0.0
            },
            is_required: true,
        };
        let strong = self.strong.and_then(|strong| {
            Some(strong.with_splits(SplitMix {
                is_ranged: true,
                act_every: 150 * MILLI,
                merges: Some(merges),
                ..strong.splits?
            }))
        });
        Self { strong, ..self }
    }
}

impl StrongMix {
    /// Adds `splits`. A range namespace starts with one shard, and has no leases.
    pub(crate) const fn with_splits(mut self, splits: SplitMix) -> Self {
        self.splits = Some(splits);
        if splits.is_ranged {
            (self.shards, self.lockers) = (1, 0);
        }
        // All shards would inherit the idempotency records of the first one, and none could merge.
        if splits.merges.is_some() {
            (self.idempotent, self.programs) = (0.0, 0.0);
        }
        self
    }
}
