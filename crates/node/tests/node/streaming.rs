//! Streaming of partitions between replicas.

use ringwood_env::faulty::{self as disk, Class, CrashMode, Fault, FaultPlan};
use ringwood_node::{
    DEFAULT_NAMESPACE, NodeError, Payload, PeerReply, Policy, PullResponse, ReplicaExecution,
    ReplicaRequest,
};
use ringwood_protocol::causality::Path;
use ringwood_protocol::quorum::{self, write::Answer};
use ringwood_protocol::streaming::{Failure, Task};
use ringwood_types::{Incarnation, Record, Routing};

use crate::builders::{put_payload, store_request, version_at};
use crate::hints::set;
use crate::replicated::{Cluster, content, mint, store};
use crate::world::{START, put};

fn value(value: &'static str) -> Payload {
    put_payload(value.into(), None)
}

#[test]
fn joining_replica_receives_everything_while_clients_write() {
    let mut cluster = Cluster::new(2);
    let first = &cluster.nodes[0];
    for n in 0..100 {
        first.set(DEFAULT_NAMESPACE, format!("key {n}"), "old");
    }
    first.delete(DEFAULT_NAMESPACE, "key 7");
    let partitions = cluster.partitions();
    for &partition in &partitions {
        cluster.begin_join(partition, &[0, 1]);
    }
    cluster.tell_all();
    let refused = cluster.nodes[0].put(DEFAULT_NAMESPACE, put("key 1", "v"));
    assert!(matches!(refused, Err(NodeError::HasReplicas)));
    for &partition in &partitions {
        let mut written = 0;
        let task = Task::of(&cluster.topology, partition, cluster.id(1)).unwrap();
        let (done, keys) = cluster.transfer(1, partition, task, |cluster, _| {
            let key = format!("key {written}");
            cluster.mint(0, key.as_bytes(), value("new"));
            written += 1;
        });
        assert!(keys > 30 && written > 5, "many pages");
        // Only the keys that were written in the meantime are sent.
        let missing = cluster.repair(1, partition);
        assert!(missing <= written, "{missing} of {written}");
        assert_eq!(cluster.repair(1, partition), 0);
        cluster.end_join(partition, done);
    }
    for partition in partitions {
        cluster.repair(1, partition);
    }
    assert!(cluster.content(0) == cluster.content(1));
}

/// serve-2: streamed versions are synced only at the end of a session, and a write must not rely on
/// that.
#[test]
fn write_already_fetched_by_repair_is_synced_before_it_is_acknowledged() {
    let cluster = Cluster::replicas(2, 0);
    let partition = cluster.partitions()[0];
    let ring = cluster.topology.ring();
    let keys = (10..99).map(|n| format!("key {n}"));
    let keys: Vec<_> = keys
        .filter(|key| ring.partition(key.as_bytes(), Routing::WholeKey) == partition)
        .collect();
    for key in &keys {
        cluster.mint(0, key.as_bytes(), value("early"));
    }
    let way = (cluster.source(partition, 0), Path::Fast);
    let next_page = || cluster.take(1, &cluster.ask(1, partition, way)).unwrap();
    next_page();
    let key = keys[keys.len() / 2].as_bytes();
    cluster.mint(0, key, value("late"));
    let read = |at| match cluster.serve(at, key, ReplicaRequest::Read) {
        PeerReply::Found(found) => found,
        other => panic!("{other:?}"),
    };
    while read(1) != read(0) {
        assert_eq!(next_page().ended, None, "there are more pages");
    }
    let store = store_request(read(0).unwrap().record);
    let answer = cluster.serve(1, key, store);
    assert_eq!(answer, PeerReply::Stored(Answer::Held));
    for seed in 0..8 {
        let after = cluster.nodes[1].after_power_cut(seed);
        let is_late = |(_, value): &(Vec<u8>, Vec<u8>)| value.ends_with(b"late");
        assert!(content(&after).iter().any(is_late), "seed {seed}");
    }
}

/// Invariant 1: the write was acknowledged to a coordinator that already knows the next
/// incarnation.
#[test]
fn write_for_a_later_epoch_is_not_cleaned_up() {
    let mut cluster = Cluster::new(2);
    let partition = cluster.partitions()[0];
    let ring = cluster.topology.ring();
    let mut keys = (0..).map(|n| format!("key {n}"));
    let is_there = |key: &String| ring.partition(key.as_bytes(), Routing::WholeKey) == partition;
    let key = keys.find(is_there).unwrap();
    cluster.mint(0, key.as_bytes(), value("value"));
    let PeerReply::Found(Some(found)) = cluster.serve(0, key.as_bytes(), ReplicaRequest::Read)
    else {
        panic!("it was written")
    };
    assert!(
        cluster.nodes[1]
            .node()
            .streaming()
            .clean_up(partition)
            .unwrap()
    );
    cluster.begin_join(partition, &[0, 1]);
    let store = store_request(found.record);
    let answer = cluster.serve_in(cluster.topology.epoch(), 1, key.as_bytes(), store);
    assert_eq!(answer, PeerReply::Stored(Answer::Held));
    assert!(
        !cluster.nodes[1]
            .node()
            .streaming()
            .clean_up(partition)
            .unwrap()
    );
    assert_eq!(cluster.content(1), cluster.content(0));
}

/// seen-2: a sole-replica write that is on its way to the log is not tracked as pending.
#[test]
fn sole_replica_write_is_not_overtaken_by_replicated_versions() {
    let mut cluster = Cluster::new(2);
    let first = &cluster.nodes[0];
    let written = first.step(ringwood_node::Request::Put {
        namespace: first.namespace(DEFAULT_NAMESPACE),
        put: put("key", "mine"),
        durability: None,
    });
    for partition in cluster.partitions() {
        cluster.begin_join(partition, &[0, 1]);
    }
    cluster.tell_all();
    let version = version_at(START - 1000, Incarnation::new(77), 1);
    let older = store_request(Record::tombstone(version).to_vec().into());
    let answer = cluster.serve(0, b"key", older);
    assert!(
        matches!(answer, PeerReply::Stored(Answer::Older(_))),
        "{answer:?}"
    );
    drop(written);
    let found = cluster.serve(0, b"key", ReplicaRequest::Read);
    let PeerReply::Found(Some(found)) = found else {
        panic!("{found:?}")
    };
    assert!(found.record.ends_with(b"mine"));
}

/// source-1: a seen-clock can cover writes that the engine does not show yet.
#[test]
fn chunk_contains_the_pending_writes_that_its_clock_covers() {
    let cluster = Cluster::replicas(2, 0);
    for (n, key) in ["a", "b", "c", "d"].into_iter().enumerate() {
        let minting = cluster.begin(0, key.as_bytes(), mint(value("v")));
        assert!(
            matches!(minting, ReplicaExecution::Pending(..)),
            "{minting:?}"
        );
        for partition in cluster.partitions() {
            cluster.repair(1, partition);
        }
        assert_eq!(cluster.content(1).len(), n + 1);
    }
}

/// run-2: after a restart, the session resumes after the last chunk that is on disk.
#[test]
#[ignore = "slow"]
fn session_resumes_after_its_last_chunk_when_either_side_restarts() {
    for crashed in [0, 1] {
        let mut cluster = Cluster::new(2);
        for n in 0..200 {
            cluster.nodes[0].set(DEFAULT_NAMESPACE, format!("key {n:03}"), "value");
        }
        let partition = cluster.partitions()[0];
        cluster.begin_join(partition, &[0, 1]);
        cluster.tell_all();
        let source = (cluster.source(partition, 0), Path::Full);
        for _ in 0..5 {
            // The fifth chunk finds the table load old enough to commit it.
            cluster.nodes.iter().for_each(|node| node.pass(3));
            let answer = cluster.ask(1, partition, source);
            cluster.take(1, &answer).unwrap();
        }
        let (before, _) = cluster.ask(1, partition, source);
        cluster.nodes[1].node().engine().sync().unwrap();
        cluster.crash(crashed, CrashMode::LoseAll);
        let (pull, _) = cluster.ask(1, partition, source);
        assert!(pull.after.is_some() && pull.after == before.after);
        let (done, keys) = cluster.stream(1, partition);
        assert!(keys < 90, "{keys} of about 100 came again");
        cluster.end_join(partition, done);
        let held = |at: usize| {
            let mut content = cluster.content(at);
            content.retain(|(key, _)| key[4..6] == partition.get().to_be_bytes());
            content
        };
        assert!(held(0) == held(1) && held(0).len() > 80);
    }
}

/// destination-1: a stale disk holds keys whose tombstones all other replicas have purged, and
/// lacks versions that it assigned itself.
#[test]
fn replica_with_a_stale_disk_is_rebuilt() {
    let mut cluster = Cluster::replicas(3, 0);
    let write = |cluster: &Cluster, minter: usize, n: usize, payload: Payload| {
        let key = format!("key {n}");
        let version = cluster.mint(minter, key.as_bytes(), payload.clone());
        for at in (0..3).filter(|at| *at != minter) {
            cluster.serve(at, key.as_bytes(), store(&payload, version));
        }
    };
    (0..40).for_each(|n| write(&cluster, n % 3, n, value("old")));
    let image = cluster.nodes[2].disk.image(1);
    (20..60).for_each(|n| write(&cluster, n % 3, n, value("new")));
    (10..30).for_each(|n| write(&cluster, n % 3, n, Payload::Delete));
    for partition in cluster.partitions() {
        let purged = (0..2).map(|at| cluster.purge(at, partition)).sum::<u64>();
        assert!(purged > 10, "{purged}");
    }
    cluster.restore(2, image);
    assert!(cluster.content(0) != cluster.content(2));
    let mut came = 0;
    for partition in cluster.partitions() {
        let (done, keys) = cluster.stream(2, partition);
        came += keys;
        assert_eq!(done.len(), 2);
        assert_eq!(
            cluster.repair(0, partition) + cluster.repair(1, partition),
            0
        );
    }
    assert!(
        (30..40).contains(&came),
        "{came}: what is new comes once, of the rest little"
    );
    assert_eq!(cluster.content(0).len(), 40);
    assert!(cluster.content(0) == cluster.content(2));
}

/// compare-1: a chunk can carry versions that are older than writes which are not visible yet.
#[test]
fn chunk_does_not_overtake_pending_writes() {
    let cluster = Cluster::replicas(2, 0);
    let keys: Vec<_> = (0..40).map(|n| format!("key {n:02}")).collect();
    for key in &keys {
        cluster.mint(0, key.as_bytes(), value("older"));
    }
    cluster.nodes[1].pass(1);
    for partition in cluster.partitions() {
        let task = Task::repair(&cluster.topology, partition, cluster.id(1), &[]).unwrap();
        cluster.transfer(1, partition, task, |cluster, pulled| {
            let PullResponse::Chunk(page) = pulled else {
                panic!("{pulled:?}")
            };
            for item in &page.items {
                let minting = cluster.begin(1, &item.place.key, mint(value("newer")));
                assert!(
                    matches!(minting, ReplicaExecution::Pending(..)),
                    "{minting:?}"
                );
            }
        });
    }
    let found = cluster.content(1);
    let newer = found
        .iter()
        .filter(|(_, record)| record.ends_with(b"newer"));
    assert_eq!((found.len(), newer.count()), (40, 40));
}

/// A write that all replicas have deleted and purged reaches a joining replica late, after it has
/// pulled the chunk with that key.
#[test]
fn delayed_write_does_not_resurrect_a_key_on_a_joining_replica() {
    let mut cluster = Cluster::replicas(2, 1);
    let write = |cluster: &Cluster, key: &str, payload: Payload| {
        let version = cluster.mint(0, key.as_bytes(), payload.clone());
        cluster.serve(1, key.as_bytes(), store(&payload, version));
        version
    };
    let deleted: Vec<_> = (0..20).map(|n| format!("key {n:02}")).collect();
    let versions: Vec<_> = deleted
        .iter()
        .map(|key| write(&cluster, key, value("v")))
        .collect();
    for key in &deleted {
        write(&cluster, key, Payload::Delete);
    }
    for n in 20..80 {
        write(&cluster, &format!("key {n}"), value("v"));
    }
    for partition in cluster.partitions() {
        cluster.purge(0, partition);
        cluster.purge(1, partition);
        cluster.begin_join(partition, &[0, 1, 2]);
        cluster.tell_all();
        let task = Task::of(&cluster.topology, partition, cluster.id(2)).unwrap();
        let mut pages = 0;
        let (done, _) = cluster.transfer(2, partition, task, |cluster, _| {
            pages += 1;
            for (key, version) in deleted.iter().zip(&versions).filter(|_| pages == 3) {
                cluster.serve(2, key.as_bytes(), store(&value("v"), *version));
            }
        });
        assert!(pages > 3);
        cluster.end_join(partition, done);
    }
    assert_eq!(cluster.content(0).len(), 60);
    assert!(cluster.content(0) == cluster.content(2));
}

#[test]
fn write_that_loses_on_arrival_is_counted_once() {
    let cluster = Cluster::replicas(2, 0);
    let [earlier, later] = [(); 2].map(|()| cluster.mint(0, b"key", value("v")));
    for version in [later, earlier, earlier, later] {
        cluster.serve(1, b"key", store(&value("v"), version));
    }
    assert_eq!(cluster.nodes[1].node().statistics().writes_discarded, 1);
}

#[test]
#[ignore = "slow"]
fn chunk_estimates_the_remaining_bytes() {
    let cluster = Cluster::replicas(2, 0);
    for n in 0..4000 {
        let payload = put_payload(format!("{n:500}").into(), None);
        cluster.mint(0, format!("key {n}").as_bytes(), payload);
    }
    let (from, to) = (cluster.nodes[0].node(), cluster.nodes[1].node());
    from.engine().flush().unwrap();
    let partition = cluster.partitions()[0];
    let source = cluster.source(partition, 0).incarnation;
    let [first, rest] = [300_000, u32::MAX].map(|len| {
        let pull = to
            .streaming()
            .next_pull(partition, source, Path::Full, len)
            .unwrap();
        to.streaming()
            .apply(to.now(), &pull, &from.streaming().pull(&pull))
            .unwrap()
    });
    assert!(
        first.left.unwrap().abs_diff(rest.len) < rest.len / 4,
        "{first:?}, {rest:?}"
    );
    assert_eq!(rest.left, Some(0));
}

/// Otherwise the seen-clock would cover the skipped keys, and no repair would fetch them.
#[test]
fn chunk_waits_for_an_unknown_namespace() {
    let mut cluster = Cluster::new(2);
    cluster.nodes[0].create("new", Policy::default());
    cluster.nodes[0].set("new", "key", "value");
    let partition = cluster.partition_of(b"key");
    cluster.begin_join(partition, &[0, 1]);
    cluster.tell_all();
    let page = cluster.ask(1, partition, (cluster.source(partition, 0), Path::Full));
    assert_eq!(cluster.take(1, &page), Err(Failure::Behind));
    cluster.nodes[1].create("new", Policy::default());
    cluster.take(1, &page).unwrap();
    assert_eq!(cluster.content(1), cluster.content(0));
}

#[test]
fn reversioned_write_is_counted() {
    let cluster = Cluster::replicas(2, 0);
    let again = || cluster.nodes[0].node().statistics().writes_minted_again;
    set(&cluster, &[], "key", "first");
    assert_eq!(again(), 0);
    cluster.nodes[1].clock.set_wall(START + 100);
    cluster.mint(1, b"key", value("second"));
    set(&cluster, &[], "key", "third");
    assert_eq!(again(), 1);
}

/// Invariant 18: the write may exist after a restart, whereas a refusal promises that it never
/// will.
#[test]
fn write_during_a_disk_failure_is_not_reported_as_refused() {
    let cluster = Cluster::replicas(2, 0);
    cluster.mint(0, b"key", value("first"));
    let broken = disk::Failure::for_good(Class::Writes, 1, Fault::Io);
    cluster.nodes[0].disk.set_plan(FaultPlan::fail(broken));
    let reply = cluster.serve(0, b"key", mint(value("second")));
    assert_eq!(reply, PeerReply::Failed(quorum::Failure::DiskFailed));
}
