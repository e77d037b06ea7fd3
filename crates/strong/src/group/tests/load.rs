//! Loads into a serving shard, as a restore makes them. The simulator covers the loads of splits.

use std::path::Path;

use ringwood_env::Disk;

use super::*;
use crate::format::KeyRows;
use crate::model::{LoadStep, Record, Usage};

/// Each step has one key.
const KEYS: u64 = 6;
const VALUE: &[u8] = &[7; 99];
const FINISH: LoadStep = LoadStep::Finish {
    usage: Usage {
        keys: 6,
        bytes: 600,
    },
};

fn started(seed: u64, nodes: usize, founders: usize) -> Cluster {
    let mut cluster = Cluster::new(seed, nodes, founders);
    cluster.converge();
    cluster
}

fn take_step(cluster: &mut Cluster, load: Revision, step: LoadStep) -> Option<Revision> {
    match cluster.call_leader(ShardRequest::Load { load, step }) {
        Ok(ShardResponse::Load { load }) => load,
        other => panic!("not the response to a step: {other:?}"),
    }
}

fn packed(revision: Revision, key: u64, value: impl Into<Bytes>) -> Bytes {
    let (mut rows, value) = (KeyRows::default(), value.into());
    let record = Record {
        revision,
        created: revision,
        version: 1,
        value,
        ..Record::default()
    };
    rows.push(key.to_string().as_bytes(), &record);
    rows.pack()
}

/// Begins a load, and sends each step of its rows twice.
fn send_rows(cluster: &mut Cluster) -> Revision {
    let load = take_step(cluster, Revision::NONE, LoadStep::Begin).unwrap();
    for number in (1..=KEYS).flat_map(|number| [number; 2]) {
        let rows = packed(load, number, VALUE);
        take_step(cluster, load, LoadStep::Rows { number, rows }).unwrap();
    }
    load
}

/// Returns the number of loaded keys, after checking that all copies are equal.
fn count_keys(cluster: &mut Cluster) -> u64 {
    let read = |key: u64| value_of(cluster.call_leader(get(&key.to_string(), ReadMode::Leader)));
    let count = (1..=KEYS)
        .filter_map(read)
        .filter(|value| value == VALUE)
        .count();
    cluster.converge();
    count as u64
}

fn restart(cluster: &mut Cluster, nodes: impl IntoIterator<Item = usize>) {
    for node in nodes {
        cluster.crash(node);
        cluster.start(node);
    }
}

#[test]
fn keys_bypass_the_log_survive_a_power_cut_and_make_watches_scan_again() {
    for nodes in [1, 3] {
        let mut cluster = started(1, nodes, nodes);
        let load = send_rows(&mut cluster);
        assert_eq!(count_keys(&mut cluster), 0);
        let before = cluster.status(0).applied;
        take_step(&mut cluster, load, FINISH).unwrap();
        assert_eq!(cluster.status(0).last, before.next().next());
        restart(&mut cluster, 0..nodes);
        assert_eq!(count_keys(&mut cluster), KEYS);
        let events = cluster.call_leader(events_after(before, 0));
        assert!(matches!(events, Err(Error::HistoryCompacted { .. })));
    }
}

#[test]
fn load_1_a_replay_without_its_mark_repeats_no_earlier_delete() {
    let mut cluster = started(1, 3, 3);
    revision_of(cluster.call_leader(put("1", "old")));
    revision_of(cluster.call_leader(transact(Operation::Delete { key: "1".into() })));
    let load = send_rows(&mut cluster);
    take_step(&mut cluster, load, FINISH).unwrap();
    let (store, mut batch) = (&cluster.process(1).store, ringwood_lsm::Batch::new());
    store.delete_mark(&mut batch, store.copies().unwrap()[0].slot);
    store.db.write(&batch, cluster.durability).unwrap();
    restart(&mut cluster, [1]);
    assert_eq!(count_keys(&mut cluster), KEYS);
}

#[test]
fn load_2_a_locked_copy_serves_no_keys() {
    let mut cluster = started(1, 3, 3);
    let load = send_rows(&mut cluster);
    cluster.nodes[2].is_stalled = true;
    cluster.send(0, ShardRequest::Load { load, step: FINISH });
    cluster.run_for(SECOND);
    let stale = ReadMode::Stale {
        max_stale_ms: None,
        min_revision: Revision::NONE,
    };
    assert_eq!(cluster.call(1, get("1", stale)), Err(Error::NotLeader));
    let held = cluster.send(0, get("1", stale));
    cluster.crash(2);
    assert_eq!(value_of(cluster.wait_for(held)), None);
}

#[test]
#[ignore = "slow"]
fn load_3_a_fault_at_any_moment_leaves_all_keys_or_none_on_every_copy() {
    let faults: [fn(&mut Cluster); 5] = [
        |cluster| restart(cluster, [0]),
        |cluster| restart(cluster, [1]),
        |cluster| restart(cluster, 0..3),
        |cluster| cluster.wipe(2),
        |cluster| cluster.retarget(&[0, 1, 3]),
    ];
    for fault in faults {
        let mut counts = Vec::from_iter((0..20).map(|steps| {
            let mut cluster = started(steps, 4, 3);
            let load = send_rows(&mut cluster);
            let finish = cluster.send(0, ShardRequest::Load { load, step: FINISH });
            (0..steps).for_each(|_| cluster.step());
            fault(&mut cluster);
            cluster.run_for(6 * SECOND);
            let count = count_keys(&mut cluster);
            assert_eq!(cluster.status(0).usage.keys, count.cast_signed());
            if let Some(Ok(ShardResponse::Load { load })) = cluster.responses.get(&finish) {
                assert_eq!(load.is_some(), count == KEYS);
            }
            count
        }));
        counts.sort_unstable();
        counts.dedup();
        assert_eq!(counts, [0, KEYS]);
    }
}

#[test]
fn load_4_a_write_cancels_the_load_or_follows_it() {
    for steps in 0..15 {
        let mut cluster = started(steps, 3, 3);
        let load = send_rows(&mut cluster);
        let finish = cluster.send(0, ShardRequest::Load { load, step: FINISH });
        (0..steps).for_each(|_| cluster.step());
        revision_of(cluster.call(0, put("1", "client")));
        let is_kept = cluster.wait_for(finish) != Ok(ShardResponse::Load { load: None });
        let count = count_keys(&mut cluster);
        assert_eq!(count, u64::from(is_kept) * (KEYS - 1));
        assert_eq!(cluster.status(0).usage.keys, count.cast_signed() + 1);
        assert_eq!(
            value_of(cluster.call(0, get("1", ReadMode::Leader))).unwrap(),
            "client"
        );
        assert_eq!(take_step(&mut cluster, load, LoadStep::Begin), None);
    }
}

#[test]
fn a_damaged_unsorted_or_abandoned_load_leaves_no_key_and_no_file() {
    let count_files = |cluster: &Cluster| {
        let db = &cluster.process(1).store.db;
        while let Some(job) = db.next_job() {
            db.run(job).unwrap();
        }
        cluster.nodes[1]
            .disk
            .read_dir(Path::new("/db"))
            .unwrap()
            .len()
    };
    let intact = packed(Revision::NONE, 8, VALUE);
    let mut flipped = intact.to_vec();
    flipped[intact.len() - 1] ^= 1;
    let unsorted = packed(Revision::NONE, 1, VALUE);
    for last in [
        Some(intact.slice(..20)),
        Some(flipped.into()),
        Some(unsorted),
        None,
    ] {
        let mut cluster = started(1, 3, 3);
        let load = send_rows(&mut cluster);
        let (files, rows) = (count_files(&cluster), packed(load, 7, vec![7; 300 << 10]));
        take_step(&mut cluster, load, LoadStep::Rows { number: 7, rows }).unwrap();
        cluster.run_for(SECOND);
        assert!(count_files(&cluster) > files);
        match last {
            Some(rows) => drop(take_step(
                &mut cluster,
                load,
                LoadStep::Rows { number: 8, rows },
            )),
            None => cluster.run_for(50 * SECOND),
        }
        assert_eq!(take_step(&mut cluster, load, FINISH), None);
        assert_eq!(
            (count_keys(&mut cluster), count_files(&cluster)),
            (0, files)
        );
    }
}
