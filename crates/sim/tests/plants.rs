//! Checks that the simulator detects each injected bug within a fixed number of seeds.
//!
//! Set `RINGWOOD_SIM_FINDS` to continue until that many seeds have detected each bug. This shows
//! how often a bug is triggered. `RINGWOOD_SIM_BUG` selects the bugs whose names contain its value.
#![allow(clippy::unwrap_used)]

use ringwood_backup::plant::InjectedBug as Backup;
use ringwood_node::plant::Plant as Node;
use ringwood_protocol::quorum::plant::Plant as Coordinator;
use ringwood_sim::plant::Plant;
use ringwood_sim::{Mix, Violation, World};

/// Each bug, with the number of seeds allowed to detect it. Three coordinator bugs need a thousand
/// seeds or more, and are covered by the smaller simulations in `ringwood_protocol` instead.
const PLANTS: [(Plant, u64); 29] = [
    (Plant::AnswerBeforeSync, 200),
    (Plant::PartitionLeftOut, 200),
    (Plant::BoundIgnored, 200),
    (Plant::HintDropped, 200),
    (Plant::RangeSkipped, 200),
    (Plant::CleanedUpEarly, 200),
    (Plant::ActorIgnored, 200),
    (Plant::GapSeen, 200),
    (Plant::TtlCountedAnew, 200),
    (Plant::TtlShort, 200),
    (Plant::TtlLong, 200),
    (Plant::Node(Node::FenceIgnored), 200),
    (Plant::Node(Node::ExpiredDropped), 200),
    (Plant::Node(Node::AnyActorCounts), 1000),
    (Plant::Node(Node::SaidUnwritten), 200),
    (Plant::Node(Node::AheadIgnored), 200),
    (Plant::Node(Node::BatchAnsweredEarly), 200),
    (Plant::Node(Node::BatchRepliesReversed), 200),
    (Plant::Node(Node::UnansweredBatchResent), 200),
    (Plant::Node(Node::ReadJoinsInFlight), 200),
    (Plant::Node(Node::HeldIntentNotReported), 200),
    (Plant::Node(Node::IntentMintedAtDelivery), 200),
    (Plant::Node(Node::IntentBelowFloorMinted), 200),
    (Plant::Node(Node::IntentFloorNotReported), 200),
    (Plant::Coordinator(Coordinator::OlderIgnored), 500),
    (Plant::Coordinator(Coordinator::MintedAgainBehind), 200),
    (Plant::Coordinator(Coordinator::AnswersCarried), 200),
    (Plant::Coordinator(Coordinator::SilenceIsNo), 200),
    (Plant::Coordinator(Coordinator::FirstAnswerOnly), 200),
];

fn wanted() -> usize {
    std::env::var("RINGWOOD_SIM_FINDS").map_or(1, |finds| finds.parse().unwrap())
}

fn is_selected(plant: Plant) -> bool {
    let name = std::env::var("RINGWOOD_SIM_BUG").unwrap_or_default();
    format!("{plant:?}").contains(&name)
}

/// Returns the violation that `plant` causes for `seed`, if any. The same run must pass without the
/// bug.
fn find(seed: u64, plant: Plant) -> Option<Violation> {
    let (sound, plant) = (plant.aimed_at(seed), Some(plant));
    let planted = Mix {
        plant,
        ..sound.clone()
    };
    let found = World::new(planted).live().err()?;
    World::new(sound).live().unwrap();
    Some(found)
}

#[test]
fn every_planted_defect_is_found() {
    let mut alive = Vec::new();
    for (plant, budget) in PLANTS.into_iter().filter(|one| is_selected(one.0)) {
        let finds = (0..budget).filter_map(|seed| find(seed, plant));
        let told = finds
            .take(wanted())
            .inspect(|found| println!("{plant:?}: {found}"));
        if told.count() == 0 {
            alive.push((plant, budget));
        }
    }
    assert!(
        alive.is_empty(),
        "these live through their seeds: {alive:?}"
    );
}

/// Each bug must be reported under its own invariant. Other checks would detect its consequences
/// and so hide a broken check.
#[test]
fn a_defect_is_found_as_what_it_is() {
    for (plant, invariant, budget) in [
        (Plant::AllIsOne, 1, 200),
        (Plant::Node(Node::CountsFromZero), 7, 200),
        (Plant::SuccessorIgnored, 13, 200),
        (Plant::RepairMints, 15, 200),
        (Plant::ReadNotMonotonic, 16, 200),
        (Plant::SuspectGivenUp, 20, 200),
        (Plant::GroupTorn, 24, 200),
        (Plant::Coordinator(Coordinator::NeverFinal), 27, 200),
    ] {
        if !is_selected(plant) {
            continue;
        }
        let finds = (0..budget).filter_map(|seed| find(seed, plant));
        let finds = finds
            .filter(|found| found.invariant == invariant)
            .take(wanted());
        let told = finds.inspect(|found| println!("{plant:?}: {found}"));
        assert!(told.count() > 0, "{plant:?}");
    }
}

#[test]
fn injected_backup_bugs_violate_invariant_26() {
    for (bug, budget) in [
        (Backup::OneReplicaRead, 200),
        (Backup::ManifestBeforeData, 200),
        (Backup::SharedObjectPruned, 200),
    ] {
        if !is_selected(Plant::Backup(bug)) {
            continue;
        }
        let finds = (0..budget).filter_map(|seed| find(seed, Plant::Backup(bug)));
        let finds = finds.filter(|found| found.invariant == 26).take(wanted());
        let found = finds.inspect(|found| println!("{bug:?}: {found}"));
        assert!(found.count() > 0, "{bug:?}");
    }
}

#[test]
fn a_start_with_a_clock_ahead_forgets_no_counts() {
    World::new(Plant::ActorIgnored.aimed_at(73).plain())
        .live()
        .unwrap();
}
