//! Moves, stale rows and damage change only the affected rows of an index.

use std::path::Path;

use bytes::Bytes;
use ringwood_env::faulty::CrashMode;
use ringwood_env::{Random, SeededRandom};
use ringwood_lsm::Durability;
use ringwood_node::{DEFAULT_NAMESPACE as NS, Healer, KeyIndexMode, KeyIndexer, Policy};

use super::{fill, listed, scan, state};
use crate::hints::set;
use crate::replicated::Cluster;
use crate::world::{FIRST_BLOCK, World, bytes, flush_table};

fn without_threads() -> World {
    World::with(|config| {
        config.key_index = KeyIndexMode::Always;
        config.engine.threads = 0;
    })
}

/// Damages the first block of the newest table of a keyspace, and lets the healer remove it.
fn heal_first_block(world: &World, keyspace: &str) {
    let (table, _) = flush_table(world, keyspace);
    assert!(world.disk.flip(&table, FIRST_BLOCK, 0));
    let engine = world.node().engine();
    engine.suspect_file(Path::new(&table));
    assert_eq!(engine.examine_damage()[0].keyspace, keyspace);
    Healer::new(world.node()).step();
    assert!(engine.known_damage().is_empty());
}

/// Returns a cluster whose first node has a ready index of 40 keys.
fn indexed_cluster() -> (Cluster, Vec<Bytes>) {
    let mut cluster = Cluster::replicas(3, 1);
    cluster.nodes[0].config.key_index = KeyIndexMode::Always;
    cluster.crash(0, CrashMode::LoseAll);
    cluster.tell_all();
    let keys = Vec::from_iter((10..50).map(|number| format!("{number}")));
    keys.iter().for_each(|key| set(&cluster, &[], key, "value"));
    assert_eq!(cluster.nodes[0].build_key_indexes(), 1);
    (cluster, keys.iter().map(bytes).collect())
}

#[test]
fn index_stays_ready_and_loses_only_the_rows_of_partitions_that_leave() {
    let (mut cluster, mut keys) = indexed_cluster();
    let before = state(&cluster.nodes[0]);
    for partition in cluster.partitions() {
        cluster.begin_join(partition, &[1, 2, 3]);
        cluster.end_join(partition, cluster.word(partition));
        let world = &cluster.nodes[0];
        let mut indexer = KeyIndexer::new(world.node());
        (indexer.step_keys, indexer.run_steps) = (3, 2);
        indexer.review();
        while indexer.build() {
            assert_eq!(world.node().statistics().key_indexes_ready, 1);
        }
        assert!(!indexer.review());
        keys.retain(|key| cluster.partition_of(key) != partition);
        assert_eq!(
            (listed(world), state(world)),
            (keys.clone(), before.clone())
        );
    }
}

#[test]
fn key_index_4_sweep_keeps_the_row_of_a_key_that_returns_before_its_commit() {
    let (mut cluster, keys) = indexed_cluster();
    let partition = cluster.partition_of(&keys[0]);
    cluster.begin_join(partition, &[1, 2, 3]);
    let (sources, _) = {
        cluster.tell_all();
        cluster.stream(3, partition)
    };
    cluster.end_join(partition, sources);
    let mut indexer = KeyIndexer::new(cluster.nodes[0].node());
    indexer.step_keys = 10;
    assert!(indexer.review() && indexer.build());
    cluster.begin_join(partition, &[0, 1, 2]);
    cluster.tell_all();
    cluster.stream(0, partition);
    while indexer.build() {}
    assert_eq!(listed(&cluster.nodes[0]), keys);
}

#[test]
fn rows_that_scans_find_stale_are_removed_from_a_ready_index() {
    let world = without_threads();
    let mut keys = fill(&world, 5);
    world.build_key_indexes();
    let before = state(&world);
    let rows = world.node().engine().keyspace("key-index").unwrap();
    let generation = before["generation"].as_u64().unwrap().to_be_bytes();
    for number in 0..100 {
        let row = [&generation[..], &[number; 1000]].concat();
        rows.put(&row, &[], Durability::Buffered).unwrap();
    }
    assert_eq!(world.keys(NS, scan(10)), keys);
    keys.push(bytes([99; 1000]));
    world.set(NS, &keys[5], "written after the scan");
    assert_eq!(world.build_key_indexes(), 1);
    assert_eq!((listed(&world), state(&world)), (keys, before));
}

#[test]
fn key_index_3_healed_block_of_an_index_is_listed_again_with_its_states() {
    let mut world = without_threads();
    let random = SeededRandom::new(1);
    let key = |_| Bytes::from_iter((0..25).flat_map(|_| random.next_u64().to_le_bytes()));
    let mut keys = Vec::from_iter((0..200).map(key));
    keys.sort();
    world.create("dropped", Policy::default());
    assert_eq!(world.build_key_indexes(), 2);
    // The damage uncovers this delete, and the state of the dropped namespace.
    world.delete(NS, &keys[0]);
    world.node().engine().flush().unwrap();
    world.node().namespace_admin().remove("dropped").unwrap();
    world.create("new", Policy::default());
    world.build_key_indexes();
    for key in &keys {
        world.set(NS, key, "value");
    }

    heal_first_block(&world, "key-index");
    let rows = world.node().engine().keyspace("key-index").unwrap();
    assert!(rows.statistics().memtable_entries < 50);
    drop(rows);
    world.crash(CrashMode::LoseAll);
    assert_eq!(world.node().statistics().key_indexes_ready, 2);
    assert_eq!(listed(&world), keys);
}

/// The injected bug stands in for an operator who accepts the loss of a delete.
#[cfg(feature = "plant")]
#[test]
fn key_index_3_index_lists_the_key_that_a_healed_block_of_data_uncovers() {
    use ringwood_node::plant::{Plant, plant};

    let mut world = without_threads();
    let keys = fill(&world, 50);
    world.build_key_indexes();
    world.node().engine().flush().unwrap();
    world.delete(NS, &keys[7]);
    plant(Some(Plant::DamageDroppedEarly));
    heal_first_block(&world, "data");
    plant(None);
    world.crash(CrashMode::LoseAll);
    assert_eq!(world.node().statistics().key_indexes_ready, 1);
    assert_eq!(world.keys(NS, scan(3)), keys);
}
