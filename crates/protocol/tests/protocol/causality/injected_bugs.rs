//! Checks that the causality tests detect every injected bug.

use super::replicas;
use super::replicas::run;
use super::replicas::scripts::{self, Minter, PLAIN};
use ringwood_protocol::causality::Conflict::{self, LastWriteWins, Siblings};
use ringwood_protocol::causality::injected_bugs::Plant;
use ringwood_protocol::causality::mint::Role;

fn must_find(conflict: Conflict, name: &str, budget: u64, dress: replicas::Dress) {
    let found = (0..budget).find_map(|seed| Some((seed, run(seed, conflict, dress).err()?)));
    let (seed, why) = found.unwrap_or_else(|| panic!("{name}: not found in {budget} seeds"));
    println!("{name}: found after {} of {budget}: {why}", seed + 1);
}

macro_rules! must_find {
    ($($plant:ident in $conflict:ident within $budget:literal,)*) => {
        $(must_find($conflict, stringify!($plant), $budget, |clocks| {
            clocks.with_plant(Plant::$plant)
        });)*
    };
}

#[test]
#[ignore = "slow"]
fn random_histories_detect_the_injected_bugs() {
    must_find! {
        PurgedByDotAlone in Siblings within 10000,
        PurgedAtOnce in Siblings within 100,
        PurgedAtOnce in LastWriteWins within 100,
        ContextsSeen in Siblings within 500,
        VersionAlone in Siblings within 500,
        PastNotTransitive in Siblings within 100,
        NeverSettled in Siblings within 1000,
        NoFence in Siblings within 10000,
        AbsenceIgnored in Siblings within 10000,
        NoHorizon in LastWriteWins within 10000,
        SeenStoredAgain in Siblings within 100,
        SkipIsHeld in LastWriteWins within 100,
        DataNotStored in Siblings within 100,
        ClockMergedFirst in Siblings within 1000,
        LastClockMerged in Siblings within 10000,
        LastClockMerged in LastWriteWins within 10000,
    }
}

#[test]
fn accepting_a_late_message_between_two_pages_is_detected() {
    for conflict in [Siblings, LastWriteWins] {
        let dress = |clocks: ringwood_protocol::causality::CausalState| {
            clocks.with_plant(Plant::LateMessageTaken)
        };
        let found = replicas::late_between_pages(conflict, dress);
        assert_eq!(found, Err("write 0 is back at 2".to_owned()));
    }
}

fn found(why: &str) -> Result<(), String> {
    Err(why.to_owned())
}

#[test]
fn rows_56_to_59_mishandled_counter_gaps_after_a_crash_are_detected() {
    let open: replicas::Dress = |clocks| clocks.with_plant(Plant::GapLeftOpen);
    let crash = scripts::crash_of_a_minter;
    assert_eq!(crash(Minter::Strict, PLAIN), Ok(()));
    let gap_seen = crash(Minter::SendsEarly, PLAIN);
    assert_eq!(gap_seen, found("write 0 is seen at 0 and lost"));
    let dot_twice = crash(Minter::HasNoMark, PLAIN);
    assert_eq!(dot_twice, found("write 1 is seen at 0 and lost"));
    assert_eq!(crash(Minter::Strict, open), found("a tombstone is stuck"));
    let mark_alone = crash(Minter::SendsEarly, open);
    assert_eq!(mark_alone, found("write 0 is seen at 1 and lost"));
}

#[test]
fn row_8_purged_clock_must_be_passed_on_to_a_pulling_replica() {
    assert_eq!(scripts::absence_at_second_hand(PLAIN), Ok(()));
    let planted =
        scripts::absence_at_second_hand(|clocks| clocks.with_plant(Plant::PurgedNotPassedOn));
    assert_eq!(planted, found("write 0 is back at 1"));
}

#[test]
fn row_10_gossip_of_a_wiped_incarnation_must_be_discarded() {
    assert_eq!(scripts::gossip_before_a_wipe(false), Ok(()));
    let planted = scripts::gossip_before_a_wipe(true);
    assert_eq!(planted, found("write 0 is read again"));
}

#[test]
fn row_19_a_rebuilding_replica_does_not_mint() {
    assert_eq!(scripts::mint_after_a_wipe(Role::Rebuilding), Ok(()));
    let planted = scripts::mint_after_a_wipe(Role::InSync);
    assert_eq!(planted, found("write 2 is back at 0"));
}

#[test]
fn row_21_new_replica_must_not_treat_an_incarnation_as_settled() {
    assert_eq!(scripts::newcomer_at_a_settling(PLAIN), Ok(()));
    let planted =
        scripts::newcomer_at_a_settling(|clocks| clocks.with_plant(Plant::SettledForNewcomers));
    assert_eq!(planted, found("write 0 is seen at 2 and lost"));
}

#[test]
fn row_73_every_source_is_compared_in_full() {
    assert_eq!(scripts::rebuilt_from_a_liar(true), Ok(()));
    let planted = scripts::rebuilt_from_a_liar(false);
    assert_eq!(planted, found("write 0 is taken back"));
}
