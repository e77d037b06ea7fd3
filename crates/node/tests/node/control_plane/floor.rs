//! The raise of old stores and clusters to the floor. The fixtures in `crates/cli/tests` have real ones.

use ringwood_control::topology::{FLOOR_PROTOCOL, Feature, Release, Topology, UpgradeState};
use ringwood_env::faulty::CrashMode;
use ringwood_lsm::Durability;
use ringwood_node::{Cluster, Metadata, Node, Policy, peers_of_old_member};
use ringwood_protocol::Time;
use ringwood_wire::Encoded;

use super::feature_gate::has_format;
use super::upgrade_hold::{open, world_with_empty_disk};
use crate::cluster_world::{Stepped, World, site};

/// The release whose stores these tests imitate.
const OLD: Release = Release::of(16);
const FLOOR: Release = Release::of(FLOOR_PROTOCOL);

#[test]
fn upgrade_1_member_serves_only_after_its_cluster_is_raised() {
    for is_hold_configured in [false, true] {
        let mut world = world_with_empty_disk();
        found_old_cluster(&world);
        if is_hold_configured {
            world.holding.insert(0);
        }
        world.start(0, None);
        // Each step must leave the node without a view and with its old format, until the raise is applied.
        world.run_until(|world| {
            let (node, cluster) = world.machines[0].up.as_ref().unwrap();
            let is_old = world.topology(0).is_none_or(Topology::is_below_floor);
            if is_old {
                assert!(node.view().is_none() && cluster.awaits_floor());
                assert!(has_format(node, OLD.node_format));
            }
            !is_old
        });
        world.run_until(|world| world.serves(0));
        world.run_seconds(2);

        // The old hold is lifted. Only the configuration keeps the cluster at the floor.
        let topology = world.topology(0).unwrap();
        let expected = if is_hold_configured {
            FLOOR
        } else {
            Release::NEWEST
        };
        assert_eq!(topology.is_upgrade_held(), is_hold_configured);
        assert_eq!(topology.protocol(), expected.protocol);
        assert!(has_format(world.node(0), expected.node_format));
    }
}

#[test]
fn inspection_finds_an_old_member_and_changes_no_file() {
    let mut world = world_with_empty_disk();
    found_old_cluster(&world);
    let disk = world.machines[0].disk.clone();
    disk.crash(CrashMode::LoseAll);
    let before = disk.durable_snapshot();
    let engine = world.config(0).engine;
    assert_eq!(peers_of_old_member(&engine).unwrap(), Some(Vec::new()));
    assert!(disk.durable_snapshot() == before);

    world.start(0, None);
    world.run_until(|world| world.serves(0));
    world.machines[0].up = None;
    assert_eq!(peers_of_old_member(&engine).unwrap(), None);
}

#[test]
fn standalone_store_is_raised_to_the_floor_and_its_old_hold_is_lifted() {
    for is_hold_configured in [false, true] {
        let world = world_with_empty_disk();
        make_old(&open(&world, false));
        let node = open(&world, is_hold_configured);
        assert!(has_format(&node, FLOOR.node_format));
        assert_eq!(
            node.supports(Feature::GenerationFloors),
            !is_hold_configured
        );
    }
}

#[test]
fn standalone_store_opens_on_a_full_disk_and_is_raised_once_there_is_space() {
    let world = world_with_empty_disk();
    let node = open(&world, false);
    let admin = node.namespace_admin();
    admin.create("kept", Policy::default()).unwrap();
    make_old(&node);
    node.close().unwrap();
    let disk = &world.machines[0].disk;
    disk.set_capacity(Some(0));

    let node = open(&world, true);
    node.namespace("kept").unwrap();
    assert!(has_format(&node, OLD.node_format));
    assert!(!node.supports(Feature::GenerationFloors));

    disk.set_capacity(None);
    while let Some(job) = node.engine().next_job() {
        node.engine().run(job).unwrap();
    }
    node.maintenance().sweep(node.now());
    assert!(has_format(&node, FLOOR.node_format));
}

/// Leaves a cluster of one on the first disk, with the formats of [`OLD`] and a hold.
fn found_old_cluster(world: &World) {
    let node = open(world, false);
    Cluster::create(&node, &site(0), OLD.protocol).unwrap();
    let cluster = Cluster::open(&node, site(0), Time::ZERO).unwrap();
    let held = cluster.topology().unwrap().clone().held_at(OLD.protocol);
    let system = node.engine().keyspace("system").unwrap();
    Metadata::bootstrap(node.engine(), system, node.identity().node, &held).unwrap();
    make_old(&node);
}

/// Gives a store the node format of [`OLD`], and a local hold at that release.
fn make_old(node: &Node) {
    let held = UpgradeState::Held {
        protocol: OLD.protocol,
    };
    (node.set_local_register(UpgradeState::REGISTER, &held.to_vec())).unwrap();
    let system = node.engine().keyspace("system").unwrap();
    let identity = system.get(b"identity").unwrap().unwrap();
    let mut identity: serde_json::Value = serde_json::from_slice(&identity).unwrap();
    identity["format"] = OLD.node_format.into();
    let identity = identity.to_string();
    (system.put(b"identity", identity.as_bytes(), Durability::Synced)).unwrap();
}
