//! Simulation runs that must find no violation: a range of seeds, and regression seeds.
//!
//! `RINGWOOD_SIM_SEEDS` sets the size of the range. For long runs, use `cargo xtask sim`.
#![allow(clippy::unwrap_used)]

use ringwood_node::CoverageProbe;
use ringwood_sim::{Aim, Mix, SECOND, World, run};

fn seeds() -> u64 {
    let seeds = std::env::var("RINGWOOD_SIM_SEEDS");
    seeds.map_or(12, |seeds| seeds.parse().unwrap())
}

#[test]
fn clients_of_any_world_are_told_the_truth() {
    let (mut applied, mut read, mut again, mut crashes) = (0, 0, 0, 0);
    let (mut spoiled, mut disk_failed) = (0, 0);
    let (mut weak, mut batches, mut returned) = (0, 0, 0);
    let (mut batched, mut empty_pages, mut rebalances) = (0, 0, 0);
    for seed in 0..seeds() {
        let report = run(seed).unwrap_or_else(|violation| panic!("{violation}"));
        applied += report.applied;
        read += report.read;
        again += report.minted_again;
        crashes += report.crashes;
        spoiled += report.spoiled;
        disk_failed += report.disk_failed;
        weak += report.weak;
        batches += report.batches;
        returned += report.returned;
        batched += report.batched;
        empty_pages += report.empty_pages;
        rebalances += report.rebalances;
    }
    // The runs must reach the situations that they are meant to test.
    assert!(applied > 0 && read > 0 && again > 0 && crashes > 0 && spoiled > 0);
    assert!(weak > 0 && batches > 0 && batched > 0 && empty_pages > 0);
    assert!(seeds() < 200 || disk_failed > 0 && returned > 0 && rebalances > 0);
    // The remaining probes take thousands of runs to reach.
    let usual = [
        CoverageProbe::Fenced,
        CoverageProbe::AskedEarly,
        CoverageProbe::Overtaken,
        CoverageProbe::MintedAhead,
        CoverageProbe::CountedBefore,
        CoverageProbe::PurgeOutdated,
        CoverageProbe::OlderDisk,
        CoverageProbe::IntentStored,
        CoverageProbe::IntentDelivered,
    ];
    for rare in usual {
        assert!(seeds() < 200 || rare.take_count() > 0, "{rare:?}");
    }
}

#[test]
fn hot_key_refuses_no_write_and_coalesces_reads() {
    let (mut again, mut coalesced) = (0, 0);
    for seed in 0..seeds().div_ceil(40) {
        let mut mix = Mix::draw(seed).with_hot_key();
        mix.coalesces = true;
        let report = World::new(mix).live().unwrap();
        again += report.minted_again;
        coalesced += report.coalesced;
    }
    // On a fast network, a single run may have no reads that overlap.
    assert!(again > 0 && coalesced > 0);
}

#[test]
fn token_changes_spread_in_time_and_no_revoked_token_returns() {
    let (mut revoked, mut spread) = (0, 0);
    for seed in 0..seeds().div_ceil(12) {
        let mut mix = Mix::draw(seed);
        (mix.tokens, mix.clients) = (true, 1);
        let report = World::new(mix).live();
        let report = report.unwrap_or_else(|violation| panic!("{violation}"));
        revoked += report.tokens_revoked;
        spread += report.tokens_spread;
    }
    assert!(revoked > 0 && spread > 0);
}

#[test]
fn a_seed_is_a_world() {
    for seed in 0..3 {
        assert_eq!(run(seed).unwrap(), run(seed).unwrap());
    }
}

/// The tombstone has a future timestamp or a settled origin incarnation. If the other replicas
/// reject it, read repair cannot complete.
#[test]
fn a_key_is_read_whose_tombstone_only_one_replica_still_has() {
    for (seed, seconds) in [(1453, 60), (1827, 60), (100_151, 300)] {
        let mut mix = Mix::draw(seed).plain();
        mix.faults_for = seconds * SECOND;
        (mix.ttl, mix.compact_every, mix.fail_every) = (0.0, 0, 0); // keeps the original failure
        World::new(mix).live().unwrap();
    }
}

/// A write replaces the tombstone between the read and its read repair. The replica must not treat
/// the tombstone as one that it never received.
#[test]
fn a_key_is_read_while_the_tombstone_of_a_settled_minter_is_replaced() {
    World::new(Mix::draw(6121).plain()).live().unwrap();
}

#[test]
fn the_group_goes_on_when_one_voter_is_dead_and_another_leaves() {
    World::new(Mix::draw(8214).plain()).live().unwrap();
}

/// The two remaining replicas have different seen-clocks, and no periodic repair is due for ten
/// minutes.
#[test]
fn a_dead_node_is_removed_whose_place_nobody_takes() {
    let mut mix = Mix::draw(100_010);
    mix.faults_for = 300 * SECOND;
    World::new(mix).live().unwrap();
}

/// The new node misses its join response. Its retries must not be deferred for ever.
#[test]
fn a_newcomer_joins_that_was_given_up_before_its_welcome_came() {
    run(17).unwrap();
}

/// The node is only paused, and holds one of two in-sync replicas. Removing it would leave the
/// partition stuck.
#[test]
fn who_is_given_up_while_it_leaves_beside_a_rebuilding_comes_back() {
    run(1620).unwrap();
}

/// A rolled-back disk holds a partition that has since moved. The data is cleaned up half a minute
/// later, during the final scrubs.
#[test]
fn a_leftover_that_goes_is_no_loss() {
    let mut mix = Mix::draw(100_611).plain();
    mix.faults_for = 300 * SECOND;
    World::new(mix).live().unwrap();
}

/// Both keys have future timestamps, and their dots have the same counter in different partitions.
#[test]
fn keys_of_two_partitions_may_have_the_same_version() {
    let mut mix = Mix::draw(9030).plain();
    mix.fail_every = 0; // keeps the original failure
    World::new(mix).live().unwrap();
}

#[test]
fn a_repair_that_comes_too_early_meets_the_purge_fence() {
    let meets = |seed| {
        let mut mix = Mix::draw(seed).plain();
        (mix.keys_rest, mix.audit_every, mix.wipe_every) = (true, SECOND, 30 * SECOND);
        mix.aim = Some(Aim::RepairWhileFilled);
        World::new(mix).live().unwrap();
        CoverageProbe::PurgeFence.take_count() > 0
    };
    println!("seed {}", (0..200).position(meets).unwrap());
}
