//! Restarts of a node: after a clean stop, after a power cut, and with the wrong directory.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use proptest::prelude::*;
use ringwood_lsm::{Db, Durability, KeyspaceOptions};
use ringwood_node::{
    DEFAULT_NAMESPACE as NS, KeyReply, Node, OpenError, Outcome, Policy, Reply, Request,
};
use ringwood_types::{PartitionCount, PartitionId, Routing, Version};

use crate::world::{World, put};

#[test]
fn identity_survives_a_restart() {
    let mut world = World::new();
    let identity = *world.node().identity();
    world.set(NS, "key", "value");
    world.restart();
    assert_eq!(*world.node().identity(), identity);
    assert_eq!(world.get(NS, "key"), Some(b"value".into()));
    let other = World::with(|config| {
        config.engine.random = std::sync::Arc::new(ringwood_env::SeededRandom::new(8));
    });
    assert_ne!(other.node().identity().node, identity.node);
    assert!(
        !format!("{identity:?}").contains('['),
        "secrets do not print"
    );
}

#[test]
fn different_partition_count_is_refused_and_unset_keeps_the_stored_one() {
    let mut world = World::new();
    world.stop();
    world.config.partitions = PartitionCount::new(32);
    let refused = world.open().unwrap_err();
    assert_eq!(
        refused.to_string(),
        "the store has 16 partitions, but the configuration asks for 32; the number cannot be \
         changed, so remove --partitions (cluster.partitions) or set it to 16"
    );
    world.config.partitions = None;
    world.start();
    assert_eq!(world.node().identity().ring.partitions().get(), 16);
}

#[test]
fn log_segments_must_fit_the_stored_partition_count() {
    let mut world = World::with(|config| config.partitions = PartitionCount::new(1024));
    world.stop();
    world.config.partitions = None;
    world.config.engine.log_segment_len = 512 << 10;
    let refused = world.open().unwrap_err().to_string();
    assert!(refused.contains("1 KiB for each partition"), "{refused}");
    world.config.engine.log_segment_len = 1 << 20;
    world.start();
}

#[test]
fn foreign_store_is_refused_and_left_unchanged() {
    let mut world = World::new();
    world.config.engine.path = "other".into();
    let db = Db::open(world.config.engine.clone()).unwrap();
    db.create_keyspace("users", KeyspaceOptions::default())
        .unwrap();
    db.close().unwrap();
    assert!(matches!(world.open(), Err(OpenError::NotANode { .. })));
    let db = Db::open(world.config.engine.clone()).unwrap();
    assert_eq!(db.keyspaces(), ["users"]);
}

#[test]
fn store_with_a_newer_format_is_refused_with_its_version() {
    let mut world = World::new();
    let system = world.node().engine().keyspace("system").unwrap();
    let newer = br#"{"format":16,"whatever":"that has"}"#;
    system.put(b"identity", newer, Durability::Synced).unwrap();
    world.stop();
    assert!(matches!(
        world.open(),
        Err(OpenError::UnsupportedFormat {
            found: 16,
            supported: 15,
            ..
        })
    ));
}

#[test]
fn interrupted_store_creation_is_repeated() {
    let world = World::new();
    let operations = {
        let fresh = World::with(|config| config.engine.threads = 0);
        fresh.disk.operations()
    };
    for at in 1..=operations {
        let disk = ringwood_env::faulty::FaultyDisk::new(at);
        disk.set_plan(ringwood_env::FaultPlan::crash_at(at));
        let mut config = world.config.clone();
        config.engine.threads = 0;
        config.engine.disk = std::sync::Arc::new(disk.clone());
        let first = Node::open(config.clone()).map(|node| *node.identity());
        disk.crash(ringwood_env::CrashMode::Subset);
        let again = Node::open(config).unwrap_or_else(|error| panic!("at {at}: {error}"));
        again.namespace(NS).unwrap();
        if let Ok(first) = first {
            assert_eq!(*again.identity(), first, "at {at}");
        }
    }
}

/// INVARIANTS mint-1 and mint-2: after any power cut, no visible dot is assigned again, and later
/// writes get later versions.
#[test]
fn no_version_is_assigned_twice_after_a_power_cut() {
    let keys: Vec<String> = (0..20).map(|n| format!("{n}")).collect();
    let write = |world: &World, key: &str, durability| -> Version {
        let request = Request::Put {
            namespace: world.namespace(NS),
            put: put(key, "value"),
            durability: Some(durability),
        };
        match world.ask(request).unwrap() {
            Reply::Key(KeyReply::Stored { version, .. }) => version,
            other => panic!("{other:?}"),
        }
    };
    let dot = |world: &World, key: &str, version: Version| {
        let ring = world.node().identity().ring;
        (
            ring.partition(key.as_bytes(), Routing::WholeKey),
            version.dot,
        )
    };
    proptest!(ProptestConfig::with_cases(12), |(
        steps in proptest::collection::vec((0usize..20, any::<bool>(), 0u64..8000), 1..40),
        seed: u64,
    )| {
        let world = World::new();
        let mut seen = BTreeSet::new();
        let mut newest: BTreeMap<PartitionId, Version> = BTreeMap::new();
        for &(key, synced, pause) in &steps {
            let durability = if synced { Durability::Synced } else { Durability::Buffered };
            let version = write(&world, &keys[key], durability);
            let (partition, dot) = dot(&world, &keys[key], version);
            prop_assert!(seen.insert((partition, dot)));
            let before = newest.insert(partition, version);
            prop_assert!(before < Some(version));
            world.clock.advance(std::time::Duration::from_millis(pause));
        }
        let after = world.after_power_cut(seed);
        world.clock.set_wall(0);
        let latest = *newest.values().max().unwrap();
        for key in &keys {
            let version = write(&after, key, Durability::Buffered);
            prop_assert!(version.time > latest.time);
            prop_assert!(seen.insert(dot(&after, key, version)));
        }
    });
}

#[test]
#[ignore = "slow"]
fn acknowledged_writes_survive_a_power_cut_wherever_the_store_was_created() {
    for path in ["store", "/store", "new/directories/store"] {
        check_power_cuts(&World::with(|config| config.engine.path = path.into()));
    }
}

fn check_power_cuts(world: &World) {
    world.create("n", Policy::default());
    for n in 0..100 {
        world.set("n", format!("{n}"), format!("value {n}"));
    }
    for n in 0..50 {
        world.delete("n", format!("{n}"));
    }
    for seed in 0..5 {
        let after = world.after_power_cut(seed);
        for n in 0..50 {
            assert_eq!(after.get("n", format!("{n}")), None);
        }
        for n in 50..100 {
            assert_eq!(
                after.get("n", format!("{n}")),
                Some(format!("value {n}").into())
            );
        }
    }
}

/// INVARIANT mint-3: a write that fails on a full disk also discards the marks that it carried.
#[test]
fn no_version_is_assigned_twice_after_a_write_on_a_full_disk() {
    let world = World::with_short_logs();
    let filler = world.fill_log();
    world.pass(60);
    let key = world.key_of_another_partition(&filler);
    let refused = world.put(NS, put(&key, vec![0; 64 << 10])).unwrap_err();
    assert_eq!(refused.outcome(), Outcome::NotApplied, "{refused}");
    assert!(refused.retryable(), "{refused}");
    let seen = [(); 3].map(|()| world.set(NS, &key, "small enough for what is left"));

    let after = world.after_power_cut(1);
    world.clock.set_wall(0);
    assert_eq!(after.entry(NS, &key).unwrap().version(), seen[2]);
    for _ in 0..5 {
        let version = after.set(NS, &key, "after");
        assert!(version.dot.counter > seen[2].dot.counter);
        assert!(version.time > seen[2].time);
    }
}

#[test]
#[ignore = "slow"]
fn idle_node_flushes_its_memtables() {
    let world = World::with(|config| {
        config.engine.memory_budget = 128 << 20;
        // The engine's background threads would also flush memtables, at arbitrary times, to trim
        // an idle log.
        config.engine.threads = 0;
    });
    let held = |world: &World| -> usize {
        let keyspaces = world.node().engine().statistics().keyspaces;
        keyspaces.iter().map(|one| one.memtable_bytes).sum()
    };
    let sweep_for = |world: &World, seconds: u64| {
        for _ in 0..seconds {
            world.pass(1);
            world.node().maintenance().sweep(world.node().now());
        }
    };
    for n in 0..6000 {
        world.set(NS, format!("{n}"), [7; 1000]);
        if n % 1000 == 0 {
            sweep_for(&world, 10);
        }
    }
    let full = held(&world);
    assert!(full > 4 << 20, "it did not rest: {full}");
    sweep_for(&world, 29);
    assert_eq!(held(&world), full);
    sweep_for(&world, 3);
    assert!(held(&world) < 1 << 20, "{}", held(&world));
    let of_data = |world: &World| {
        let keyspaces = world.node().engine().statistics().keyspaces;
        let data = keyspaces.iter().find(|one| one.name == "data");
        data.unwrap().memtable_entries
    };
    world.work();
    let at_rest = of_data(&world);
    world.set(NS, "one more", "is not worth a table");
    sweep_for(&world, 100);
    assert!(
        of_data(&world) > at_rest,
        "{at_rest}, then {}",
        of_data(&world)
    );
    assert_eq!(world.get(NS, "5999"), Some(vec![7; 1000]));
}

/// INVARIANT mint-1: a write that advances a mark is synced regardless of its durability, and few
/// writes do.
#[test]
fn mint_1_marks_advance_once_in_many_writes() {
    let world = World::with(|config| config.engine.threads = 0);
    let syncs_of = |key: &str, writes: usize| {
        let syncs = || world.node().engine().statistics().log_syncs;
        let before = syncs();
        for _ in 0..writes {
            let request = Request::Put {
                namespace: world.namespace(NS),
                put: put(key, "value"),
                durability: Some(Durability::Buffered),
            };
            world.ask(request).unwrap();
        }
        syncs() - before
    };
    assert!(syncs_of("key", 3) > 0, "it moves both marks");
    assert_eq!(syncs_of("key", 100), 0);
    let other = world.key_of_another_partition("key");
    assert_eq!(syncs_of(&other, 1), 1, "it moves that of its counters");
    assert_eq!(syncs_of("key", 10), 0);
    // The timestamp mark itself may be assigned after a restart.
    let reserved = world.config.clock_skew_max / 2;
    world.clock.advance(reserved);
    assert_eq!(syncs_of("key", 1), 1, "it moves that of times");
}

/// Peers reject a timestamp that is ahead by more than the tolerated clock skew.
#[test]
fn peers_accept_timestamps_assigned_after_a_power_cut() {
    let world = World::new();
    world.set(NS, "key", "before");
    let version = world.after_power_cut(0).set(NS, "key", "after");
    let ahead = version.time.millis() - world.node().now();
    assert!(u128::from(ahead) <= world.config.clock_skew_max.as_millis());
}

#[test]
fn changed_storage_options_apply_to_the_new_tables_of_an_existing_store() {
    let mut world = World::new();
    let flushed_len = |world: &World, name: &str| {
        let db = world.node().engine();
        let create = |_| db.create_keyspace(name, KeyspaceOptions::default());
        let keyspace = db.keyspace(name).or_else(create).unwrap();
        db.flush().unwrap();
        let before = db.statistics().flush_bytes;
        keyspace
            .put(&[0xff; 9], &[7; 100_000], Durability::Synced)
            .unwrap();
        db.flush().unwrap();
        db.statistics().flush_bytes - before
    };
    let keyspaces = ["data", ringwood_strong::format::STATE_KEYSPACE];
    for name in keyspaces {
        assert!(flushed_len(&world, name) < 10_000);
    }
    world.config.data.compression = ringwood_lsm::Compression::None;
    world.restart();
    for name in keyspaces {
        assert!(flushed_len(&world, name) > 100_000, "{name}");
    }
}
