//! Streams and restores that write straight to tables.

use std::ops::Bound::Unbounded;

use ringwood_env::faulty::CrashMode;
use ringwood_lsm::ReadOptions;
use ringwood_node::anti_entropy::{PushRequest, Pusher};
use ringwood_node::{DEFAULT_NAMESPACE, KeyIndexMode, Payload, PullResponse};
use ringwood_protocol::causality::Path;
use ringwood_protocol::streaming::{Failure, Page};
use ringwood_types::{Incarnation, PartitionId};

use crate::builders::{put_payload, version_at};
use crate::replicated::{Cluster, store};
use crate::world::{START, put};

const PARTITION: PartitionId = PartitionId::new(0);

fn keys(cluster: &Cluster) -> Vec<String> {
    let all = (100..).map(|n| format!("key {n}"));
    all.filter(|key| cluster.partition_of(key.as_bytes()) == PARTITION)
        .take(20)
        .collect()
}

fn value(text: &'static str) -> Payload {
    put_payload(text.into(), None)
}

/// Fills the first node, and lets the second one join.
fn joining(mut cluster: Cluster) -> Cluster {
    cluster.begin_join(PARTITION, &[0, 1]);
    cluster.tell_all();
    for key in keys(&cluster) {
        cluster.mint(0, key.as_bytes(), value("streamed"));
    }
    cluster
}

fn next_page(cluster: &Cluster) -> Page {
    let (pull, response) = cluster.ask(1, PARTITION, (cluster.source(PARTITION, 0), Path::Full));
    cluster
        .take(
            1,
            &(pull, cluster.nodes[0].node().streaming().compress(response)),
        )
        .unwrap()
}

fn finish_stream(cluster: &Cluster) {
    assert!((0..20).any(|_| next_page(cluster).ended.is_some()));
    assert_eq!(cluster.content(1), cluster.content(0));
}

fn has_ingested(cluster: &Cluster) -> bool {
    cluster.nodes[1].node().engine().statistics().ingested_bytes > 0
}

#[test]
fn table_load_1_the_later_of_a_staged_row_and_a_concurrent_write_wins() {
    let cluster = joining(Cluster::new(2));
    let keys = keys(&cluster);
    let (first, second) = (keys[0].as_bytes(), keys[1].as_bytes());
    let delayed = cluster.mint(0, first, value("delayed"));
    cluster.mint(0, first, Payload::Delete);
    next_page(&cluster);
    assert!(cluster.content(1).is_empty());
    cluster.serve(1, first, store(&value("delayed"), delayed));
    cluster.serve(
        1,
        second,
        store(&Payload::Delete, cluster.mint(0, second, Payload::Delete)),
    );
    finish_stream(&cluster);
    assert!(has_ingested(&cluster));
}

#[test]
fn table_load_1_stream_repeats_the_staged_pages_after_a_crash() {
    let mut cluster = joining(Cluster::new(2));
    next_page(&cluster);
    cluster.nodes[1].node().engine().sync().unwrap();
    cluster.nodes[1].crash(CrashMode::LoseAll);
    cluster.tell_all();
    finish_stream(&cluster);
}

#[test]
fn key_index_2_index_lists_the_rows_of_a_load_that_began_before_or_after_it() {
    for has_load_begun in [false, true] {
        let mut cluster = joining(Cluster::new(2));
        cluster.nodes[1].config.key_index = KeyIndexMode::Always;
        cluster.crash(1, CrashMode::LoseAll);
        cluster.tell_all();
        if has_load_begun {
            next_page(&cluster);
        }
        assert_eq!(
            cluster.nodes[1].build_key_indexes(),
            u64::from(!has_load_begun)
        );
        finish_stream(&cluster);
        assert!(has_ingested(&cluster));
        assert_eq!(cluster.nodes[1].build_key_indexes(), 1);
        let index = cluster.nodes[1]
            .node()
            .engine()
            .keyspace("key-index")
            .unwrap();
        let rows = index
            .range((Unbounded, Unbounded), &ReadOptions::default())
            .unwrap();
        // The first entry is the state of the index.
        let listed = rows
            .entries()
            .skip(1)
            .map(|row| String::from_utf8(row.unwrap().0[8..].to_vec()).unwrap());
        assert_eq!(Vec::from_iter(listed), keys(&cluster));
    }
}

#[test]
fn stream_that_is_too_slow_for_a_load_still_ends() {
    let cluster = joining(Cluster::new(2));
    assert!((0..20).any(|_| {
        cluster.nodes.iter().for_each(|world| world.pass(60));
        cluster.nodes[1].node().maintenance().drop_idle_loads();
        next_page(&cluster).ended.is_some()
    }));
    assert_eq!(cluster.content(1), cluster.content(0));
    assert!(!has_ingested(&cluster));
}

pub(crate) fn push(cluster: &Cluster, at: usize, request: Option<PushRequest>) -> bool {
    let node = cluster.nodes[at].node();
    node.streaming()
        .push(node.now(), &request.unwrap())
        .is_accepted()
}

/// Stages two pages on the origin, and the selected pages on the other replica.
pub(crate) fn staged(cluster: &Cluster, delivered: [bool; 2]) -> Pusher {
    let origin = cluster.nodes[0].node();
    let mut pusher = Pusher::new(
        origin,
        &origin.namespace(DEFAULT_NAMESPACE).unwrap(),
        PARTITION,
    )
    .unwrap();
    let reserved = origin.streaming().push(origin.now(), &pusher.reserve());
    assert!(push(cluster, 1, pusher.open(reserved)));
    for (page, is_delivered) in keys(cluster).chunks(10).zip(delivered) {
        let rows = pusher.rows(&Vec::from_iter(page.iter().map(|key| put(key, "restored"))));
        assert!(push(cluster, 0, rows.clone()));
        if is_delivered {
            push(cluster, 1, rows);
        }
    }
    pusher
}

#[test]
fn table_load_3_origin_is_no_source_until_its_commit_and_then_has_nothing_to_repair() {
    let cluster = Cluster::replicas(2, 0);
    let pusher = staged(&cluster, [true; 2]);
    let (_, response) = cluster.ask(1, PARTITION, (cluster.source(PARTITION, 0), Path::Fast));
    assert_eq!(response, PullResponse::Failed(Failure::Behind));
    assert!(push(&cluster, 0, pusher.commit()) && push(&cluster, 1, pusher.commit()));
    assert_eq!(
        (cluster.content(1).len(), cluster.repair(1, PARTITION)),
        (20, 0)
    );
    assert_eq!(cluster.content(1), cluster.content(0));
}

#[test]
fn push_with_a_missing_page_changes_nothing_and_repair_delivers_the_rows() {
    for delivered in [[true, false], [false, true]] {
        let cluster = Cluster::replicas(2, 0);
        let pusher = staged(&cluster, delivered);
        assert!(push(&cluster, 0, pusher.commit()) && !push(&cluster, 1, pusher.commit()));
        assert_eq!(
            (cluster.content(1).len(), cluster.repair(1, PARTITION)),
            (0, 20)
        );
    }
}

#[test]
fn replicas_converge_after_an_older_write_hides_a_pushed_row() {
    for hiding in [0, 1] {
        let cluster = Cluster::replicas(2, 0);
        let key = keys(&cluster).remove(0);
        let older = version_at(START - 1, Incarnation::new(99), 1);
        let pusher = staged(&cluster, [true; 2]);
        cluster.serve(hiding, key.as_bytes(), store(&value("older"), older));
        assert!(!(push(&cluster, 0, pusher.commit()) && push(&cluster, 1, pusher.commit())));
        for at in [1, 0] {
            cluster.repair(at, PARTITION);
        }
        assert_eq!(cluster.content(1), cluster.content(0));
    }
}

#[test]
fn late_commit_does_not_bring_back_a_deleted_key() {
    let cluster = Cluster::replicas(2, 0);
    let pusher = staged(&cluster, [true; 2]);
    assert!(push(&cluster, 0, pusher.commit()));
    cluster.mint(0, keys(&cluster)[0].as_bytes(), Payload::Delete);
    cluster.repair(1, PARTITION);
    assert_eq!(cluster.purge(1, PARTITION), 1);
    assert!(!push(&cluster, 1, pusher.commit()));
    assert_eq!(cluster.content(1).len(), 19);
}

#[test]
fn version_that_arrives_before_the_first_chunk_is_removed_if_the_source_has_purged_it() {
    let mut cluster = Cluster::replicas(2, 1);
    let key = keys(&cluster).remove(0);
    let late = cluster.mint(0, key.as_bytes(), value("late"));
    cluster.mint(0, key.as_bytes(), Payload::Delete);
    cluster.repair(1, PARTITION);
    assert_eq!(cluster.purge(0, PARTITION), 1);
    cluster.begin_join(PARTITION, &[0, 1, 2]);
    cluster.tell_all();
    let page = cluster.ask(2, PARTITION, (cluster.source(PARTITION, 0), Path::Full));
    cluster.serve(2, key.as_bytes(), store(&value("late"), late));
    assert_eq!(cluster.content(2).len(), 1);
    cluster.take(2, &page).unwrap();
    assert!(cluster.content(2).is_empty());
}

#[test]
fn page_larger_than_a_log_segment_is_applied_through_the_log() {
    let mut cluster = Cluster::new(2);
    let joining = &mut cluster.nodes[1];
    joining.config.engine.log_segment_len = 128 << 10;
    joining.config.value_len_max = 16 << 10;
    joining.restart();
    cluster.begin_join(PARTITION, &[0, 1]);
    cluster.tell_all();
    for key in keys(&cluster) {
        cluster.mint(
            0,
            key.as_bytes(),
            put_payload(vec![7; 16 << 10].into(), None),
        );
    }
    let source = cluster.source(PARTITION, 0).incarnation;
    let streaming = cluster.nodes[1].node().streaming();
    // A page that is far smaller than the requested size does not start a table load.
    let pull = streaming.next_pull(PARTITION, source, Path::Full, 64 << 20);
    let pull = pull.unwrap();
    let response = cluster.nodes[0].node().streaming().pull(&pull);
    let page = cluster.take(1, &(pull, response)).unwrap();
    if page.ended.is_none() {
        finish_stream(&cluster);
    }
    assert_eq!(cluster.content(1), cluster.content(0));
    assert!(!has_ingested(&cluster));
}
