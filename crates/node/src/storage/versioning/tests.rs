use ringwood_protocol::topology::GoneStage;

use super::*;
use crate::NodeConfig;
use crate::node::Node;

const PARTITION: PartitionId = PartitionId::new(3);

fn open(directory: &tempfile::TempDir) -> Node {
    Node::open(NodeConfig::new(directory.path())).unwrap()
}

#[test]
fn what_is_settled_of_a_minter_that_is_gone_stays_seen_over_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let (node, incarnation) = (open(&directory), Incarnation::new(77));
    let with = vec![node.identity().incarnation];
    let gone = Gone {
        incarnation,
        up_to: Some(9),
        stage: GoneStage::Settled { with },
        since: Epoch::new(1),
    };
    node.shared.store.retire(PARTITION, &[gone]).unwrap();
    node.close().unwrap();
    let node = open(&directory);
    let mut minting = node.shared.store.mint.lock(&[PARTITION]);
    assert_eq!(minting.seen(PARTITION).known().last(incarnation), 9);
}

#[test]
fn a_sibling_is_later_than_one_of_a_clock_that_is_ahead() {
    let directory = tempfile::tempdir().unwrap();
    let node = open(&directory);
    let mut minting = node.shared.store.mint.lock(&[PARTITION]);
    let mut latest = minting.version(PARTITION, node.now());
    latest.time = Hlc::at(node.now() + 3_600_000);
    assert!(minting.sibling(PARTITION, Some(latest), node.now()).time > latest.time);
}

#[test]
fn a_stint_is_over_once_the_epoch_is_known_for_which_something_was_stored() {
    let directory = tempfile::tempdir().unwrap();
    let node = open(&directory);
    let store = &node.shared.store;
    let minting = || store.mint.lock(&[PARTITION]);
    minting().expect(PARTITION, Epoch::new(5));
    for (epoch, is_over) in [(4, false), (5, true)] {
        let none = Stint {
            epoch: Epoch::new(epoch),
            incarnation: None,
            is_whole: false,
            is_alone: false,
        };
        store.enter(PARTITION, none).unwrap();
        assert_eq!(minting().is_over(PARTITION), is_over);
    }
}

#[test]
fn ahead_1_keys_are_looked_at_up_to_the_time_of_the_mark_and_no_longer() {
    let directory = tempfile::tempdir().unwrap();
    let node = open(&directory);
    let (store, then) = (&node.shared.store, node.now() + 3_600_000);
    let mut minting = store.mint.lock(&[PARTITION]);
    minting.hold(Hlc::at(then), node.now());
    let ticket = minting.submit(store.db(), &mut Batch::new(), Durability::Synced);
    store.db().finish(ticket.unwrap()).unwrap();
    for (time, looks) in [(then, true), (then + 1, false)] {
        assert_eq!(minting.may_hold_later(time), looks);
        assert_eq!(
            minting.is_above_ceiling(PARTITION, b"key", Hlc::at(time)),
            !looks
        );
    }
}

#[test]
fn a_time_that_others_were_told_is_not_gone_behind_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let node = open(&directory);
    let (store, then) = (&node.shared.store, node.now() + 30_000);
    // As of a write that was not taken.
    store.mint.lock(&[PARTITION]).version(PARTITION, then);
    let (told, ticket) = store.say(PARTITION).unwrap();
    store.db().finish(ticket).unwrap();
    node.close().unwrap();
    assert!(open(&directory).shared.store.latest_time() >= told.hybrid);
}
