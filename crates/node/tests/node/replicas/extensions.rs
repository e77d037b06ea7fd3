//! Changes of a TTL that race with deletes, puts, expiry and tombstone GC (rule 28).

use ringwood_node::{
    ConflictPolicy, Consistency, DEFAULT_NAMESPACE, Execution, KeyReply, NewExpiry, PeerReply,
    ReplicaRequest, Reply, Request, StableClocks, Ttl,
};
use ringwood_protocol::causality::PeerClocks;
use ringwood_protocol::quorum::{Failure, Level};

use crate::builders::{delete_request, get_request, put_payload, put_request};
use crate::hints::{run, set};
use crate::replicated::Cluster;
use crate::world::{START, World, expiring_put, key_reply, put};

const CONFLICTS: [ConflictPolicy; 2] = [ConflictPolicy::Lww, ConflictPolicy::Siblings];

fn expire_request(world: &World, namespace: &str, ttl: Ttl) -> Request {
    Request::Expire {
        namespace: world.namespace(namespace),
        key: "key".into(),
        ttl,
    }
}

/// Creates three replicas of a session that expires in five seconds.
fn with_a_session(conflicts: ConflictPolicy) -> Cluster {
    let cluster = Cluster::replicas(3, 0);
    cluster.create("sessions", conflicts);
    let namespace = cluster.nodes[0].namespace("sessions");
    let request = put_request(namespace, expiring_put("key", "first", 5));
    run(&cluster, &[], request).unwrap();
    cluster
}

/// Removes the TTL on the last replica, which is cut off from the others.
fn extend_in_isolation(cluster: &Cluster) {
    let levels = Consistency {
        read: Level::One,
        write: Level::One,
        sloppy: None,
    };
    let request = expire_request(&cluster.nodes[2], "sessions", Ttl::Never);
    let reply = key_reply(cluster.call(2, &[0, 1], levels, request).finish(cluster));
    assert!(matches!(reply, Ok(KeyReply::Stored { .. })), "{reply:?}");
}

fn log_out(cluster: &Cluster) {
    let namespace = cluster.nodes[0].namespace("sessions");
    run(cluster, &[2], delete_request(namespace, "key".into(), None)).unwrap();
}

/// Returns the values and expiry times that a quorum with the last replica reads.
fn read(cluster: &Cluster) -> Vec<(String, Option<u64>)> {
    let request = get_request(cluster.nodes[0].namespace("sessions"), "key".into());
    let reply = key_reply(run(cluster, &[1], request)).unwrap();
    let entries = reply.entries().iter();
    let text = |value| String::from_utf8_lossy(value).into_owned();
    (entries.map(|one| (text(one.value()), one.deadline()))).collect()
}

#[test]
fn extension_loses_to_a_delete_or_put_that_its_origin_has_not_seen() {
    for conflicts in CONFLICTS {
        let cluster = with_a_session(conflicts);
        log_out(&cluster);
        cluster.nodes[2].pass(1);
        extend_in_isolation(&cluster);
        assert_eq!(read(&cluster), []);

        let cluster = with_a_session(conflicts);
        let namespace = cluster.nodes[0].namespace("sessions");
        let request = get_request(namespace.clone(), "key".into());
        let context = key_reply(run(&cluster, &[], request)).unwrap().entries()[0].context();
        let mut second = put("key", "second");
        second.context = Some(context.as_str().to_owned());
        run(&cluster, &[2], put_request(namespace, second)).unwrap();
        cluster.nodes[2].pass(1);
        extend_in_isolation(&cluster);
        assert_eq!(read(&cluster), [("second".to_owned(), None)]);
    }
}

#[test]
fn replica_that_lacks_the_current_value_does_not_extend_the_previous_one() {
    let cluster = Cluster::replicas(3, 0);
    set(&cluster, &[], "key", "first");
    let current = cluster.mint(0, b"key", put_payload("second".into(), None));
    let extend = ReplicaRequest::Extend(NewExpiry {
        read: vec![current.dot],
        deadline: Some(START + 60_000),
    });
    let refused = cluster.serve(2, b"key", extend.clone());
    assert_eq!(refused, PeerReply::Failed(Failure::Refused));
    let PeerReply::MintedSibling { version, .. } = cluster.serve(0, b"key", extend) else {
        panic!("the replica has the current value");
    };
    assert_eq!((version.time, version.base()), (current.time, current.dot));
}

#[test]
fn all_siblings_get_the_new_ttl_and_one_context_replaces_them() {
    let cluster = with_a_session(ConflictPolicy::Siblings);
    let namespace = cluster.nodes[0].namespace("sessions");
    let request = put_request(namespace.clone(), put("key", "second"));
    run(&cluster, &[], request).unwrap();
    let request = get_request(namespace.clone(), "key".into());
    let context = key_reply(run(&cluster, &[], request)).unwrap().entries()[0].context();
    let until = START + 60_000;
    let request = expire_request(&cluster.nodes[0], "sessions", Ttl::Until(until));
    run(&cluster, &[2], request).unwrap();
    let expected = ["second", "first"].map(|value| (value.to_owned(), Some(until)));
    assert_eq!(read(&cluster), expected);
    let request = delete_request(namespace, "key".into(), Some(context.as_str().to_owned()));
    run(&cluster, &[], request).unwrap();
    assert_eq!(read(&cluster), []);
}

/// The origin of the extension reports a time after the delete before it mints the extension.
#[test]
fn tombstone_stays_until_every_replica_has_seen_the_concurrent_extension() {
    for conflicts in CONFLICTS {
        let cluster = with_a_session(conflicts);
        let partition = cluster.partition_of(b"key");
        let mut views = PeerClocks::default();
        let mut gossip = || {
            let mut present = Vec::new();
            for at in 0..3 {
                let status = cluster.status(at, &[partition]).statuses.remove(0);
                let replica = status.attestation.incarnation;
                views.record(
                    replica,
                    &status.seen,
                    status.seen.last(replica),
                    status.hybrid,
                );
                present.push(replica);
            }
            let seen = views.stable(&present);
            StableClocks {
                horizon: views.horizon(&seen, &present),
                settled: views.settled(&seen, &present),
                ..cluster.stable(partition)
            }
        };
        log_out(&cluster);
        set(&cluster, &[], "a later write", "value");
        gossip();
        extend_in_isolation(&cluster);
        cluster.repair(2, partition);
        let mut stable = gossip();
        assert_eq!(cluster.purge_by(0, partition, &stable), 0);
        stable.settled = stable.seen.clone();
        let purged = cluster.purge_by(1, partition, &stable);
        assert_eq!(purged, 1, "rules 7 and 15 alone allow the purge");
        cluster.repair(0, partition);
        cluster.repair(1, partition);
        assert_eq!(cluster.purge_by(0, partition, &gossip()), 1);
    }
}

#[test]
fn delete_after_the_expiry_removes_the_extension_of_an_absent_replica() {
    let cluster = with_a_session(ConflictPolicy::Siblings);
    let partition = cluster.partition_of(b"key");
    let stable = StableClocks {
        expired_by: START,
        ..cluster.stable(partition)
    };
    extend_in_isolation(&cluster);
    cluster.nodes.iter().for_each(|node| node.pass(6));
    // The first scan of each replica drops the value, and the second one finds its tombstone.
    for at in [0, 1, 0, 1] {
        assert_eq!(cluster.purge_by(at, partition, &stable), 0);
    }
    log_out(&cluster);
    assert_eq!(read(&cluster), []);
}

#[test]
fn sole_replica_waits_for_a_delete_that_is_not_visible_yet() {
    let world = World::new();
    world.set_for(DEFAULT_NAMESPACE, "key", "value", 5);
    let delete = delete_request(world.namespace(DEFAULT_NAMESPACE), "key".into(), None);
    let Execution::Pending(delete) = world.step(delete) else {
        panic!("a delete waits for its sync");
    };
    let extend = expire_request(&world, DEFAULT_NAMESPACE, Ttl::Never);
    let reply = world.step(extend).wait().unwrap();
    assert!(matches!(reply, Reply::Key(KeyReply::Missing { .. })));
    delete.wait().unwrap();
    assert_eq!(world.get(DEFAULT_NAMESPACE, "key"), None);
}

#[test]
fn extension_survives_a_restart_and_a_shorter_ttl_ends_it() {
    let mut world = World::new();
    let expire = |world: &World, ttl| world.ask(expire_request(world, DEFAULT_NAMESPACE, ttl));
    world.set_for(DEFAULT_NAMESPACE, "key", "value", 5);
    expire(&world, Ttl::Never).unwrap();
    world.restart();
    world.pass(60);
    assert_eq!(world.get(DEFAULT_NAMESPACE, "key").unwrap(), b"value");
    expire(&world, Ttl::Seconds(1)).unwrap();
    world.pass(2);
    // After a jump of the clock, the engine hides a value only once a worker has recorded the time.
    let has_expired = (0..10_000).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(1));
        world.get(DEFAULT_NAMESPACE, "key").is_none()
    });
    assert!(has_expired);
    let reply = expire(&world, Ttl::Never).unwrap();
    assert!(matches!(reply, Reply::Key(KeyReply::Missing { .. })));
    assert_eq!(world.get(DEFAULT_NAMESPACE, "key"), None);
}
