//! Targeted configurations for the injected bugs of self-healing.

use ringwood_node::plant::Plant as Node;
use ringwood_protocol::topology::injected_bugs::Plant as Topology;
use ringwood_strong::injected_bugs::Plant as Strong;

use super::strong::quiet_run;
use crate::mix::{DamageMix, Mix, StrongMix};
use crate::plant::Plant;
use crate::queue::SECOND;

/// Returns `None` if `bug` needs no damage.
pub(super) fn aimed_at(bug: Plant, seed: u64) -> Option<Mix> {
    let eventual = |extent| {
        // Lost messages leave writes on only two replicas.
        let mix = Mix {
            members: 3,
            drop: 0.1,
            sloppy: false,
            ..Mix::draw(seed)
        };
        Some(mix.with_damage_of(extent))
    };
    let strong = |extent| {
        let (mix, strong) = quiet_run(seed);
        let strong = Some(StrongMix {
            keys: 32,
            compares_every_turn: bug == Plant::Strong(Strong::HealingDropsEntries),
            ..strong
        });
        Some(
            Mix {
                faults_for: 8 * SECOND,
                strong,
                ..mix
            }
            .with_damage_of(extent),
        )
    };
    match bug {
        Plant::Node(Node::DamageDroppedEarly | Node::ClockOutlivesDamage) => {
            eventual(DamageMix::Minority)
        }
        Plant::Node(
            Node::DamagedSourceOmitsKeys | Node::Topology(Topology::ReplicasGiveUpTogether),
        ) => eventual(DamageMix::Majority),
        Plant::Node(Node::VotesAfterKnownLoss) => strong(DamageMix::ErasedLog),
        Plant::Strong(Strong::DamageReachesClient | Strong::HealingDropsEntries) => {
            strong(DamageMix::Alone)
        }
        _ => None,
    }
}
