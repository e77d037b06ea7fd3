//! Programs in a group: direct reads, watches of a cleared shard, and collections in snapshots.

use super::*;
use crate::program::Script;
use crate::salvage::Salvage;

fn script(line: &str) -> ShardRequest {
    let program = Script::program(&[line]);
    transact(Operation::Run { program })
}

fn read_directly(cluster: &Cluster, line: &str) -> Option<Bytes> {
    let mut program = Script::program(&[line]);
    program.is_read_only = true;
    let namespace = cluster.process(0).group.id().namespace;
    let now = || cluster.now.micros() / 1000;
    let reads = &cluster.process(0).direct_reads;
    reads.run(namespace, &program, now, 0)?.pop()
}

#[test]
fn group_7_direct_read_sees_acknowledged_writes_and_no_unstored_ones() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.converge();
    cluster.run_for(SECOND);
    revision_of(cluster.call(0, script("put k 1 h, set k 0 old")));
    cluster.nodes[0].is_stalled = true;
    let write = cluster.send(0, script("set k 0 new"));
    cluster.step();
    assert_eq!(read_directly(&cluster, "row k 0").unwrap(), "old");
    cluster.nodes[0].is_stalled = false;
    revision_of(cluster.wait_for(write));
    assert_eq!(read_directly(&cluster, "row k 0").unwrap(), "new");
    assert_eq!(read_directly(&cluster, "count"), None);

    // The rows of a burst are stored after its entries.
    let value = "x".repeat(5000);
    let burst =
        Vec::from_iter((0..9).map(|n| cluster.send(0, script(&format!("put {n} 0 {value}")))));
    for (n, id) in burst.into_iter().enumerate() {
        revision_of(cluster.wait_for(id));
        let read = read_directly(&cluster, &format!("get {n}"));
        assert!(read.is_none_or(|read| read == value));
    }
}

#[test]
fn group_7_only_a_sole_member_offers_direct_reads() {
    let mut cluster = Cluster::new(1, 3, 1);
    revision_of(cluster.call_leader(script("put k 0 v")));
    cluster.run_for(SECOND);
    assert_eq!(read_directly(&cluster, "get k").unwrap(), "v");
    cluster.retarget(&[0, 1, 2]);
    cluster.converge();
    assert_eq!(read_directly(&cluster, "get k"), None);
}

#[test]
fn clear_ends_waiting_and_resuming_watches() {
    let mut cluster = Cluster::new(1, 1, 1);
    let before = revision_of(cluster.call_leader(script("put k 0 v")));
    let poll = cluster.send(0, events_after(before, 5000));
    let floor = revision_of(cluster.call(0, script("clear")));
    let compacted = Err(Error::HistoryCompacted { floor });
    assert_eq!(cluster.wait_for(poll), compacted);
    assert_eq!(cluster.call(0, events_after(before, 0)), compacted);
    revision_of(cluster.call(0, script("put k 0 v")));
    assert_eq!(
        events_of(cluster.call(0, events_after(floor, 0))).0.len(),
        1
    );
}

#[test]
fn staged_write_is_atomic_for_direct_reads_salvage_and_a_power_cut() {
    const KEYS: usize = 40;
    let puts = Vec::from_iter((0..KEYS).map(|n| format!("put k{n} 0 {n:0200}")));
    let mut program = Script::program(&[&puts.join(",")]);
    program.string_len_max = 1;
    let write = transact(Operation::Run { program });
    for (nodes, steps) in [(1, 3), (1, 8), (1, 200), (3, 8), (3, 20), (3, 30), (3, 200)] {
        let mut cluster = Cluster::new(steps, nodes, nodes);
        cluster.converge();
        cluster.settings.entry_len_max = 2000;
        for node in 0..nodes {
            cluster.crash(node);
            cluster.start(node);
        }
        cluster.converge();
        let leader = cluster.leader();
        let id = cluster.send(leader, write.clone());
        for _ in 0..steps {
            cluster.step();
            let ends = read_directly(&cluster, "get k0, get k9");
            assert!(ends.is_none_or(|ends| ends.starts_with(b"none") == ends.ends_with(b"none")));
            let process = cluster.process(leader);
            let mut salvage =
                Salvage::open(&[&process.store], process.group.id().namespace, None).unwrap();
            assert!(
                [0, KEYS].contains(&std::iter::from_fn(|| salvage.next_item().unwrap()).count())
            );
        }
        let is_acknowledged = cluster.responses.remove(&id).map(revision_of).is_some();
        assert!(is_acknowledged || steps < 200);
        cluster.crash(leader);
        cluster.start(leader);
        cluster.converge();
        let is_stored = |n: &usize| {
            value_of(cluster.call_leader(get(&format!("k{n}"), ReadMode::Leader))).is_some()
        };
        let stored = (0..KEYS).filter(is_stored).count();
        assert!(
            stored == KEYS || stored == 0 && !is_acknowledged,
            "{nodes} nodes, {steps} steps"
        );
    }
}

#[test]
fn collections_survive_a_move_and_a_crash() {
    let mut cluster = Cluster::new(1, 2, 1);
    for line in [
        "put a 1 h, set a 0 x",
        "clear",
        "put b 1 h, set b 0 y",
        "rename b c",
    ] {
        revision_of(cluster.call_leader(script(line)));
    }
    cluster.retarget(&[1]);
    cluster.converge();
    cluster.crash(1);
    cluster.start(1);
    let Ok(ShardResponse::Verdict { verdict }) = cluster.call_leader(script("count, row c 0"))
    else {
        panic!("no verdict");
    };
    let output = vec!["1,y".into()];
    assert_eq!(verdict.results, [OpResult::Ran { output }]);
}

#[test]
fn group_7_direct_get_reports_only_a_revision_that_the_driver_knows() {
    let mut cluster = Cluster::new(1, 1, 1);
    let first = revision_of(cluster.call_leader(script("put a 0 old, put b 0 old")));
    cluster.run_for(SECOND);
    let (reads, group) = (
        cluster.process(0).direct_reads.clone(),
        cluster.process(0).group.id(),
    );
    let read = |key: &str, mode| {
        let (record, revision) = reads.get(group, key.as_bytes(), mode, || 0)?;
        Some((record.value, revision))
    };
    let write = cluster.send(0, put("a", "new"));
    cluster.step();
    assert!(cluster.process_mut(0).store_batch());
    assert_eq!(read("a", ReadMode::Leader), None);
    assert_eq!(read("b", ReadMode::Leader), Some(("old".into(), first)));
    let future = ReadMode::Stale {
        max_stale_ms: None,
        min_revision: first.next(),
    };
    assert_eq!(read("b", future), None);
    cluster.with(0, super::super::Group::written);
    cluster.step();
    let second = revision_of(cluster.wait_for(write));
    assert_eq!(read("a", future), Some(("new".into(), second)));
}

#[test]
fn direct_reads_leave_overdue_keys_and_collections_to_the_driver() {
    let mut cluster = Cluster::new(1, 1, 1);
    revision_of(cluster.call_leader(script("put brief 0 v 9000, put hash 1 h")));
    cluster.run_for(SECOND);
    let (reads, group) = (
        &cluster.process(0).direct_reads,
        cluster.process(0).group.id(),
    );
    let len = |key: &[u8], now| reads.value(group, key, || now, |value| value.map(<[u8]>::len));
    assert_eq!(len(b"brief", 0), Some(Some(1)));
    assert_eq!(len(b"missing", 0), Some(None));
    assert_eq!([len(b"brief", 20_000), len(b"hash", 0)], [None; 2]);
    assert_eq!(
        reads.get(group, b"brief", ReadMode::Leader, || 20_000),
        None
    );
}
