//! Targeted configurations for injected bugs that random seeds rarely trigger.

use ringwood_node::ConflictPolicy;
use ringwood_node::plant::Plant as NodePlant;

use crate::mix::{Aim, Mix};
use crate::plant::Plant;
use crate::queue::SECOND;

impl Plant {
    /// Returns the configuration for `seed`, biased towards the conditions that expose this bug.
    /// The caller must still set the `plant` field to inject the bug.
    #[must_use]
    pub fn aimed_at(self, seed: u64) -> Mix {
        let mut mix = Mix::draw(seed);
        match self {
            Self::GapSeen => mix.aim = Some(Aim::CrashBeforeSync),
            Self::TtlCountedAnew | Self::TtlShort | Self::TtlLong => mix.ttl = 1.0,
            Self::Node(NodePlant::ExpiredDropped) => (mix.ttl, mix.compact_every) = (1.0, SECOND),
            Self::Node(NodePlant::SaidUnwritten) => mix.aim = Some(Aim::CrashAfterWord),
            Self::Node(NodePlant::AheadIgnored) => mix.leap_every = 5 * SECOND,
            Self::ActorIgnored | Self::Node(NodePlant::AnyActorCounts) => {
                (mix.kept, mix.wipe_every) = (ConflictPolicy::PnCounter, SECOND);
                mix.aim = Some(Aim::CountsRepeated);
            }
            Self::GroupTorn => (mix.batches, mix.keys) = (0.3, 5),
            Self::AllIsOne => mix.levels = 0.8,
            // Requests with TTLs, custom levels or batches use coordinators that the node creates,
            // and those do not contain the injected bug.
            Self::Coordinator(_) | Self::ReadNotMonotonic => {
                (mix.ttl, mix.levels, mix.batches) = (0.0, 0.0, 0.0);
            }
            Self::Backup(_) => {
                mix = mix.with_backups();
                mix.store_failures = 0.15;
            }
            _ => {}
        }
        mix
    }
}
