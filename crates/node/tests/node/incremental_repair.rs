//! Repairs that read only the changes since a checkpoint, and the events that force a full scan.

use ringwood_env::faulty::CrashMode;
use ringwood_node::{Payload, PeerReply, PullResponse, ReplicaRequest};
use ringwood_protocol::causality::Path;
use ringwood_types::PartitionId;

use crate::builders::{put_payload, store_request};
use crate::replicated::Cluster;

const PARTITION: PartitionId = PartitionId::new(0);
const VALUE_LEN: usize = 500;
const KEYS: usize = 40;

fn key(cluster: &Cluster, index: usize) -> Vec<u8> {
    let all = (100..).map(|n| format!("key {n}").into_bytes());
    let mut own = all.filter(|key| cluster.partition_of(key) == PARTITION);
    own.nth(index).unwrap()
}

fn write(cluster: &Cluster, at: usize, index: usize) {
    let payload = put_payload(vec![b'v'; VALUE_LEN].into(), None);
    cluster.mint(at, &key(cluster, index), payload);
}

fn take_checkpoints(cluster: &Cluster, at: usize) {
    let node = cluster.nodes[at].node();
    node.maintenance().take_checkpoints();
    node.engine().sync().unwrap();
}

/// Returns two equal replicas, of which the first has its keys in a table, and a checkpoint.
fn equal_replicas() -> Cluster {
    let cluster = Cluster::replicas(2, 0);
    (0..KEYS).for_each(|index| write(&cluster, 0, index));
    cluster.repair(1, PARTITION);
    cluster.nodes[0].node().engine().flush().unwrap();
    take_checkpoints(&cluster, 0);
    cluster
}

/// Repairs the second replica from the first. Returns the number of values that the source has read,
/// and whether it counted a full scan.
fn repair(cluster: &Cluster) -> (usize, bool) {
    let full_scans = || cluster.nodes[0].node().statistics().repair_scans_full;
    let before = full_scans();
    let mut read = 0;
    loop {
        let page = cluster.ask(1, PARTITION, (cluster.source(PARTITION, 0), Path::Fast));
        let PullResponse::Chunk(chunk) = &page.1 else {
            panic!("{page:?}");
        };
        read += usize::try_from(chunk.read).unwrap() / VALUE_LEN;
        if cluster.take(1, &page).unwrap().ended.is_some() {
            assert_eq!(cluster.content(1), cluster.content(0));
            return (read, full_scans() > before);
        }
    }
}

#[test]
fn repair_reads_the_changes_since_the_latest_checkpoint_that_the_peer_covers() {
    let cluster = equal_replicas();
    for index in [3, 30, KEYS] {
        write(&cluster, 0, index);
        take_checkpoints(&cluster, 0);
    }
    cluster.mint(0, &key(&cluster, 7), Payload::Delete);
    assert_eq!(repair(&cluster), (3, false));
    write(&cluster, 0, 5);
    assert_eq!(repair(&cluster), (1, false));
    let statistics = cluster.nodes[0].node().statistics();
    assert!(statistics.repair_scans_incremental > 0);
}

#[test]
fn peer_that_covers_no_checkpoint_gets_a_full_scan() {
    let cluster = Cluster::replicas(2, 0);
    (0..KEYS).for_each(|index| write(&cluster, 0, index));
    take_checkpoints(&cluster, 0);
    assert_eq!(repair(&cluster), (KEYS, true));
}

#[test]
fn checkpoints_survive_a_power_cut() {
    let mut cluster = equal_replicas();
    write(&cluster, 0, 3);
    cluster.crash(0, CrashMode::LoseAll);
    // This checkpoint has the dots that the start has skipped, so the peer does not cover it.
    take_checkpoints(&cluster, 0);
    assert_eq!(repair(&cluster), (1, false));
}

#[test]
fn purged_keys_are_passed_over() {
    let cluster = equal_replicas();
    cluster.mint(0, &key(&cluster, 7), Payload::Delete);
    repair(&cluster);
    for at in [0, 1] {
        assert_eq!(cluster.purge(at, PARTITION), 1);
    }
    write(&cluster, 0, 9);
    assert_eq!(repair(&cluster), (1, false));
}

#[test]
fn clock_checkpoint_1_checkpoint_covers_the_versions_of_an_unfinished_repair() {
    let cluster = Cluster::replicas(3, 0);
    write(&cluster, 0, 0);
    cluster.repair(1, PARTITION);
    take_checkpoints(&cluster, 0);
    (1..4).for_each(|index| write(&cluster, 2, index));
    let page = cluster.ask(0, PARTITION, (cluster.source(PARTITION, 2), Path::Fast));
    assert_eq!(cluster.take(0, &page).unwrap().ended, None);
    take_checkpoints(&cluster, 0);
    assert_eq!(repair(&cluster), (1, false));
}

#[test]
fn version_that_arrives_late_is_a_change_despite_its_old_dot() {
    let cluster = Cluster::replicas(3, 0);
    let late = key(&cluster, 0);
    write(&cluster, 2, 0);
    write(&cluster, 0, 1);
    take_checkpoints(&cluster, 0);
    assert_eq!(repair(&cluster), (1, true));
    let PeerReply::Found(Some(found)) = cluster.serve(2, &late, ReplicaRequest::Read) else {
        panic!("the key was written");
    };
    cluster.serve(0, &late, store_request(found.record));
    take_checkpoints(&cluster, 0);
    assert_eq!(repair(&cluster), (1, false));
}

#[test]
fn clock_checkpoint_2_restored_disk_uses_none_of_its_checkpoints() {
    let mut cluster = equal_replicas();
    let image = cluster.nodes[0].disk.image(1);
    cluster.restore(0, image);
    let _page = cluster.ask(1, PARTITION, (cluster.source(PARTITION, 0), Path::Fast));
    let statistics = cluster.nodes[0].node().statistics();
    assert_eq!(statistics.repair_scans_incremental, 0);
    assert_eq!(statistics.repair_scans_full, 1);
}

#[test]
fn clock_checkpoint_3_loaded_rows_are_changes() {
    let cluster = Cluster::replicas(2, 0);
    write(&cluster, 0, KEYS);
    cluster.repair(1, PARTITION);
    take_checkpoints(&cluster, 0);
    let pusher = crate::table_loads::staged(&cluster, [false; 2]);
    assert!(crate::table_loads::push(&cluster, 0, pusher.commit()));
    take_checkpoints(&cluster, 0);
    repair(&cluster);
    assert_eq!(cluster.content(1).len(), 21);
    // The load alone has made a new checkpoint due.
    write(&cluster, 0, KEYS + 1);
    let page = cluster.ask(1, PARTITION, (cluster.source(PARTITION, 0), Path::Fast));
    let is_small = |read| read < 2 * VALUE_LEN as u64;
    assert!(matches!(page.1, PullResponse::Chunk(chunk) if is_small(chunk.read)));
}

#[test]
fn clock_checkpoint_3_position_of_another_store_causes_a_full_scan() {
    let mut cluster = equal_replicas();
    write(&cluster, 0, 3);
    let engine = cluster.nodes[0].node().engine();
    engine.checkpoint("copy".as_ref()).unwrap();
    cluster.nodes[0].config.engine.path = "copy".into();
    cluster.crash(0, CrashMode::LoseAll);
    let (read, is_full) = repair(&cluster);
    assert!(is_full && read >= KEYS, "{read}");
}

#[test]
#[ignore = "slow"]
fn page_ends_among_the_unchanged_records_of_a_compacted_table() {
    let cluster = Cluster::replicas(2, 0);
    let (from, to) = (cluster.nodes[0].node(), cluster.nodes[1].node());
    let source = cluster.source(PARTITION, 0).incarnation;
    let next_page = || {
        let pull = (to.streaming()).next_pull(PARTITION, source, Path::Fast, 1 << 20);
        let pull = pull.unwrap();
        let response = from.streaming().pull(&pull);
        cluster.take(1, &(pull, response)).unwrap()
    };
    // Long keys fill the tables with 20 MB, and never go to a value log.
    let keys = (0..).map(|n| format!("{n:01000}").into_bytes());
    let keys = keys.filter(|key| cluster.partition_of(key) == PARTITION);
    let keys = Vec::from_iter(keys.take(20_000));
    for key in &keys {
        cluster.mint(0, key, put_payload("old".into(), None));
    }
    while next_page().ended.is_none() {}
    take_checkpoints(&cluster, 0);
    for key in keys.iter().step_by(1000) {
        cluster.mint(0, key, put_payload("new".into(), None));
    }
    from.engine().keyspace("data").unwrap().compact().unwrap();
    let (first, second) = (next_page(), next_page());
    assert!(first.ended.is_none() && second.ended.is_some());
    assert_eq!(first.keys + second.keys, 20);
    assert!(cluster.content(1) == cluster.content(0));
}
