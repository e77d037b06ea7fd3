//! Ownerless writes: sloppy writes while all replicas of their keys are down.

mod damage;
mod isolation;
mod monotonic;
mod outage;
mod recovery;
mod succession;
mod terms;

use std::time::Duration;

use ringwood_control::topology::Command;
use ringwood_env::faulty::CrashMode;
use ringwood_node::{
    BatchItem, ConflictPolicy, Consistency, DEFAULT_NAMESPACE, GroupRequest, KeyReply, NodeError,
    Outcome, PeerReply, PeerRequest, Policy, Reply, StatusResponse, WriteGroup,
};
use ringwood_protocol::quorum::{Failure, Level};
use ringwood_wire::Encoded;

use crate::replicated::Cluster;
use crate::world::{bytes, expiring_put, put};
use outage::{Outage, REPLICAS};

use crate::builders::{batch_request, delete_request, policy_with};

/// Returns the first request of a kind that was sent, with its recipient.
fn first_sent(outage: &Outage, is_wanted: fn(&WriteGroup) -> bool) -> (usize, GroupRequest) {
    let sent = outage.sent.borrow();
    let found = sent.iter().find_map(|(at, request)| match request {
        PeerRequest::Group(group) if is_wanted(&group.request) => Some((*at, group.clone())),
        _ => None,
    });
    found.unwrap()
}

fn assert_fails(result: Result<Reply, NodeError>, outcome: Outcome, text: &str) {
    let error = result.unwrap_err();
    assert_eq!(error.outcome(), outcome, "{error}");
    assert!(error.to_string().contains(text), "{error}");
}

#[test]
fn puts_deletes_and_batches_survive_a_crash_of_their_holders_and_arrive() {
    let mut outage = Outage::new();
    outage.put(0, "deleted", "old").unwrap();
    outage.down = REPLICAS;
    let Ok(Reply::Key(KeyReply::Stored { answered, .. })) = outage.put(3, "key", "first") else {
        panic!("the put failed");
    };
    assert_eq!((answered.counts(), answered.hints()), ((0, 3), 2));
    outage.put(4, "key", "second").unwrap();
    outage.delete(4, "deleted");
    let expiring = expiring_put("expiring", "value", 5);
    let items = [put("a", "1"), put("b", "2"), put("a", "3"), expiring];
    let batch = batch_request(
        outage.node(3).namespace(DEFAULT_NAMESPACE).unwrap(),
        items.map(BatchItem::Put).into(),
    );
    let Ok(Reply::Batch(results)) = outage.run(3, Level::Quorum, batch) else {
        panic!("the batch failed");
    };
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    let held = outage.intents();
    outage.settle();
    for at in [3, 4] {
        outage.cluster.nodes[at].crash(CrashMode::LoseAll);
    }
    outage.cluster.tell_all();
    assert_eq!(outage.intents(), held);

    outage.down = &[];
    outage.settle();
    assert_eq!(outage.intents(), [0; 5]);
    let values = ["key", "a", "b", "deleted", "expiring"].map(|key| outage.get(key));
    let expected = [Some("second"), Some("3"), Some("2"), None, None];
    assert_eq!(values.each_ref().map(Option::as_deref), expected);
    assert_eq!(outage.cluster.content(0), outage.cluster.content(1));
    assert_eq!(outage.cluster.content(0), outage.cluster.content(2));
}

#[test]
fn later_tombstone_is_kept_until_the_intent_has_arrived() {
    let mut outage = Outage::new();
    outage.down = REPLICAS;
    outage.put(3, "key", "stale").unwrap();
    outage.put(3, "other", "kept").unwrap();
    outage.down = &[3, 4];
    outage.delete(0, "key");
    outage.settle();
    assert_eq!(outage.purge(), 0, "the holders are down");
    assert!(outage.node(0).intents().backlog().gc_delay >= Duration::from_secs(9));

    outage.down = &[];
    outage.settle();
    assert_eq!(outage.purge(), 3);
    assert_eq!(outage.node(0).intents().backlog().gc_delay, Duration::ZERO);
    assert_eq!(outage.get("key"), None);
    assert_eq!(outage.get("other").as_deref(), Some("kept"));
}

#[test]
fn intents_2_delayed_requests_are_rejected_after_the_purge_and_a_restart() {
    let mut outage = Outage::new();
    outage.down = REPLICAS;
    outage.put(3, "key", "stale").unwrap();
    outage.down = &[];
    outage.settle();
    outage.delete(0, "key");
    outage.settle();
    assert_eq!(outage.purge(), 3);
    for world in &mut outage.cluster.nodes {
        world.crash(CrashMode::LoseAll);
    }
    outage.cluster.tell_all();
    let (at, mint) = first_sent(&outage, |one| matches!(one, WriteGroup::MintIntent { .. }));
    let reply = outage.cluster.answer(at, PeerRequest::Group(mint));
    assert_eq!(reply, PeerReply::Obsolete);
    let (at, hold) = first_sent(&outage, |one| matches!(one, WriteGroup::Hold { .. }));
    let reply = outage.cluster.answer(at, PeerRequest::Group(hold));
    assert_eq!(reply, PeerReply::Failed(Failure::Refused));
    assert_eq!(outage.get("key"), None);
}

#[test]
fn rebuilt_replica_takes_the_floor_from_its_source() {
    let mut outage = Outage::new();
    let image = outage.cluster.nodes[2].disk.image(1);
    outage.delete(0, "key");
    outage.settle();
    outage.cluster.restore(2, image);
    let floor = |at| outage.node(at).intents().backlog().floor;
    assert!(floor(2) < floor(0));
    let (cluster, partition) = (&outage.cluster, outage.cluster.partition_of(b"key"));
    cluster.stream(2, partition);
    assert_eq!(floor(2), floor(0));
}

#[test]
fn intent_task_1_intent_is_kept_until_its_write_level_is_reached() {
    let mut outage = Outage::new();
    outage.down = &[0, 1, 2, 4];
    let request = outage.put_request(3, "one", "value");
    outage.run(3, Level::One, request).unwrap();
    outage.down = REPLICAS;
    outage.put(3, "quorum", "value").unwrap();
    outage.down = &[1, 2];
    outage.settle();
    assert_eq!(outage.intents(), [0, 0, 0, 1, 1]);
    let hints = outage.node(4).hints().backlog().count;
    assert_eq!(hints, 0, "a failed delivery stores no hints");
    outage.down = &[2];
    outage.settle();
    assert_eq!(outage.intents(), [0; 5]);
    assert!(outage.get("one").is_some() && outage.get("quorum").is_some());
}

#[test]
fn intent_supersedes_the_unanswered_mint_requests_of_its_write() {
    let mut outage = Outage::new();
    outage.silent = REPLICAS;
    let Ok(Reply::Key(KeyReply::Stored { version, .. })) = outage.put(3, "key", "value") else {
        panic!("the put failed");
    };
    for (at, request) in outage.sent.take() {
        if request.is_mint() {
            match outage.cluster.answer(at, request) {
                PeerReply::Minted(late) => assert!(late < version),
                reply => assert!(matches!(reply, PeerReply::Failed(_)), "{reply:?}"),
            }
        }
    }
    assert_eq!(outage.intents(), [0, 0, 0, 1, 1]);
}

#[test]
fn failures_report_their_cause_and_outcome() {
    let mut outage = Outage::new();
    let policy = policy_with(ConflictPolicy::Siblings);
    let namespace = outage.cluster.nodes[3].create("carts", policy);
    outage.down = REPLICAS;
    let request = delete_request(namespace, bytes("key"), None);
    let siblings = outage.run(3, Level::Quorum, request);
    assert_fails(siblings, Outcome::NotApplied, "depends on the stored value");
    let request = outage.put_request(3, "key", "value");
    let strict = outage.run_as(3, Consistency::default(), request);
    assert_fails(strict, Outcome::NotApplied, "no eligible replica");
    let all = outage.run(3, Level::All, outage.put_request(3, "key", "value"));
    assert_fails(all, Outcome::NotApplied, "only 0 of the 3 required");
    assert_eq!(outage.intents(), [0; 5]);
    outage.down = &[0, 1, 2, 4];
    let partial = outage.put(3, "key", "value");
    assert_fails(partial, Outcome::Unknown, "only 1 of the 2 required");

    let mut sole = Outage::of(Cluster::replicas(1, 2));
    sole.settle();
    sole.down = &[0];
    let result = sole.put(1, "key", "value");
    assert_fails(result, Outcome::NotApplied, "one replica");
}

#[test]
fn intents_of_a_dropped_namespace_are_deleted() {
    let mut outage = Outage::new();
    for world in &outage.cluster.nodes {
        world.create("brief", Policy::default());
    }
    outage.down = REPLICAS;
    let request = delete_request(
        outage.node(3).namespace("brief").unwrap(),
        bytes("key"),
        None,
    );
    outage.run(3, Level::Quorum, request).unwrap();
    let holder = &outage.cluster.nodes[3];
    std::thread::scope(|scope| {
        // The removal waits for the log, which has no thread of its own.
        let removal = scope.spawn(|| holder.node().namespace_admin().remove("brief").unwrap());
        while !removal.is_finished() {
            holder.work();
            std::thread::yield_now();
        }
    });
    outage.settle();
    assert_eq!(outage.intents(), [0, 0, 0, 0, 1]);
}

#[test]
fn leaving_node_accepts_no_intents_and_is_not_released_before_their_delivery() {
    let mut outage = Outage::new();
    outage.down = REPLICAS;
    outage.put(3, "key", "value").unwrap();
    let (node, fewer) = (outage.cluster.id(4), false);
    outage.cluster.must(Command::Leave { node, fewer });
    outage.cluster.tell_all();
    let (_, hold) = first_sent(&outage, |one| matches!(one, WriteGroup::Hold { .. }));
    let reply = outage.cluster.answer(4, PeerRequest::Group(hold));
    assert_eq!(reply, PeerReply::Failed(Failure::Refused));
    let status = |outage: &Outage| {
        let status = StatusResponse::decode(&outage.cluster.status(4, &[]).to_vec()).unwrap();
        (status.hint_free_epoch, status.must_deliver_intents)
    };
    // The delivery may wait for incarnation GC, so the intent must not count as a hint.
    assert_eq!(status(&outage), (outage.cluster.topology.epoch(), true));
    outage.down = &[];
    outage.settle();
    assert_eq!(status(&outage), (outage.cluster.topology.epoch(), false));
}

#[test]
fn floor_1_tombstone_gc_waits_for_a_permanently_failed_node_until_it_is_removed() {
    let mut outage = Outage::new();
    outage.down = &[4];
    let (node, by_operator, fewer) = (outage.cluster.id(4), true, false);
    outage.delete(0, "key");
    for (command, purged) in [
        (Command::MarkPermanentlyFailed { node, by_operator }, 0),
        (Command::Remove { node, fewer }, 3),
    ] {
        outage.cluster.must(command);
        outage.cluster.tell_all();
        outage.settle();
        assert_eq!(outage.purge(), purged);
    }
}

#[test]
fn idle_cluster_writes_nothing_for_its_promises() {
    let outage = Outage::new();
    outage.put(0, "key", "value").unwrap();
    outage.settle();
    let synced = || {
        (0..5)
            .map(|at| outage.node(at).engine().synced())
            .collect::<Vec<_>>()
    };
    let before = synced();
    outage.settle();
    assert_eq!(synced(), before);
}
