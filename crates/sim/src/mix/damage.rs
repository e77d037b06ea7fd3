//! The configuration of runs in which disks are damaged and nodes heal themselves.

use super::{Mix, RegionMix, StrongMix};
use crate::queue::{MILLI, SECOND};

/// How far the damage of a run goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageMix {
    /// Running nodes get damaged users' data, one node at a time. There is no other fault, so every
    /// request must succeed.
    Alone,
    /// Any file of a running or stopped node is damaged, one node at a time, beside the other faults.
    Minority,
    /// Like `Minority`, but the damage always erases the last page of a log.
    ErasedLog,
    /// Several nodes have damaged tables at once, so requests may fail. The remaining damage is undone
    /// at the end of the faults.
    Majority,
    /// All replicas lose the same block of keys, once. Nothing is undone.
    AllCopies,
    /// While one node has damage, another one is damaged too or loses its disk. Nothing is undone.
    SecondFault {
        /// Whether the run has no other faults, so that every key with an intact majority must be served.
        is_alone: bool,
    },
}

impl DamageMix {
    /// Whether several nodes can lose data at once.
    pub(crate) const fn spreads(self) -> bool {
        matches!(
            self,
            Self::Majority | Self::AllCopies | Self::SecondFault { .. }
        )
    }
}

impl Mix {
    /// Returns this configuration with damage of the extent that the seed selects. Call this last.
    #[must_use]
    pub fn with_damage(self) -> Self {
        let splits = self.strong.is_some_and(|strong| strong.splits.is_some());
        let brings_faults =
            self.regions.is_some() || self.ownerless_siblings || self.backups || splits;
        let extent = match self.seed % 4 {
            0 if !brings_faults => DamageMix::Alone,
            1 => DamageMix::Majority,
            3 if !(self.large || self.backups) => DamageMix::SecondFault {
                is_alone: !brings_faults && self.seed % 8 == 3,
            },
            _ => DamageMix::Minority,
        };
        Self {
            has_wide_damage: self.seed % 5 == 2
                && extent != DamageMix::SecondFault { is_alone: true },
            ..self.with_damage_of(extent)
        }
    }

    /// Like [`Self::with_damage`], with a given extent.
    #[must_use]
    pub fn with_damage_of(mut self, extent: DamageMix) -> Self {
        if matches!(
            extent,
            DamageMix::Alone | DamageMix::SecondFault { is_alone: true }
        ) {
            self = Self {
                batches: self.batches,
                streams: self.streams,
                coalesces: self.coalesces,
                drop: 0.0,
                straggle: 0.0,
                slow_disk: 0.0,
                delay_max: self.delay_max.min(5 * MILLI),
                strong: self.strong.map(|strong| StrongMix {
                    leader_fault_every: 0,
                    // These two make a second voter slow.
                    has_stubborn_node: false,
                    tiny_limits: false,
                    ..strong
                }),
                ..self.without_faults()
            };
        }
        Self {
            damage: Some(extent),
            // Healing needs the newest protocol, and a rebuild needs three voters.
            auto_rebalance: true,
            members: self.members.max(3),
            reshapes: false,
            rot_every: 0,
            regions: self.regions.map(|regions| RegionMix {
                only_wan_faults: false,
                ..regions
            }),
            faults_for: self.faults_for.min(30 * SECOND),
            healing_for: self.healing_for + 60 * SECOND,
            strong: self.strong.map(|strong| StrongMix {
                starts_alone: false,
                rolls_back_founder: false,
                ..strong
            }),
            ..self
        }
    }
}
