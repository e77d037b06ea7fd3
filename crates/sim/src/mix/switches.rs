//! The configuration of a run with planned switches or changes of mode.

use super::{Mix, StrongMix};
use crate::queue::SECOND;

/// The namespaces that take over from each other.
#[derive(Clone, Copy, Debug)]
pub struct SwitchMix {
    /// Whether one namespace changes its mode again and again. Otherwise two namespaces promote each other.
    pub changes_mode: bool,
    /// Whether the first primary and the first standby are strong.
    pub is_strong: [bool; 2],
    /// The shards with which a strong namespace is created.
    pub shards: u32,
}

impl Mix {
    /// Returns this configuration with switches and their writers instead of the other clients. Even seeds change
    /// the mode, and odd ones promote. Nodes crash, pause and lose links, but keep their disks and their clocks.
    #[must_use]
    pub fn with_switches(self) -> Self {
        let random = self.random_stream("switches");
        let switches = SwitchMix {
            changes_mode: self.seed.is_multiple_of(2),
            is_strong: [random.chance(0.5), random.chance(0.5)],
            shards: *random.pick(&[1, 2]),
        };
        let with_shards = self.clone().with_strong();
        Self {
            switches: Some(switches),
            strong: with_shards.strong.map(|strong| StrongMix {
                starts_alone: false,
                rolls_back_founder: false,
                tiny_limits: false,
                leader_fault_every: 2 * strong.leader_fault_every,
                ..strong
            }),
            members: with_shards.members.clamp(3, 4),
            spares: 0,
            crash_every: self.crash_every.max(3 * SECOND),
            cut_every: self.cut_every,
            pause_every: self.pause_every,
            // A fence needs every node, so most switches would fail during longer faults.
            brief_max: SECOND,
            slow_disk: 0.0,
            skew_ms_max: 0,
            faults_for: 25 * SECOND,
            auto_rebalance: true,
            ..with_shards.without_faults()
        }
    }
}
