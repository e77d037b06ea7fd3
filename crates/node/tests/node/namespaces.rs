//! Creating, updating, isolating and dropping namespaces.

use std::ops::Bound::Unbounded;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use ringwood_control::topology::{self, Generation};
use ringwood_env::faulty::{Class, Failure, Fault, FaultPlan};
use ringwood_lsm::ReadOptions;
use ringwood_node::{
    Cluster, ConflictPolicy, DEFAULT_NAMESPACE as NS, Mode, Node, NodeError, Outcome, Policy,
    PolicyChange, Request,
};
use ringwood_protocol::Time;
use ringwood_protocol::view::View;
use ringwood_types::NamespaceId;

use crate::builders::{batch_request, delete_request, get_request, put_request, scan_all};
use crate::cluster_world::site;
use crate::world::{World, bytes, put};

fn names(world: &World) -> Vec<String> {
    let all = world.node().namespace_admin().list(1000, None).unwrap();
    all.namespaces
        .iter()
        .map(|namespace| namespace.name().into())
        .collect()
}

/// Returns the number of keys in the engine, over all namespaces.
fn stored_keys(node: &Node) -> usize {
    let data = node.engine().keyspace("data").unwrap();
    let mut iter = data
        .range((Unbounded, Unbounded), &ReadOptions::default())
        .unwrap();
    iter.seek_to_first().unwrap();
    let mut count = 0;
    while iter.valid() {
        count += 1;
        iter.next().unwrap();
    }
    count
}

#[test]
fn default_namespace_exists_and_cannot_be_dropped() {
    let world = World::new();
    assert_eq!(names(&world), [NS]);
    assert_eq!(*world.namespace(NS).policy(), Policy::default());
    assert!(matches!(
        world.node().namespace_admin().remove(NS),
        Err(NodeError::DefaultNamespace)
    ));
    assert!(matches!(
        world.node().namespace_admin().create(NS, Policy::default()),
        Err(NodeError::NamespaceExists { .. })
    ));
}

#[test]
fn namespaces_and_their_policies_survive_a_restart() {
    let mut world = World::new();
    let policy = Policy {
        default_ttl: Some(60),
        routing: "before:/".parse().unwrap(),
        ..Policy::default()
    };
    let id = world.create("b", policy.clone()).id();
    world.create("a", Policy::default());
    let change = PolicyChange {
        value_len_max: Some(Some(5)),
        ..PolicyChange::default()
    };
    world.node().namespace_admin().update("b", &change).unwrap();
    world.restart();
    assert_eq!(names(&world), ["a", "b", NS]);
    let b = world.namespace("b");
    let changed = Policy {
        value_len_max: Some(5),
        ..policy
    };
    assert_eq!((b.id(), b.policy()), (id, &changed));
    assert!(world.put("b", put("k", "123456")).is_err());
}

#[test]
fn invalid_namespace_operations_are_rejected_without_effect() {
    let world = World::new();
    let node = world.node();
    let more_shards_than_partitions = strong(2 * node.identity().ring.partitions().get());
    let fading_counters = Policy {
        conflicts: ConflictPolicy::GCounter,
        default_ttl: Some(60),
        ..Policy::default()
    };
    for policy in [more_shards_than_partitions, fading_counters] {
        assert!(matches!(
            node.namespace_admin().create("new", policy),
            Err(NodeError::UnsupportedPolicy { .. })
        ));
    }
    assert!(matches!(
        node.namespace_admin().create("No", Policy::default()),
        Err(NodeError::InvalidNamespaceName { .. })
    ));
    let change = PolicyChange {
        default_ttl: Some(Some(0)),
        ..PolicyChange::default()
    };
    assert!(matches!(
        node.namespace_admin().update(NS, &change),
        Err(NodeError::UnsupportedPolicy {
            field: "default_ttl",
            ..
        })
    ));
    for result in [
        node.namespace_admin()
            .update("none", &PolicyChange::default())
            .err(),
        node.namespace_admin().remove("none").err(),
        node.namespace("none").err(),
    ] {
        assert!(matches!(result, Some(NodeError::NoSuchNamespace { name }) if name == "none"));
    }
    assert_eq!(names(&world), [NS]);
    assert_eq!(*world.namespace(NS).policy(), Policy::default());
}

#[test]
fn namespaces_are_isolated() {
    let world = World::new();
    for name in ["a", "b", "c"] {
        world.create(name, Policy::default());
        for n in 0..50 {
            world.set(name, format!("{n}"), name);
        }
    }
    world.node().namespace_admin().remove("b").unwrap();
    for name in ["a", "c"] {
        assert_eq!(world.get(name, "7"), Some(name.into()));
        assert_eq!(world.keys(name, scan_all(7)).len(), 50);
    }
    world.delete("a", "7");
    assert_eq!(world.get("c", "7"), Some(b"c".into()));
    assert!(world.keys(NS, scan_all(10)).is_empty());
}

#[test]
fn drop_removes_the_keys_and_retires_the_namespace_id() {
    let mut world = World::new();
    let old = world.create("n", Policy::default());
    for n in 0..200 {
        world.set("n", format!("{n}"), "value");
    }
    assert_eq!(stored_keys(world.node()), 200);
    world.node().namespace_admin().remove("n").unwrap();
    assert_eq!(stored_keys(world.node()), 0);
    let key = || bytes("1");
    for request in [
        get_request(old.clone(), key()),
        put_request(old.clone(), put("1", "")),
        delete_request(old.clone(), key(), None),
        Request::Scan {
            namespace: old.clone(),
            scan: scan_all(1),
        },
        batch_request(old.clone(), vec![]),
    ] {
        assert!(matches!(
            world.ask(request),
            Err(NodeError::NoSuchNamespace { .. })
        ));
    }
    world.restart();
    assert_eq!(names(&world), [NS]);
    let new = world.create("n", Policy::default());
    assert!(new.id() > old.id());
    assert_eq!(world.get("n", "1"), None);
}

/// A standalone node cannot refill, so the injected bug makes the healer remove the file anyway.
#[cfg(feature = "plant")]
#[test]
fn catalog_4_keys_of_dropped_namespaces_stay_deleted_when_their_delete_is_damaged() {
    use ringwood_env::faulty::CrashMode;
    use ringwood_lsm::Durability;
    use ringwood_node::Healer;
    use ringwood_node::plant::{Plant, plant};

    use crate::world::{FIRST_BLOCK, flush_table};

    let mut world = World::with(|config| config.engine.threads = 0);
    let engine = world.node().engine();
    let data = engine.keyspace("data").unwrap();
    for name in ["first", "second", "third", "fourth"] {
        let id = world.create(name, Policy::default()).id().get();
        world.set(name, "key", name);
        let chunk = [&(id | 1 << 31).to_be_bytes()[..], b"\0\0chunk"].concat();
        data.put(&chunk, b"", Durability::Buffered).unwrap();
    }
    drop(data);
    engine.flush().unwrap();
    for name in ["second", "fourth"] {
        world.node().namespace_admin().remove(name).unwrap();
    }
    let (table, _) = flush_table(&world, "data");
    assert!(world.disk.flip(&table, FIRST_BLOCK, 0));
    engine.suspect_file(table.as_ref());
    assert!(!engine.examine_damage()[0].keys.is_empty());

    plant(Some(Plant::DamageDroppedEarly));
    Healer::new(world.node()).step();
    plant(None);
    assert!(engine.known_damage().is_empty());
    world.crash(CrashMode::LoseAll);
    assert_eq!(stored_keys(world.node()), 4, "two keys and two chunks");
    for name in ["first", "third"] {
        assert_eq!(world.keys(name, scan_all(10)), ["key"]);
    }
}

/// INVARIANT catalog-2.
#[test]
fn no_write_is_applied_after_a_namespace_drop() {
    let world = World::new();
    for round in 0..10 {
        let name = format!("n{round}");
        let namespace = world.create(&name, Policy::default());
        let dropped = AtomicBool::new(false);
        thread::scope(|scope| {
            for writer in 0..3 {
                let (world, namespace, dropped) = (&world, &namespace, &dropped);
                scope.spawn(move || {
                    for n in 0.. {
                        let was_dropped = dropped.load(Ordering::SeqCst);
                        let result = world.ask(put_request(
                            namespace.clone(),
                            put(format!("{writer}/{n}"), "value"),
                        ));
                        match result {
                            Ok(_) => assert!(!was_dropped),
                            Err(NodeError::NoSuchNamespace { .. }) => break,
                            Err(other) => panic!("{other}"),
                        }
                    }
                });
            }
            while stored_keys(world.node()) < 20 {
                thread::yield_now();
            }
            world.node().namespace_admin().remove(&name).unwrap();
            dropped.store(true, Ordering::SeqCst);
        });
        assert_eq!(stored_keys(world.node()), 0, "round {round}");
    }
}

/// INVARIANT catalog-3, when the drop was not applied.
#[test]
fn drop_on_a_full_disk_leaves_the_namespace_unchanged() {
    let mut world = World::with_short_logs();
    world.create("n", Policy::default());
    world.set("n", "key", "value");
    world.fill_log_to_the_brim();
    let refused = world.node().namespace_admin().remove("n").unwrap_err();
    assert_eq!(refused.outcome(), Outcome::NotApplied, "{refused}");
    assert_eq!(world.get("n", "key"), Some(b"value".into()));

    world.disk.set_plan(FaultPlan::default());
    world.set("n", "key", "newer");
    assert_eq!(world.get("n", "key"), Some(b"newer".into()));
    world.node().namespace_admin().remove("n").unwrap();
    world.restart();
    assert_eq!(names(&world), [NS]);
}

/// INVARIANT catalog-3, when the outcome of the drop is unknown.
#[test]
fn drop_with_unknown_outcome_blocks_the_namespace_until_restart() {
    let world = World::new();
    let namespace = world.create("n", Policy::default());
    world.set("n", "key", "value");
    // The first drop raises the node format, and that write must not be the one that fails.
    world.create("first", Policy::default());
    world.node().namespace_admin().remove("first").unwrap();
    let broken = Failure::for_good(Class::Writes, 1, Fault::Io);
    world.disk.set_plan(FaultPlan::fail(broken));
    let failed = world.node().namespace_admin().remove("n").unwrap_err();
    assert_eq!(failed.outcome(), Outcome::Unknown, "{failed}");

    let key = bytes("key");
    let read = world.ask(Request::Get { namespace, key });
    let write = world.put("n", put("key", "other")).map(drop);
    let again = world.node().namespace_admin().remove("n");
    for refused in [read.map(drop), write, again] {
        assert!(matches!(refused, Err(NodeError::NamespaceInDoubt { name }) if name == "n"));
    }
    assert_eq!(names(&world), [NS, "n"]);

    let after = world.after_power_cut(1);
    match names(&after).as_slice() {
        [_] => assert_eq!(stored_keys(after.node()), 0),
        _ => assert_eq!(after.get("n", "key"), Some(b"value".into())),
    }
}

#[test]
fn concurrent_namespace_changes_never_refuse_each_other() {
    let world = World::new();
    world.create("shared", Policy::default());
    let admin = world.node().namespace_admin();
    thread::scope(|scope| {
        for name in ["a", "b", "c"] {
            scope.spawn(move || {
                for seconds in 1..=10 {
                    let change = ringwood_node::PolicyChange {
                        keep_changes_seconds: Some(Some(60 * seconds)),
                        ..Default::default()
                    };
                    admin.create(name, strong(1)).unwrap();
                    let updated = admin.update("shared", &change).unwrap();
                    assert_eq!(updated.policy().keep_changes_seconds, Some(60 * seconds));
                    admin.remove(name).unwrap();
                }
            });
        }
    });
    assert_eq!(names(&world), [NS, "shared"]);
}

#[test]
fn namespace_count_is_limited_and_the_list_is_paged() {
    let mut world = World::with(|config| config.namespaces_max = 20);
    for n in 1..20 {
        world.create(&format!("n{n:02}"), Policy::default());
    }
    let one_more = |world: &World| {
        world
            .node()
            .namespace_admin()
            .create("more", Policy::default())
    };
    let refused = one_more(&world).unwrap_err();
    assert!(
        matches!(
            refused,
            NodeError::TooManyNamespaces {
                count: 20,
                limit: 20
            }
        ),
        "{refused}"
    );
    world.restart();
    assert!(one_more(&world).is_err(), "also after a restart");
    assert_eq!(names(&world).len(), 20, "nothing was made");

    for limit in [1, 7, 20, 21] {
        let mut listed = Vec::new();
        let mut cursor = None;
        loop {
            let page = world
                .node()
                .namespace_admin()
                .list(limit, cursor.as_deref())
                .unwrap();
            assert!(page.namespaces.len() <= limit);
            listed.extend(page.namespaces.iter().map(|one| one.name().to_owned()));
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        assert_eq!(listed, names(&world), "pages of {limit}");
    }
    let first = world
        .node()
        .namespace_admin()
        .list(5, None)
        .unwrap()
        .cursor
        .unwrap();
    world.node().namespace_admin().remove("n04").unwrap();
    world.node().namespace_admin().remove("n05").unwrap();
    let next = world
        .node()
        .namespace_admin()
        .list(1, Some(&first))
        .unwrap();
    assert_eq!(
        next.namespaces[0].name(),
        "n06",
        "its place outlives a name"
    );
    one_more(&world).unwrap();

    let page = scan_all(1);
    for key in ["a", "b"] {
        world.set(NS, key, "v");
    }
    let of_keys = world.page(NS, page).unwrap().cursor.unwrap();
    for wrong in [&of_keys[..], "forged", ""] {
        let refused = world
            .node()
            .namespace_admin()
            .list(1, Some(wrong))
            .unwrap_err();
        assert!(matches!(refused, NodeError::InvalidCursor(_)), "{refused}");
    }
    assert!(matches!(
        world.node().namespace_admin().list(0, None),
        Err(NodeError::InvalidLimit { .. })
    ));
}

fn strong(shards: u32) -> Policy {
    Policy {
        mode: Mode::Strong,
        shards: Some(shards),
        ..Policy::default()
    }
}

#[test]
fn standalone_groups_survive_a_restart_and_become_those_of_a_new_cluster() {
    let mut world = World::new();
    let id = world.create("locks", strong(4)).id();
    let restore = |world: &World| {
        let admin = world.node().namespace_admin();
        let restored = admin.create_at("restored", strong(1), Generation::new(17));
        let (id, view) = (restored.unwrap().id(), world.node().groups().unwrap());
        view.groups.of(id).next().unwrap().generation.get()
    };
    assert_eq!(restore(&world), 17);
    world.node().namespace_admin().remove("restored").unwrap();
    world.restart();
    assert_eq!(restore(&world), 18);

    let before = world.node().groups().unwrap();
    assert_eq!(before.groups.of(id).count(), 4);
    assert!(before.groups.iter().all(|one| one.founders == [before.me]));
    world.restart();
    assert_eq!(world.node().groups().unwrap(), before);
    let cluster = Cluster::open(world.node(), site(0), Time::ZERO).unwrap();
    let view = View::new(cluster.topology().unwrap());
    assert_eq!(view.groups(before.me.node).unwrap(), before);
}

#[test]
fn member_that_skips_topologies_tells_a_new_namespace_from_a_restored_one() {
    let world = World::new();
    let admin = world.node().namespace_admin();
    let adopt = |all: &[(u32, &str)]| {
        let all = all.iter().map(|&(id, name)| topology::Namespace {
            id: NamespaceId::new(id),
            name: name.into(),
            policy: b"{}"[..].into(),
            revision: 2,
        });
        admin.adopt(&Vec::from_iter(all)).unwrap();
    };
    let follows = |id| admin.is_counterpart(&world.namespace("a"), NamespaceId::new(id));
    adopt(&[(10, "a")]);
    adopt(&[(11, "a"), (12, "a~staged")]);
    assert!(!follows(10));
    adopt(&[(12, "a")]);
    assert!(follows(11));
    adopt(&[(12, "a~replaced"), (13, "a")]);
    assert!(follows(12));

    // Neither a drop nor an undrop lets the tokens and contexts of one namespace pass to another.
    adopt(&[(13, "a~dropped-13"), (14, "a")]);
    assert!(!follows(13));
    adopt(&[(13, "a"), (14, "a~dropped-14")]);
    assert!(!follows(12) && !follows(14));
    adopt(&[(13, "b"), (15, "a")]);
    assert!(!follows(13));
    adopt(&[(15, "a~overwritten-15"), (16, "a")]);
    assert!(follows(15));
}
