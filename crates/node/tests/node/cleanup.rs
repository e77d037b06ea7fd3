//! Partition cleanup, tombstone GC and the expiry of increment ids, and requests that race with
//! them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use ringwood_env::faulty::{Class, CrashMode, Delay, FaultPlan};
use ringwood_node::{
    ConflictPolicy, Consistency, DEFAULT_NAMESPACE, KeyReply, PeerReply, PeerRequest, PullResponse,
    ReplicaExecution, ReplicaRequest, Reply, reset_clock,
};
use ringwood_protocol::causality::Path;
use ringwood_protocol::quorum::Failure;
use ringwood_protocol::streaming;
use ringwood_protocol::view::View;
use ringwood_types::PartitionId;

use crate::builders::{delete_request, increment_request, put_request};
use crate::hints::{delete, run, set};
use crate::ranges::everything;
use crate::replicated::Cluster;
use crate::world::{START, expiring_put, put};

/// Creates three replicas of a key. The first has flushed it to a table.
fn with_a_key() -> (Cluster, PartitionId) {
    let cluster = Cluster::replicas(3, 1);
    set(&cluster, &[], "key", "value");
    cluster.nodes[0].node().engine().flush().unwrap();
    let partition = cluster.partition_of(b"key");
    (cluster, partition)
}

/// Moves the partition off the first node, without installing the new view on any node.
fn move_away(cluster: &mut Cluster, partition: PartitionId) {
    cluster.begin_join(partition, &[1, 2, 3]);
    cluster.use_new(partition, cluster.word(partition));
}

/// Installs the new view on the first node and cleans up, while `ask` is reading a table there.
fn while_it_lets_go<T>(
    mut cluster: Cluster,
    partition: PartitionId,
    ask: impl FnOnce(&Cluster) -> T,
) -> T {
    move_away(&mut cluster, partition);
    let (node, disk) = (cluster.nodes[0].node().clone(), &cluster.nodes[0].disk);
    let view = Arc::new(View::new(&cluster.topology));
    let is_first = AtomicBool::new(true);
    disk.on_delay(move |_| {
        if is_first.swap(false, Relaxed) {
            node.placement().set_view(Arc::clone(&view)).unwrap();
            assert!(node.streaming().clean_up(partition).unwrap());
        }
    });
    let delays = vec![Delay {
        on: Class::Reads,
        suffix: ".sst",
        chance: 1.0,
        by: Duration::from_secs(1),
    }];
    disk.set_plan(FaultPlan {
        delays,
        ..FaultPlan::default()
    });
    let answer = ask(&cluster);
    disk.on_delay(|_| {}); // or the disk keeps its node for ever
    answer
}

/// Creates a partition above 1 MiB that the first node has scanned. Two of its keys exceed a hundredth.
fn scanned_partition() -> (Cluster, PartitionId, Vec<String>) {
    let (cluster, partition) = with_a_key();
    let keys = (0..).map(|number| format!("key{number}"));
    let keys = keys.filter(|key| cluster.partition_of(key.as_bytes()) == partition);
    let keys = Vec::from_iter(keys.take(150));
    let value: &str = "v".repeat(8000).leak();
    keys.iter().for_each(|key| set(&cluster, &[], key, value));
    assert_eq!(cluster.purge(0, partition), 0);
    (cluster, partition, keys)
}

/// A start skips dots, which the other replicas must learn before the first node can purge.
fn purge_after_start(cluster: &Cluster, partition: PartitionId) -> u64 {
    cluster.tell_all();
    for at in 0..3 {
        cluster.repair(at, partition);
    }
    cluster.purge(0, partition)
}

#[test]
fn restart_keeps_the_counts_of_garbage_and_causes_no_scan() {
    let (mut cluster, partition, keys) = scanned_partition();
    for (key, purged) in keys.iter().zip([0, 2, 0]) {
        delete(&cluster, &[], key);
        cluster.nodes[0].restart();
        assert_eq!(purge_after_start(&cluster, partition), purged);
    }
}

#[test]
fn daily_scan_finds_the_garbage_whose_count_a_crash_has_lost() {
    let (mut cluster, partition, keys) = scanned_partition();
    cluster.nodes[0].restart();
    cluster.tell_all();
    keys[..5].iter().for_each(|key| delete(&cluster, &[], key));
    cluster.nodes[0].crash(CrashMode::LoseAll);
    assert_eq!(purge_after_start(&cluster, partition), 0);
    cluster.nodes.iter().for_each(|node| node.pass(24 * 3600));
    assert_eq!(cluster.purge(0, partition), 5);
}

#[test]
fn large_partition_is_scanned_again_only_for_enough_garbage() {
    let (cluster, partition, keys) = scanned_partition();
    for (key, purged) in keys.iter().zip([0, 2]) {
        delete(&cluster, &[], key);
        assert_eq!(cluster.purge(0, partition), purged);
    }
}

#[test]
fn dropped_expired_value_still_supersedes_the_value_on_an_absent_replica() {
    for conflicts in [ConflictPolicy::default(), ConflictPolicy::Siblings] {
        let cluster = Cluster::replicas(3, 0);
        cluster.create("sessions", conflicts);
        let partition = cluster.partition_of(b"key");
        let write = |down, put| {
            let request = put_request(cluster.nodes[0].namespace("sessions"), put);
            run(&cluster, down, request).unwrap()
        };
        let Reply::Key(KeyReply::Stored { context, .. }) = write(&[], put("key", "<old>")) else {
            panic!("the put failed");
        };
        let mut expiring = expiring_put("key", "<expiring>", 5);
        expiring.context = Some(context.as_str().to_owned());
        write(&[2], expiring);
        let is_multi_value = conflicts == ConflictPolicy::Siblings;
        if is_multi_value {
            write(&[2], put("key", "<concurrent>"));
        }
        let holds = |at, text: &str| {
            let records = cluster.content(at);
            records
                .iter()
                .any(|(_, record)| String::from_utf8_lossy(record).contains(text))
        };
        for is_live in [true, false] {
            assert_eq!(cluster.purge(0, partition), 0);
            assert_eq!(holds(0, "<expiring>"), is_live);
            cluster.nodes.iter().for_each(|node| node.pass(6));
        }
        assert_eq!(cluster.purge(1, partition), 0);
        assert!(holds(2, "<old>"));
        for at in 0..3 {
            cluster.repair(at, partition);
            assert!(!holds(at, "<old>"));
            assert_eq!(holds(at, "<concurrent>"), is_multi_value);
        }
        assert_eq!(cluster.purge(0, partition), 1);
    }
}

/// The read cannot tell whether the key was missing before the cleanup.
#[test]
fn read_racing_with_cleanup_does_not_report_a_missing_key() {
    let (cluster, partition) = with_a_key();
    // The read must consult a table to find that the key is missing.
    delete(&cluster, &[], "key");
    assert_eq!(cluster.purge(0, partition), 1);
    cluster.nodes[0].node().engine().flush().unwrap();
    let read = |cluster: &Cluster| cluster.serve(0, b"key", ReplicaRequest::Read);
    let reply = while_it_lets_go(cluster, partition, read);
    assert!(
        matches!(reply, PeerReply::Failed(Failure::Fenced(_))),
        "{reply:?}"
    );
}

#[test]
fn range_read_1_read_racing_with_cleanup_is_refused() {
    let (cluster, partition) = with_a_key();
    let range = PeerRequest::Range(everything(&cluster.nodes[0]));
    let reply = while_it_lets_go(cluster, partition, |cluster| cluster.answer(0, range));
    assert!(
        matches!(reply, PeerReply::Failed(Failure::Fenced(_))),
        "{reply:?}"
    );
}

/// A version that the source's clock covers and its chunk lacks would be treated as deleted.
#[test]
fn source_1_chunk_racing_with_cleanup_is_void() {
    let (cluster, partition) = with_a_key();
    let way = (cluster.source(partition, 0), Path::Full);
    let (_, pulled) =
        while_it_lets_go(cluster, partition, |cluster| cluster.ask(1, partition, way));
    assert_eq!(pulled, PullResponse::Failed(streaming::Failure::Void));
}

#[test]
fn partition_with_a_corrupt_first_block_is_cleaned_up() {
    let (mut cluster, partition) = with_a_key();
    let (key, _) = cluster.content(0).remove(0);
    move_away(&mut cluster, partition);
    cluster.nodes[0].restart(); // nothing is cached
    cluster.tell_all();
    let (node, disk) = (cluster.nodes[0].node(), &cluster.nodes[0].disk);
    for table in disk.paths().iter().filter(|path| path.ends_with(".sst")) {
        let bytes = disk.read_file(table).unwrap();
        if let Some(at) = bytes.windows(key.len()).position(|there| there == key) {
            disk.flip(table, at, 0);
        }
    }
    let data = node.engine().keyspace("data").unwrap();
    assert!(data.get(&key).is_err());
    assert!(node.streaming().clean_up(partition).unwrap());
    assert!(data.get(&key).unwrap().is_none());
}

#[test]
fn cleanup_survives_a_power_cut() {
    let (mut cluster, partition) = with_a_key();
    move_away(&mut cluster, partition);
    cluster.tell_all();
    assert!(
        cluster.nodes[0]
            .node()
            .streaming()
            .clean_up(partition)
            .unwrap()
    );
    cluster.nodes[0].crash(CrashMode::LoseAll);
    assert_eq!(cluster.content(0), []);
}

#[test]
fn purge_1_statuses_from_before_a_join_allow_no_purge() {
    let (mut cluster, partition) = with_a_key();
    delete(&cluster, &[], "key");
    let stable = cluster.stable(partition);
    assert_eq!(cluster.purge_by(0, partition, &stable), 1);
    cluster.begin_join(partition, &[1, 2, 3]);
    cluster.tell_all();
    assert_eq!(cluster.purge_by(1, partition, &stable), 0);
}

pub(crate) fn with_namespace(name: &str, conflicts: ConflictPolicy) -> Cluster {
    let cluster = Cluster::replicas(3, 1);
    cluster.create(name, conflicts);
    cluster
}

fn delete_in(cluster: &Cluster, name: &str) {
    let request = delete_request(cluster.nodes[0].namespace(name), "key".into(), None);
    run(cluster, &[], request).unwrap();
}

/// Invariant 1: the purge still finds the tombstone, and its deletion would follow the write in the
/// log.
#[test]
fn purge_does_not_remove_a_pending_write() {
    for name in [DEFAULT_NAMESPACE, "all"] {
        let cluster = with_namespace("all", ConflictPolicy::Siblings);
        delete_in(&cluster, name);
        cluster.nodes.iter().for_each(|node| node.pass(1));
        let partition = cluster.partition_of(b"key");
        let stable = cluster.stable(partition);
        assert_eq!(cluster.purge_by(1, partition, &stable), 1);
        let node = cluster.nodes[0].node();
        let request = put_request(node.namespace(name).unwrap(), put("key", "value"));
        let mut call = cluster.call(0, &[], Consistency::default(), request);
        let (_, request) = call.next_request_before_reply().unwrap().message;
        let ReplicaExecution::Pending(ticket, _) = node.replica().serve(node.now(), request) else {
            panic!("nothing is in the way")
        };
        cluster.purge_by(0, partition, &stable);
        node.engine().wait_for(ticket).unwrap();
        assert_eq!(cluster.content(0).len(), 1, "{name}");
    }
}

/// Increments by one, always with the same id. Returns the new value of the counter.
#[track_caller]
fn count(cluster: &Cluster) -> Option<String> {
    let request = increment_request(
        cluster.nodes[0].namespace("counts"),
        "key".into(),
        1,
        Some("id".into()),
    );
    match run(cluster, &[], request).unwrap() {
        Reply::Key(KeyReply::Entry(entry)) => Some(entry.value().escape_ascii().to_string()),
        Reply::Key(KeyReply::Missing { .. }) => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn increment_id_is_kept_for_an_hour() {
    let cluster = with_namespace("counts", ConflictPolicy::PnCounter);
    for (seconds, sum) in [(0, "1"), (3599, "1"), (2, "2")] {
        cluster.nodes.iter().for_each(|node| node.pass(seconds));
        assert_eq!(count(&cluster).unwrap(), sum, "after {seconds} s more");
    }
}

#[test]
fn increment_id_survives_a_start_with_a_clock_ahead() {
    let mut cluster = with_namespace("counts", ConflictPolicy::PnCounter);
    count(&cluster);
    for world in &mut cluster.nodes {
        world.stop();
        world.clock.set_wall(START + 3 * 3_600_000);
        world.start();
        world
            .node()
            .engine()
            .keyspace("system")
            .unwrap()
            .compact()
            .unwrap();
        world.stop();
        world.clock.set_wall(START + 1000);
        reset_clock(&world.config.engine).unwrap();
        world.start();
    }
    cluster.tell_all();
    assert_eq!(count(&cluster).unwrap(), "1");
}

#[test]
fn increment_retried_after_the_purge_of_its_counter_is_answered() {
    let cluster = with_namespace("counts", ConflictPolicy::PnCounter);
    count(&cluster);
    delete_in(&cluster, "counts");
    assert_eq!(count(&cluster), None);
    cluster.nodes.iter().for_each(|node| node.pass(1));
    for at in 0..3 {
        cluster.purge(at, cluster.partition_of(b"key"));
        assert_eq!(cluster.content(at), []);
    }
    assert_eq!(count(&cluster), None);
}

#[test]
fn increment_removed_with_its_partition_is_not_reported_as_applied() {
    let mut cluster = with_namespace("counts", ConflictPolicy::PnCounter);
    count(&cluster);
    // Nothing is streamed, as if the increment's origin had been the only replica to hold it.
    let partition = cluster.partition_of(b"key");
    for wanted in [[1, 2, 3], [0, 2, 3], [0, 1, 3], [0, 1, 2]] {
        cluster.begin_join(partition, &wanted);
        cluster.end_join(partition, cluster.word(partition));
    }
    cluster.tell_all();
    assert_eq!(count(&cluster).as_deref(), Some("1"));
}
