//! Write groups: the writes of a batch that go to one partition, as replicas receive them.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_node::{
    GroupRequest, Payload, PeerReply, PeerRequest, ReplicaExecution, ReplicaRequest, WriteGroup,
};
use ringwood_protocol::quorum::Failure;
use ringwood_protocol::quorum::write::Answer;
use ringwood_protocol::view::View;
use ringwood_types::{Dot, Hlc, Incarnation, PartitionId, RecordHead, Routing, Version};

use crate::builders::version_at;
use crate::replicas::{
    FIRST, buffered_replica, minted, put, replica, serve, settle, stored, topology,
};
use crate::world::{START, World};

/// Returns `count` keys that belong to one partition.
fn keys(world: &World, count: usize) -> (PartitionId, Vec<Bytes>) {
    let ring = world.node().view().unwrap().ring();
    let partition = PartitionId::new(3);
    let keys = (0..).map(|number| Bytes::from(format!("key-{number}")));
    let keys = keys.filter(|key| ring.partition(key, Routing::WholeKey) == partition);
    (partition, keys.take(count).collect())
}

fn ask(
    world: &World,
    partition: PartitionId,
    writes: &[(Bytes, Payload)],
    request: WriteGroup,
) -> ReplicaExecution {
    let node = world.node();
    let asked = GroupRequest {
        epoch: node.view().unwrap().replicas(PartitionId::new(0)).epoch(),
        namespace: FIRST,
        partition,
        writes: writes.into(),
        request,
        term: 0,
    };
    match node.replica().serve(node.now(), PeerRequest::Group(asked)) {
        ReplicaExecution::Blocking(deferred) => deferred.run(node.now()),
        other => other,
    }
}

fn mint(world: &World, partition: PartitionId, writes: &[(Bytes, Payload)]) -> PeerReply {
    let request = WriteGroup::Mint {
        above: Hlc::ZERO,
        limit: Hlc::at(START + 10_000),
    };
    settle(world, ask(world, partition, writes, request))
}

fn store(last: Version) -> WriteGroup {
    WriteGroup::Store { last }
}

/// Returns the stored version of a key, and its value unless it is a tombstone.
fn found(world: &World, key: &Bytes) -> Option<(Version, Option<Bytes>)> {
    match settle(world, serve(world, key.clone(), ReplicaRequest::Read)) {
        PeerReply::Found(found) => found.map(|found| {
            let head = RecordHead::decode(&found.record).unwrap();
            let value = found.record.slice(head.value_start()..);
            (head.version, (!head.is_tombstone()).then_some(value))
        }),
        other => panic!("{other:?}"),
    }
}

/// Builds a version that another node has assigned.
fn theirs(millis: u64, counter: u64) -> Version {
    version_at(millis, Incarnation::new(77), counter)
}

/// Returns the version of the write that is followed by `behind` more writes in its group.
fn before(last: Version, behind: u64) -> Version {
    Version::new(
        Hlc::from_bits(last.time.to_bits() - behind),
        Dot {
            counter: last.dot.counter - behind,
            ..last.dot
        },
    )
}

#[test]
fn replicas_store_the_last_write_of_each_key_in_a_group() {
    let (minter, other) = (replica(), replica());
    let (partition, keys) = keys(&minter, 3);
    let writes = [
        (keys[0].clone(), put("replaced")),
        (keys[1].clone(), put("b")),
        (keys[0].clone(), put("a")),
        (keys[2].clone(), put("gone")),
        (keys[2].clone(), Payload::Delete),
    ];
    let last = minted(&mint(&minter, partition, &writes));
    let held = PeerReply::Stored(Answer::Held);
    for _ in 0..2 {
        let stored = ask(&other, partition, &writes, store(last));
        assert_eq!(settle(&other, stored), held);
    }
    for world in [&minter, &other] {
        assert_eq!(
            found(world, &keys[0]),
            Some((before(last, 2), Some("a".into())))
        );
        assert_eq!(
            found(world, &keys[1]),
            Some((before(last, 3), Some("b".into())))
        );
        assert_eq!(found(world, &keys[2]), Some((last, None)));
    }
    let next = minted(&mint(&minter, partition, &writes[..1]));
    assert!(next > last && next.dot.counter == last.dot.counter + 1);
}

#[test]
fn group_loses_to_a_version_later_than_one_of_its_writes() {
    let world = replica();
    let (partition, keys) = keys(&world, 2);
    let later = theirs(START + 5, 9);
    settle(
        &world,
        serve(&world, keys[1].clone(), stored(later, "later")),
    );
    let writes = [(keys[0].clone(), put("a")), (keys[1].clone(), put("b"))];
    let answer = settle(
        &world,
        ask(&world, partition, &writes, store(theirs(START, 2))),
    );
    assert_eq!(answer, PeerReply::Stored(Answer::Older(later.time)));
    assert_eq!(found(&world, &keys[1]).unwrap().0, later);
}

/// batch-1 (invariant 24), with several replicas.
#[test]
fn group_is_atomic_across_a_power_cut() {
    let world = buffered_replica();
    let (partition, keys) = keys(&world, 9);
    let writes: Vec<_> = keys.iter().map(|key| (key.clone(), put("value"))).collect();
    let left = |seed| {
        let after = world.after_power_cut(seed);
        let view = View::new(&topology(&after));
        after.node().placement().set_view(Arc::new(view)).unwrap();
        let left = keys.iter().filter(|key| found(&after, key).is_some());
        left.count()
    };
    let stored = ask(&world, partition, &writes, store(theirs(START, 9)));
    assert!((0..8).all(|seed| [0, 9].contains(&left(seed))));
    assert_eq!(settle(&world, stored), PeerReply::Stored(Answer::Held));
    assert!((0..8).all(|seed| left(seed) == 9));
}

#[test]
fn forged_groups_are_refused() {
    let world = replica();
    let (partition, keys) = keys(&world, 2);
    let refused = PeerReply::Failed(Failure::Refused);
    let write = |key: &Bytes| (key.clone(), put("value"));
    let elsewhere = PartitionId::new(partition.get() + 1);
    assert_eq!(mint(&world, elsewhere, &[write(&keys[0])]), refused);
    assert_eq!(
        mint(&world, PartitionId::new(u16::MAX), &[write(&keys[0])]),
        refused
    );
    assert_eq!(mint(&world, partition, &[]), refused);
    let writes = [write(&keys[0]), write(&keys[1])];
    // Two writes cannot share a single dot, or have none.
    for (writes, counter) in [(&writes[..], 1), (&writes[..], 0), (&[], 1)] {
        let stored = ask(&world, partition, writes, store(theirs(START, counter)));
        assert_eq!(settle(&world, stored), refused);
    }
    assert_eq!(found(&world, &keys[0]), None);
}
