//! Tests of the client, with the responses of the shards scripted or computed by the test.

mod merges;
mod scan;
mod splits;
mod subscription;
mod watch;

use std::mem;
use std::time::Duration;

use bytes::Bytes;
use ringwood_types::{NamespaceId, PartitionCount, Routing};

use super::*;
use crate::model::{
    KeyRange, LeaseId, Limit, OpResult, Operation, Page, Record, Revision, Sharding, Transaction,
    Verdict, limits,
};

const A: ShardId = ShardId::new(0);
const B: ShardId = ShardId::new(1);

fn layout(shards: u32) -> Layout {
    let shards = PartitionCount::new(shards).unwrap();
    Layout {
        namespace: NamespaceId::new(1),
        sharding: Sharding::new(shards, 1, Routing::Before(b'/')),
    }
}

/// Returns a key in `shard` of a namespace with two shards.
fn key(shard: ShardId) -> Bytes {
    let mut keys = (0..).map(|n| Bytes::from(format!("key{n}")));
    keys.find(|key| layout(2).sharding.of_key(key) == shard)
        .unwrap()
}

fn verdict(results: Vec<OpResult>) -> Verdict {
    Verdict {
        results,
        ..Verdict::default()
    }
}

fn results(results: Vec<OpResult>) -> Result<ShardResponse, Error> {
    let verdict = verdict(results);
    Ok(ShardResponse::Verdict { verdict })
}

/// A client with its clock and the calls that the test has not taken yet.
struct Running {
    client: Client,
    now: Time,
    calls: Vec<Call>,
}

impl Running {
    fn start(layout: &Layout, request: Request) -> Result<Self, Error> {
        let (now, mut calls) = (Time::ZERO, Vec::new());
        let deadline = now.after(Duration::from_secs(60));
        let client = Client::start(now, layout, request, deadline, &mut calls)?;
        Ok(Self { client, now, calls })
    }

    fn take_calls(&mut self) -> Vec<Call> {
        mem::take(&mut self.calls)
    }

    fn respond(&mut self, shard: ShardId, result: Result<ShardResponse, Error>) -> Option<Outcome> {
        self.client
            .on_response(self.now, shard, result, &mut self.calls)
    }

    fn wake(&mut self) -> Option<Outcome> {
        self.now = self.client.next_deadline().unwrap();
        self.client.wake(self.now, &mut self.calls)
    }
}

fn on_both_shards(independent: bool) -> Request {
    let then = [B, A, B].map(|shard| Operation::Get { key: key(shard) });
    let transaction = Transaction {
        then: then.to_vec(),
        independent,
        ..Transaction::default()
    };
    Request::Transact(transaction.with_idempotency_key("id".into()))
}

#[test]
fn transaction_goes_whole_to_the_shard_of_its_first_key() {
    let mut running = Running::start(&layout(2), on_both_shards(false)).unwrap();
    assert!(matches!(running.take_calls()[..], [Call { shard: B, .. }]));
    let unknown = running.respond(B, Err(Error::OutcomeUnknown));
    assert_eq!(unknown, Some(Err(Error::OutcomeUnknown)));
}

#[test]
fn batch_reports_the_outcome_of_each_shard_in_the_order_of_its_items() {
    let mut running = Running::start(&layout(2), on_both_shards(true)).unwrap();
    let has_key = |call: &Call| matches!(&call.request, ShardRequest::Transact { transaction } if transaction.idempotency.is_some());
    assert_eq!(running.take_calls().into_iter().filter(has_key).count(), 2);
    let large = OpResult::Got {
        record: Some(Record {
            value: vec![0; limits::RESULTS_LEN_MAX].into(),
            ..Record::default()
        }),
    };
    assert!(
        running
            .respond(B, results(vec![large.clone(), large.clone()]))
            .is_none()
    );
    let [unknown, too_large] =
        [Error::OutcomeUnknown, Limit::ResultsLen.into()].map(|error| OpResult::Failed { error });
    let expected = Response::Verdict(verdict(vec![large, unknown, too_large]));
    assert!(running.respond(A, Err(Error::OutcomeUnknown)) == Some(Ok(expected)));
}

fn wait_for_lock(seconds: u64) -> Running {
    let request = LockRequest {
        key: key(A),
        lease: LeaseId::new(1),
        value: Bytes::new(),
        wait: Duration::from_secs(seconds),
        term: 0,
    };
    Running::start(&layout(1), Request::Lock(request)).unwrap()
}

const BUSY: OpResult = OpResult::Busy {
    token: Revision::new(3),
};

const NOT_YET: ShardResponse = ShardResponse::Turn { has_come: false };

#[test]
fn lock_waiter_tries_again_after_a_wait_in_the_queue_or_a_pause() {
    let mut running = wait_for_lock(5);
    let attempt = running.take_calls();
    for is_queued in [true, false] {
        assert_eq!(running.respond(A, results(vec![BUSY])), None);
        let wait = running.take_calls().remove(0).request;
        assert!(matches!(wait, ShardRequest::Queue { .. }));
        if is_queued {
            assert_eq!(running.respond(A, Ok(NOT_YET)), None);
        } else {
            assert_eq!(running.respond(A, Err(Error::NoLeader)), None);
            assert_eq!((running.calls.len(), running.wake()), (0, None));
        }
        assert_eq!(running.take_calls(), attempt);
    }
    let lease = LeaseId::new(1);
    let ended = running.respond(A, Err(Error::LeaseNotFound { lease }));
    assert_eq!(ended, Some(Err(Error::LeaseNotFound { lease })));
}

#[test]
fn lock_waiter_reports_the_holder_when_its_wait_ends() {
    let busy = Some(Ok(Response::Verdict(verdict(vec![BUSY]))));
    assert_eq!(wait_for_lock(0).respond(A, results(vec![BUSY])), busy);

    let mut running = wait_for_lock(1);
    assert_eq!(running.respond(A, results(vec![BUSY])), None);
    running.now = running.now.after(Duration::from_secs(1));
    assert_eq!(running.respond(A, Ok(NOT_YET)), busy);
}

#[test]
fn range_within_one_routing_group_has_one_shard() {
    let range = |start: &'static str, end: &'static str| KeyRange {
        start: start.into(),
        end: Some(end.into()),
    };
    for (range, shards) in [
        (KeyRange::key("a".into()), 1),
        (KeyRange::prefix("a/".into()), 1),
        (range("a/b", "a/x"), 1),
        (KeyRange::prefix("a".into()), 8),
        (range("a/b", "b/x"), 8),
        (KeyRange::after(b"a/b"), 8),
    ] {
        let found = layout(8).sharding.of_range(&range);
        assert_eq!(found.len(), shards, "{range:?}");
        assert!(found.contains(&layout(8).sharding.of_key(&range.start)));
    }
}
