//! Starts of a node whose hints or own records are in damaged tables.

use ringwood_node::{Healer, PeerReply, PeerRequest, WriteGroup};

use super::first_sent;
use super::outage::{Outage, REPLICAS};
use crate::world::{FIRST_BLOCK, World, flush_table, restart_with_damage};

#[test]
fn holder_with_damaged_intents_starts_and_delivers_the_readable_ones() {
    let mut outage = Outage::new();
    outage.down = REPLICAS;
    outage.put(3, "damaged", "value").unwrap();
    let (table, _) = flush_table(&outage.cluster.nodes[3], "hints");
    outage.put(3, "readable", "value").unwrap();
    restart_with_damage(&mut outage.cluster.nodes[3], &table, FIRST_BLOCK);
    outage.cluster.tell_all();
    let notices = format!("{:?}", Healer::new(outage.node(3)).step());
    assert!(notices.contains("lost ownerless writes"), "{notices}");
    assert_eq!(outage.node(3).damage().found, 1);

    outage.down = &[4];
    outage.settle();
    assert_eq!(outage.get("readable").as_deref(), Some("value"));
    outage.down = &[];
    outage.settle();
    assert_eq!(outage.get("damaged").as_deref(), Some("value"));
}

#[test]
fn intents_2_replica_with_damaged_hints_still_rejects_the_intent_of_a_purged_key() {
    let mut outage = Outage::new();
    outage.down = REPLICAS;
    outage.put(3, "key", "value").unwrap();
    outage.down = &[];
    outage.settle();
    outage.delete(0, "key");
    outage.settle();
    assert!(outage.purge() > 0);
    outage.down = &[2, 3, 4];
    outage.put(0, "hinted", "value").unwrap();
    assert_eq!(outage.node(0).hints().backlog().count, 1);

    let (table, _) = flush_table(&outage.cluster.nodes[0], "hints");
    restart_with_damage(&mut outage.cluster.nodes[0], &table, FIRST_BLOCK);
    outage.cluster.tell_all();
    let (_, mint) = first_sent(&outage, |one| matches!(one, WriteGroup::MintIntent { .. }));
    let repeated = outage.cluster.answer(0, PeerRequest::Group(mint));
    assert_eq!(repeated, PeerReply::Obsolete);
    Healer::new(outage.node(0)).step();
    let backlog = outage.node(0).hints().backlog();
    assert_eq!((backlog.count, backlog.dropped), (0, 1));
}

/// Until the upgrade is finished, the marks are the first record among the hints.
#[test]
fn intents_2_node_does_not_start_without_its_marks() {
    let mut world = World::new();
    let hints = world.node().engine().keyspace("hints").unwrap();
    let synced = ringwood_lsm::Durability::Synced;
    hints.put(&[0; 8], &[1; 16], synced).unwrap();
    let (table, _) = flush_table(&world, "hints");
    world.stop();
    world.disk.flip(&table, FIRST_BLOCK, 0);
    assert!(world.open().unwrap_err().is_damage());
    world.disk.flip(&table, FIRST_BLOCK, 0);
    world.start();
    assert!(world.node().intents().is_enabled());
}

#[test]
fn damaged_table_of_own_records_prevents_a_start_only_if_a_record_is_lost() {
    let mut world = World::new();
    let identity = world.node().identity().node;
    let (table, len) = flush_table(&world, "system");
    world.stop();
    world.disk.flip(&table, FIRST_BLOCK, 0);
    assert!(world.open().unwrap_err().is_damage());
    world.disk.flip(&table, FIRST_BLOCK, 0);
    world.start();
    restart_with_damage(&mut world, &table, len - 20);
    assert_eq!(world.node().identity().node, identity);
}
