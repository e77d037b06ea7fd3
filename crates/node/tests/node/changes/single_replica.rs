//! Changes on a standalone node and on a sole replica, which have no tombstones.

use ringwood_env::faulty::CrashMode;
use ringwood_node::changes::{ChangeHold, Position, UnknownReason};
use ringwood_node::{DEFAULT_NAMESPACE, Durability, Policy, StagingRequest};
use ringwood_types::{NamespaceId, PartitionId};

use super::{Changes, Consumer, HOUR, PARTITION, changes, keep_changes};
use crate::replicated::Cluster;
use crate::world::World;

fn round(world: &World, consumer: &mut Consumer) -> Result<Changes, UnknownReason> {
    let mut all = Changes::new();
    while consumer.apply(consumer.start(world.node()).wait().unwrap(), &mut all)? {}
    Ok(all)
}

fn from_now(world: &World, namespace: &'static str) -> Consumer {
    let partitions = world.node().identity().ring.partitions().iter();
    let mut consumer = Consumer::new(namespace, Position::now(partitions));
    assert_eq!(round(world, &mut consumer), Ok(changes([])));
    consumer
}

fn compact_after(world: &World, seconds: u64) {
    world.pass(seconds);
    world.node().maintenance().review_holds();
    let data = world.node().engine().keyspace("data").unwrap();
    data.compact().unwrap();
}

/// Returns a consumer that has stopped before the delete of the key `deleted`.
fn stopped_consumer(world: &World) -> Consumer {
    world.set(DEFAULT_NAMESPACE, "deleted", "v");
    compact_after(world, 0);
    let consumer = from_now(world, DEFAULT_NAMESPACE);
    world.delete(DEFAULT_NAMESPACE, "deleted");
    consumer
}

#[test]
fn window_keeps_deletes_and_expired_values_through_compactions_and_restarts() {
    let mut world = World::new();
    keep_changes(world.node(), DEFAULT_NAMESPACE, Some(8 * HOUR));
    world.set(DEFAULT_NAMESPACE, "expired", "old");
    let mut consumer = stopped_consumer(&world);
    consumer.query.limit = 1;
    let stopped = consumer.position.clone();
    world.set_for(DEFAULT_NAMESPACE, "expired", "new", 5);
    world.set(DEFAULT_NAMESPACE, "put", "v");
    (0..7).for_each(|_| compact_after(&world, HOUR));
    assert!(world.node().statistics().changes_kept_len > 0);
    world.crash(CrashMode::LoseAll);
    let expected = changes([("deleted", ""), ("expired", ""), ("put", "v")]);
    assert_eq!(round(&world, &mut consumer), Ok(expected));
    (0..3).for_each(|_| compact_after(&world, HOUR));
    assert_eq!(world.node().statistics().changes_kept_len, 0);
    assert_eq!(round(&world, &mut consumer), Ok(changes([])));
    consumer.position = stopped;
    let expired = round(&world, &mut consumer);
    assert_eq!(expired, Err(UnknownReason::DeletesPurged));
}

#[test]
fn compacted_delete_is_unknown_without_a_hold() {
    for is_held in [false, true] {
        let world = World::new();
        let since = world.node().now();
        let until = since + 2000 * HOUR;
        (world.node()).hold_changes(is_held.then_some(ChangeHold { since, until }));
        let mut consumer = stopped_consumer(&world);
        compact_after(&world, HOUR);
        let expected = is_held.then(|| changes([("deleted", "")]));
        let expected = expected.ok_or(UnknownReason::DeletesPurged);
        assert_eq!(round(&world, &mut consumer), expected);
    }
}

#[test]
fn buffered_write_that_a_consumer_has_received_survives_a_power_cut() {
    let mut world = World::new();
    let policy = Policy {
        durability: Durability::Buffered,
        ..Policy::default()
    };
    world.create("buffered", policy);
    // The first write of a partition is always synced.
    world.set("buffered", "key", "first");
    let mut consumer = from_now(&world, "buffered");
    world.set("buffered", "key", "v");
    assert_eq!(round(&world, &mut consumer), Ok(changes([("key", "v")])));
    world.crash(CrashMode::LoseAll);
    assert_eq!(world.get("buffered", "key").as_deref(), Some(&b"v"[..]));
    assert_eq!(round(&world, &mut consumer), Ok(changes([])));
}

#[test]
fn position_ends_when_its_partition_gains_a_replica() {
    let mut cluster = Cluster::new(2);
    let mut consumer = Consumer::from_now(&cluster, DEFAULT_NAMESPACE);
    cluster.nodes[0].set(DEFAULT_NAMESPACE, "key", "v");
    cluster.begin_join(PARTITION, &[0, 1]);
    cluster.tell_all();
    assert_eq!(consumer.round(&cluster, 1, &[]), changes([("key", "v")]));
    let (sources, _) = cluster.stream(1, PARTITION);
    cluster.end_join(PARTITION, sources);
    let refusal = consumer.try_round(&cluster, 0, &[]);
    assert_eq!(refusal, Err(UnknownReason::ReplicasChanged));
}

#[test]
fn clocks_end_when_any_partition_grows_from_one_replica_whose_deletes_they_would_miss() {
    let mut cluster = Cluster::new(2);
    let grow = |cluster: &mut Cluster, partition| {
        cluster.begin_join(partition, &[0, 1]);
        cluster.end_join(partition, cluster.word(partition));
    };
    grow(&mut cluster, PARTITION);
    let mut consumer = Consumer::new(DEFAULT_NAMESPACE, Position::now([PARTITION]));
    consumer.round(&cluster, 0, &[]);
    grow(&mut cluster, PartitionId::new(1));
    let refusal = consumer.try_round(&cluster, 0, &[]);
    assert_eq!(refusal, Err(UnknownReason::DataLost));
}

fn drop_and_undrop(world: &World, name: &str, id: NamespaceId) {
    let node = world.node();
    node.commit_locally(|commands| commands.drop_to_trash(name))
        .unwrap();
    let undrop = StagingRequest::Undrop {
        id,
        name: name.into(),
        replaces: false,
        keeps_tokens: false,
    };
    node.stage_locally(&undrop, "test", &[]).unwrap();
}

#[test]
fn undrop_ends_the_positions_of_a_namespace_with_a_feed() {
    let world = World::new();
    let node = world.node();
    let id = world.create("orders", Policy::default()).id();
    keep_changes(node, "orders", Some(HOUR));
    let mut consumer = from_now(&world, "orders");
    drop_and_undrop(&world, "orders", id);
    let refusal = round(&world, &mut consumer);
    assert_eq!(refusal, Err(UnknownReason::OtherNamespace));
}
