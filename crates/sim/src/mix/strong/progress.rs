//! The configuration of a run that checks the progress of a strong namespace.
//!
//! Its network and disks are fast and reliable, apart from one partial fault at a time. A majority of
//! every group is thus connected throughout, and no long wait has another explanation.

use clap::ValueEnum;
use ringwood_env::SeededRandom;

use super::{Mix, StrongMix};
use crate::queue::{MILLI, SECOND};

/// The faults and the additional clients of a run that checks progress.
#[derive(Clone, Copy, Debug)]
pub struct ProgressMix {
    /// The kinds from which each fault is drawn.
    pub faults: &'static [PartialFault],
    /// Number of clients that take turns with one lock.
    pub contenders: usize,
    /// Number of clients that measure the delay of events.
    pub watchers: usize,
    /// Whether scans pin snapshots, which keeps a group from returning to its preferred leader.
    pub pins_snapshots: bool,
}

/// A fault that leaves a node running but sick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PartialFault {
    /// Each write to the node's disk takes 0.6 to 1.2 seconds.
    SlowDisk,
    /// The node's disk completes no write.
    HungDisk,
    /// The link between a leader and one other node drops all messages.
    CutLink,
    /// Such a link drops all messages in one direction.
    OneWayLink,
    /// The node's clock jumps ahead by half an hour or a day.
    ClockAhead,
    /// The node's clock jumps back by half an hour or a day.
    ClockBehind,
    /// The node restarts with its clock a day ahead, while another node is down.
    RestartAhead,
}

impl PartialFault {
    /// Returns every kind.
    #[must_use]
    pub fn all() -> &'static [Self] {
        Self::value_variants()
    }

    /// Returns a list with only this kind.
    #[must_use]
    pub fn only(self) -> &'static [Self] {
        std::slice::from_ref(&Self::all()[self as usize])
    }

    pub(crate) const fn changes_clock(self) -> bool {
        matches!(
            self,
            Self::ClockAhead | Self::ClockBehind | Self::RestartAhead
        )
    }
}

impl Mix {
    /// Returns this configuration with a strong namespace that suffers only `faults`, one at a time,
    /// and must serve its clients promptly meanwhile.
    #[must_use]
    pub fn with_partial_faults(self, faults: &'static [PartialFault]) -> Self {
        let random = SeededRandom::new(self.seed ^ 0x7369_636b);
        let members = *random.pick(&[3, 3, 3, 4, 5]);
        let progress = ProgressMix {
            faults,
            // Without contenders, groups may rest.
            contenders: *random.pick(&[0, 6]),
            watchers: members,
            pins_snapshots: random.chance(0.5),
        };
        let base = self.without_faults().with_strong();
        let strong = base.strong.map(|strong| StrongMix {
            progress: Some(progress),
            history_seconds: 300,
            starts_alone: false,
            transactors: members,
            expirers: 1,
            pause_max: *random.pick(&[200, 500, 1500]) * MILLI,
            leader_fault_every: 0,
            has_stubborn_node: false,
            tiny_limits: false,
            forces_generation: false,
            rolls_back_founder: false,
            ..strong
        });
        Self {
            strong,
            members,
            spares: 0,
            faults_for: 30 * SECOND,
            drop: 0.0,
            straggle: 0.0,
            slow_disk: 0.0,
            delay_max: 2 * MILLI,
            disk_max: 2 * MILLI,
            ..base
        }
    }
}
