//! Scripted quorum reads and writes in two regions. Nodes 1 to 3 are in one region, and nodes 11
//! to 13 in the other.

use ringwood_protocol::Time;
use ringwood_protocol::quorum::write::Conflict;
use ringwood_protocol::quorum::{Failure, Health, Level, RegionId, Write};
use ringwood_types::{Epoch, NodeId};

use super::driver::reads::{Latest, ReadPlan, ReadScript};
use super::driver::{Plan, Table, settled, tuning};

const EU: RegionId = RegionId::new(0);
const US: RegionId = RegionId::new(1);

fn seen_from(region: RegionId) -> Table {
    settled(1, &[1, 2, 3, 11, 12, 13]).seen_from(region)
}

fn read(table: Table, level: Level) -> ReadScript<Latest> {
    let mut plan = ReadPlan::new(table);
    (plan.level, plan.monotonic) = (level, true);
    plan.read()
}

#[test]
fn quorum_3_a_local_write_contacts_and_hints_only_its_own_region() {
    let mut write = Plan::new(19, seen_from(US)).write();
    write.expect("mint n11 #1 e1 (0, 1250]");
    write.minted(1, 1001);
    write.expect("store n12 #1 e1 1001; store n13 #1 e1 1001");
    write.held(1, 1);
    write.expect("");
    write.held(12, 1);
    write.failed(13, 1, Failure::Unreachable);
    write.expect("applied 1001 [11, 12]/3; hint n13 at n19 #1; over");
}

#[test]
fn quorum_3_a_local_write_does_not_fall_back_to_another_region() {
    let mut plan = Plan::new(1, seen_from(EU));
    plan.health = vec![(2, Health::Down), (3, Health::Down)];
    (plan.write()).expect("not applied: TooFewUp { needed: 2, up: 1 }; over");
}

#[test]
fn quorum_3_a_local_write_stays_local_in_a_later_epoch() {
    let mut write = Plan::new(11, seen_from(US)).write();
    write.skip_effects();
    write.failed(11, 1, Failure::Fenced(Epoch::new(2)));
    write.expect("renew e2");
    write.renewed(settled(2, &[1, 2, 3, 11, 12, 14]).seen_from(US));
    write.expect("mint n11 #2 e2 (0, 1250]");
    write.minted(2, 1001);
    write.expect("store n12 #2 e2 1001; store n14 #2 e2 1001");
}

#[test]
fn quorum_4_each_quorum_needs_a_majority_in_every_region() {
    for table in [seen_from(EU), seen_from(US).filling(US)] {
        let mut write = Plan::new(1, table).level(Level::EachQuorum).write();
        write.minted(1, 1001);
        write.skip_effects();
        for node in [2, 3, 11] {
            write.held(node, 1);
        }
        write.expect("");
        write.held(12, 1);
        write.failed(13, 1, Failure::Unreachable);
        write.expect("applied 1001 [1, 2, 3, 11, 12]/6; over");
    }
}

#[test]
fn each_quorum_is_re_versioned_above_a_write_of_the_other_region() {
    let mut write = Plan::new(1, seen_from(EU)).level(Level::EachQuorum).write();
    write.minted(1, 1001);
    write.skip_effects();
    write.held(2, 1);
    write.older(11, 1, 1100);
    write.older(12, 1, 1100);
    write.expect("mint n1 #2 e1 (1100, 1350]");
}

#[test]
fn a_write_that_needs_a_region_that_is_down_is_not_applied_and_names_it() {
    for (level, sloppy) in [(Level::EachQuorum, false), (Level::All, true)] {
        let mut plan = Plan::new(1, seen_from(EU)).level(level);
        plan.health = [11, 12].map(|node| (node, Health::Down)).into();
        (plan.sloppy, plan.fallbacks) = (sloppy, vec![7, 8]);
        let write = Write::new(plan.request(), tuning(), Time::ZERO);
        assert_eq!(write.short_regions().collect::<Vec<_>>(), [US]);
        let effects = plan.write().take_effects();
        assert!(effects.starts_with("not applied: TooFewUp"), "{effects}");
    }
}

#[test]
fn a_write_that_a_region_does_not_confirm_has_an_unknown_outcome() {
    let mut write = Plan::new(1, seen_from(EU)).level(Level::EachQuorum).write();
    write.minted(1, 1001);
    write.held(2, 1);
    write.held(3, 1);
    write.skip_effects();
    write.at(1000);
    write.expect("unknown [1, 2, 3]/6: Deadline; over");
    assert_eq!(write.short_regions(), [US]);
}

#[test]
fn a_fixed_origin_in_another_region_needs_a_majority_in_both() {
    let mut plan = Plan::new(1, seen_from(EU));
    plan.conflict = Conflict::Siblings;
    plan.health = [12, 13].map(|node| (node, Health::Down)).into();
    let short = |origin| {
        let write = Write::by(NodeId::new(origin), plan.request(), tuning(), Time::ZERO);
        write.short_regions().collect::<Vec<_>>()
    };
    assert_eq!(short(2), []);
    assert_eq!(short(11), [US]);
}

#[test]
fn quorum_3_a_local_read_fails_rather_than_ask_another_region() {
    let mut read = read(seen_from(US), Level::Quorum);
    read.expect("read n11; read n12");
    read.failed(11, Failure::Unreachable);
    read.expect("read n13");
    read.failed(12, Failure::Unreachable);
    read.expect("refused 0/2: TooFewAnswered; over");
}

#[test]
fn each_quorum_reads_a_majority_of_every_region_and_repairs_it() {
    let mut read = read(seen_from(EU), Level::EachQuorum);
    read.expect("read n1; read n2; read n11; read n12");
    for (node, version) in [(1, 4), (2, 4), (11, 5), (12, 5)] {
        read.state(node, &[version]);
    }
    read.expect("repair n1 5; repair n2 5");
    read.repaired(1);
    read.repaired(2);
    read.expect("found 5 [1, 2, 11, 12]; over");
}

#[test]
fn each_quorum_reads_ask_a_filling_region_whether_it_has_opened() {
    let start = || {
        let mut read = read(seen_from(EU).filling(US), Level::EachQuorum);
        read.expect("read n1; read n2; read n11; read n12");
        read.state(1, &[4]);
        read.state(2, &[4]);
        read
    };
    let mut still_filling = start();
    for node in [11, 12] {
        still_filling.exact(node, &[], &[]);
    }
    still_filling.expect("found 4 [1, 2, 11, 12]; over");
    let mut opened = start();
    for node in [11, 12] {
        opened.failed(node, Failure::Fenced(Epoch::new(2)));
    }
    opened.expect("read n13; renew e2");
}
