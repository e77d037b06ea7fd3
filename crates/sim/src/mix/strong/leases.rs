//! The configuration of a run with leases that outlast elections and splits.

use super::{LeaderFault, Mix, SplitMix, StrongMix};
use crate::queue::SECOND;

impl Mix {
    /// Returns a configuration whose only clients hold long leases, while leaders fail and shards split.
    /// The disks stay healthy, because the clients expect checkpoints to be committed in time.
    #[must_use]
    pub fn with_long_leases(self) -> Self {
        let random = self.random_stream("long leases");
        let base = self.without_faults().with_strong().with_splits();
        let strong = base.strong.map(|strong| StrongMix {
            shards: 1,
            starts_alone: false,
            rolls_back_founder: false,
            transactors: 0,
            expirers: 0,
            lockers: 0,
            programs: 0.0,
            leaseholders: 8,
            leader_fault: Some(*random.pick(&[LeaderFault::Restart, LeaderFault::Isolate])),
            leader_fault_every: 4 * SECOND,
            splits: strong.splits.map(|splits| SplitMix {
                is_ranged: false,
                act_every: 3 * SECOND,
                full_disk: 0.0,
                ..splits
            }),
            ..strong
        });
        Self {
            strong,
            members: 3,
            faults_for: 25 * SECOND,
            slow_disk: 0.0,
            straggle: 0.0,
            ..base
        }
    }
}
