//! Changes of the members: growth, moves, lost disks, damaged copies and forced generations.

use std::collections::BTreeSet;

use ringwood_control::topology::Generation;
use ringwood_lsm::Durability;
use ringwood_wire::Encoded;

use super::super::{CopyState, GroupMessage, Job};
use super::*;
use crate::format::Slot;
use crate::log;
use crate::manifests::{CopyCheck, StoredCopies};

/// Returns a cluster whose group has 20 keys, which take several chunks.
fn filled(seed: u64, nodes: usize, founders: usize) -> Cluster {
    let mut cluster = Cluster::new(seed, nodes, founders);
    cluster.converge();
    let send = |n| cluster.send(0, put(&format!("{n}"), vec![7; 500]));
    for id in Vec::from_iter((0..20).map(send)) {
        revision_of(cluster.wait_for(id));
    }
    cluster.converge();
    cluster
}

#[test]
fn a_sole_member_without_history_grows_to_three_under_load() {
    let mut cluster = Cluster::new(1, 3, 1);
    (cluster.history, cluster.durability) = (Duration::ZERO, Durability::Buffered);
    cluster.converge();
    let mut count = 0;
    while cluster.status(0).voters.len() == 1 {
        assert!(count < 300, "the learners are never promoted");
        if count == 10 {
            cluster.retarget(&[0, 1, 2]);
        }
        cluster.send(0, increment("n"));
        cluster.step();
        count += 1;
    }
    assert_eq!(cluster.status(0).voters.len(), 3);
    cluster.converge();
    cluster.crash(0);
    let value = value_of(cluster.call_leader(get("n", ReadMode::Leader)));
    assert_eq!(value.unwrap(), count.to_string());
}

#[test]
fn a_group_moves_to_other_nodes_with_its_history_and_back() {
    let mut cluster = filled(2, 6, 3);
    cluster.retarget(&[3, 4, 5]);
    cluster.converge();
    assert!(cluster.process(0).store.copies().unwrap().is_empty());
    let (events, _) = events_of(cluster.call(4, events_after(Revision::NONE, 0)));
    assert_eq!(events.len(), 20);
    for target in [0, 1] {
        cluster.retarget(&[target]);
        cluster.converge();
        assert_eq!(cluster.status(target).usage.keys, 20);
    }
}

#[test]
pub(super) fn snapshot_1_a_restart_discards_a_half_filled_slot() {
    let mut cluster = filled(3, 4, 3);
    cluster.retarget(&[0, 1, 3]);
    cluster.run_until(|cluster| cluster.process(3).batches >= 3);
    assert!(cluster.status(3).is_receiving_snapshot);
    cluster.crash(3);
    cluster.start(3);
    assert_eq!(cluster.status(3).state, CopyState::Missing);
    cluster.converge();
    assert_eq!(cluster.process(3).store.copies().unwrap().len(), 1);
}

#[test]
pub(super) fn group_3_a_wiped_node_does_not_vote_for_a_copy_that_lacks_a_write() {
    let mut cluster = filled(4, 3, 3);
    cluster.network.isolated.insert(2);
    revision_of(cluster.call(0, put("a", "1")));
    cluster.crash(0);
    cluster.wipe(1);
    cluster.network.isolated.clear();
    cluster.run_for(4 * SECOND);
    assert_eq!(cluster.present_leader(), None);
    cluster.start(0);
    cluster.converge();
    assert_eq!(
        value_of(cluster.call(1, get("a", ReadMode::Follower))).unwrap(),
        "1"
    );
}

#[test]
pub(super) fn group_4_a_leaving_voter_keeps_its_copy_until_it_is_replaced() {
    let mut cluster = filled(7, 5, 3);
    cluster.crash(0);
    cluster.retarget(&[2, 3, 4]);
    cluster.run_for(2 * SECOND);
    assert!(cluster.present_leader().is_some(), "1 and 2 are a majority");
    cluster.converge();
    assert_eq!(cluster.status(4).usage.keys, 20);
}

#[test]
fn a_forced_generation_does_not_confirm_the_old_leader() {
    let mut cluster = filled(8, 3, 3);
    cluster.crash(1);
    // The old leader does not learn of the new generation.
    cluster.nodes[0].is_stalled = true;
    cluster.found(Generation::new(1), &[2]);
    cluster.run_until(|cluster| cluster.present_leader() == Some(2));
    revision_of(cluster.call(2, put("a", "new")));
    let read = cluster.call(0, get("a", ReadMode::Leader));
    assert_eq!(read, Err(Error::NotLeader));
    assert_eq!((cluster.leader(), cluster.status(2).elections_won), (2, 1));
}

#[test]
pub(super) fn a_node_of_a_forced_generation_does_not_respond_to_the_old_leader() {
    let mut cluster = filled(8, 3, 3);
    cluster.nodes[0].is_stalled = true;
    cluster.network.isolated.insert(0);
    cluster.found(Generation::new(1), &[2]);
    cluster.run_for(SECOND / 10);
    cluster.network.packets.clear();
    cluster.network.isolated.clear();
    cluster.send(0, get("a", ReadMode::Leader));
    let mut senders = BTreeSet::new();
    for _ in 0..100 {
        cluster.step();
        senders.extend(cluster.network.packets.iter().map(|packet| packet.from));
    }
    assert_eq!(senders, BTreeSet::from([0]));
}

#[test]
fn group_5_a_forced_generation_continues_a_frozen_copy() {
    let mut cluster = filled(5, 3, 3);
    let write = cluster.send(0, put("a", "1"));
    let old = revision_of(cluster.wait_for(write));
    for node in 0..3 {
        cluster.crash(node);
    }
    cluster.readmit(0);
    cluster.start(0);
    cluster.step();
    assert_eq!(cluster.status(0).state, CopyState::Frozen);
    assert!(cluster.status(0).applied < old && old <= cluster.status(0).last);

    cluster.found(Generation::new(1), &[0]);
    let new = revision_of(cluster.call_leader(put("b", "2")));
    assert_eq!((new.generation(), cluster.status(0).usage.keys), (1, 22));
    let watched = cluster.call(0, events_after(old, 0));
    assert!(matches!(watched, Err(Error::HistoryCompacted { .. })));
    cluster.retarget(&[0, 1, 2]);
    cluster.start(1);
    cluster.start(2);
    cluster.converge();
}

/// Restarts node 2 without the last row of its log. Returns the slot, the key and the value of that row.
fn with_gap_in_log() -> (Cluster, Slot, Vec<u8>, Vec<u8>) {
    let mut cluster = filled(6, 3, 3);
    revision_of(cluster.call(0, put("a", "1")));
    cluster.run_for(SECOND / 20);
    cluster.crash(2);
    cluster.start(2);
    let store = &cluster.process(2).store;
    let record = store.copies().unwrap().remove(0);
    let key = log::entry_key(record.slot, record.last.index);
    let value = store.log.get(&key).unwrap().unwrap().to_vec();
    store.log.delete(&key, Durability::Synced).unwrap();
    cluster.step();
    cluster.run_until(|cluster| cluster.status(2).state != CopyState::Starting);
    assert!(matches!(cluster.status(2).state, CopyState::Damaged { .. }));
    (cluster, record.slot, key.to_vec(), value)
}

#[test]
fn healing_2_recovered_voter_is_replaced_only_while_the_others_are_a_quorum() {
    let (mut cluster, _, key, value) = with_gap_in_log();
    cluster.run_until(|cluster| !cluster.status(1).learners.is_empty());
    cluster
        .process(2)
        .store
        .log
        .put(&key, &value, Durability::Synced)
        .unwrap();
    for node in [2, 1] {
        cluster.crash(node);
        cluster.run_for(3 * SECOND);
    }
    cluster.start(2);
    cluster.run_for(10 * SECOND);
    revision_of(cluster.call_leader(put("a", "2")));
    cluster.start(1);
    cluster.run_until(|cluster| cluster.status(0).learners.is_empty());
    cluster.converge();
}

#[test]
fn a_copy_with_a_gap_in_its_log_is_replaced_and_counts_as_damaged_until_it_votes() {
    let (mut cluster, slot, ..) = with_gap_in_log();
    cluster.run_until(|cluster| {
        cluster
            .process(2)
            .store
            .merge_outvoted(&[slot.get()])
            .is_empty()
    });
    cluster.crash(0);
    revision_of(cluster.call_leader(put("a", "2")));
}

#[test]
fn copy_check_waits_for_an_isolated_member_that_the_caller_does_not_know() {
    let mut cluster = filled(9, 3, 3);
    let leader = cluster.leader();
    cluster.network.isolated.insert((leader + 1) % 3);
    let (key, time) = ("big".into(), 1);
    let revision = revision_of(cluster.call_leader(transact(Operation::Fence { key, time })));
    let is_complete = |cluster: &mut Cluster| {
        cluster.run_for(2 * SECOND);
        let mut check = CopyCheck::new(revision, [cluster.nodes[leader].member.node]);
        while let Some(&node) = check.missing().first() {
            let db = &cluster.process(node.get().try_into().unwrap()).store.db;
            let copies = StoredCopies::read(db, cluster.metadata.group().id);
            check.record(node, copies.unwrap());
        }
        check.is_complete()
    };
    assert!(!is_complete(&mut cluster));
    cluster.network.isolated.clear();
    cluster.converge();
    assert!(is_complete(&mut cluster));
}

/// Starts a snapshot to a distant node, and returns the cluster.
fn sending_snapshot() -> Cluster {
    let mut cluster = filled(3, 4, 3);
    cluster.wan_delay = SECOND / 10;
    cluster.retarget(&[0, 1, 3]);
    cluster
}

/// Returns the positions of the chunks among the messages in flight.
fn chunks_in_flight(cluster: &Cluster) -> Vec<usize> {
    let packets = &cluster.network.packets;
    let is_chunk = |&at: &usize| {
        GroupMessage::decode(&packets[at].message)
            .unwrap()
            .is_bulk()
    };
    (0..packets.len()).filter(is_chunk).collect()
}

#[test]
pub(super) fn snapshot_1_chunks_in_flight_are_stored_in_order_despite_a_loss() {
    let mut cluster = sending_snapshot();
    cluster.run_until(|cluster| chunks_in_flight(cluster).len() == 4);
    let first = chunks_in_flight(&cluster)[0];
    cluster.network.packets.remove(first);
    cluster.converge();
}

#[test]
fn snapshot_needs_one_timeout_after_the_loss_of_all_chunks_in_flight() {
    let mut cluster = sending_snapshot();
    cluster.run_until(|cluster| chunks_in_flight(cluster).len() == 4);
    cluster.network.packets.clear();
    cluster.run_for(7 * SECOND / 2);
    assert_eq!(cluster.status(3).state, CopyState::Running);
}

/// Runs a transfer until its receiver has started the `nth` job of its load, and holds that job back.
fn loading_snapshot(nth: usize) -> Option<(Cluster, Vec<Job>)> {
    let mut cluster = sending_snapshot();
    for _ in 0..=nth {
        cluster.step();
        cluster.run_until(|cluster| {
            !cluster.process(3).jobs.is_empty() || cluster.status(3).state != CopyState::Missing
        });
    }
    let jobs = std::mem::take(&mut cluster.process_mut(3).jobs);
    cluster
        .status(3)
        .is_receiving_snapshot
        .then_some((cluster, jobs))
}

fn finish_jobs(cluster: &mut Cluster, jobs: Vec<Job>) {
    for job in jobs {
        cluster.with(3, |group, now, out| group.job_done(now, job.run(), out));
    }
}

#[test]
pub(super) fn snapshot_1_rows_are_compressed_and_ingested() {
    let mut cluster = sending_snapshot();
    cluster.run_until(|cluster| chunks_in_flight(cluster).len() == 2);
    let first = &cluster.network.packets[chunks_in_flight(&cluster)[0]];
    assert!(first.message.len() < 500);
    cluster.converge();
    assert!(cluster.process(3).store.db.statistics().ingested_bytes > 0);
    cluster.crash(3);
    cluster.start(3);
    cluster.converge();
}

#[test]
#[ignore = "slow"]
fn snapshot_waits_for_each_slow_job_of_its_receiver_and_keeps_the_leader() {
    let mut count = 0;
    for (mut cluster, jobs) in (0..).map_while(loading_snapshot) {
        let slot = |cluster: &Cluster| cluster.process(3).store.copies().unwrap()[0].slot;
        let first = slot(&cluster);
        cluster.run_for(25 * SECOND);
        assert!(cluster.process(0).group.should_keep_leader());
        finish_jobs(&mut cluster, jobs);
        cluster.converge();
        assert_eq!(slot(&cluster), first);
        count += 1;
    }
    assert!(count >= 3);
}

#[test]
#[ignore = "slow"]
fn snapshot_that_is_abandoned_during_any_job_leaves_no_row_and_no_file() {
    for (mut cluster, jobs) in (0..).map_while(loading_snapshot) {
        cluster.network.isolated.insert(3);
        cluster.run_until(|cluster| cluster.process(3).store.copies().unwrap().is_empty());
        finish_jobs(&mut cluster, jobs);
        let store = &cluster.process(3).store;
        store.state.compact().and(store.log.compact()).unwrap();
        while let Some(job) = store.db.next_job() {
            store.db.run(job).unwrap();
        }
        let paths = cluster.nodes[3].disk.paths();
        assert!(
            !paths.iter().any(|path| path.ends_with(".sst")),
            "{paths:?}"
        );
    }
}
