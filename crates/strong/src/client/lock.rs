//! Acquires a lock, and waits for it if it is taken.
//!
//! A lock is a key that is attached to its holder's lease. The client repeats two steps until it has
//! the lock or its time is up:
//!
//! 1. Try to create the key. The shard checks the lease in the same step, so a waiter whose lease has
//!    ended can never acquire the lock.
//! 2. If the key exists, wait in the leader's queue for that key. Reaching the front of the queue
//!    grants nothing by itself; it only starts the next attempt.
//!
//! The position in the queue belongs to the lease, so a client that repeats its request keeps it.

use std::time::Duration;

use bytes::Bytes;
use ringwood_protocol::Time;

use crate::model::{
    Error, OpResult, Operation, QueueRequest, Transaction, Verdict, Waiter, WaiterId, Want,
};
use crate::shard::{ShardRequest, ShardResponse};

use super::layout::Layout;
use super::request::{LockRequest, Response, end_of_wait, millis_until};
use super::{Call, Outcome, rules};

/// The longest time between two attempts. It bounds how late a waiter learns that its own lease has
/// ended, or that the replica at which it waits is cut off.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The time between two attempts if the shard refuses the wait, as when its queues are full.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct LockWait {
    pub(super) layout: Layout,
    attempt: Transaction,
    key: Bytes,
    waiter: Waiter,
    wait_until: Time,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Trying,
    /// The wait for the turn is running. The verdict is that of the latest attempt.
    Queued(Verdict),
    Sleeping(Time),
}

impl LockWait {
    pub(super) fn start(
        now: Time,
        layout: &Layout,
        request: LockRequest,
        deadline: Time,
        calls: &mut Vec<Call>,
    ) -> Result<Self, Error> {
        let LockRequest {
            key,
            lease,
            value,
            wait,
            term,
        } = request;
        let mut lock = Self {
            layout: layout.clone(),
            key: key.clone(),
            waiter: Waiter {
                id: WaiterId::of_lock(&key, lease),
                keys: vec![key.clone()],
                want: Want::Absent,
            },
            attempt: Transaction {
                term,
                ..Transaction::of(Operation::Lock { key, lease, value })
            },
            wait_until: end_of_wait(now, wait, deadline),
            stage: Stage::Trying,
        };
        lock.attempt.validate(&layout.sharding)?;
        rules::check(&lock.attempt, &layout.sharding)?;
        lock.wake(calls);
        Ok(lock)
    }

    pub(super) fn on_response(
        &mut self,
        now: Time,
        result: Result<ShardResponse, Error>,
        calls: &mut Vec<Call>,
    ) -> Option<Outcome> {
        let may_wait = now < self.wait_until;
        match (&self.stage, result) {
            (Stage::Queued(_), Ok(ShardResponse::Turn { has_come: true })) => self.wake(calls),
            (Stage::Queued(busy), _) if !may_wait => {
                return Some(Ok(Response::Verdict(busy.clone())));
            }
            (Stage::Queued(_), Ok(_)) | (_, Err(Error::Moved)) => self.wake(calls),
            (Stage::Queued(_), Err(_)) => {
                self.stage = Stage::Sleeping(now.after(POLL_INTERVAL).min(self.wait_until));
            }
            (_, Ok(ShardResponse::Verdict { verdict })) => match verdict.results[..] {
                [OpResult::Busy { .. }] if may_wait => self.enqueue(now, verdict, calls),
                _ => return Some(Ok(Response::Verdict(verdict))),
            },
            (_, Ok(_)) => return Some(Err(Error::OutcomeUnknown)),
            (_, Err(error)) => return Some(Err(error)),
        }
        None
    }

    /// Tries to acquire the lock.
    pub(super) fn wake(&mut self, calls: &mut Vec<Call>) {
        let transaction = self.attempt.clone();
        self.call(ShardRequest::Transact { transaction }, calls);
        self.stage = Stage::Trying;
    }

    pub(super) const fn next_deadline(&self) -> Option<Time> {
        match self.stage {
            Stage::Sleeping(until) => Some(until),
            _ => None,
        }
    }

    fn enqueue(&mut self, now: Time, busy: Verdict, calls: &mut Vec<Call>) {
        let wait_ms = millis_until(now, now.after(QUEUE_WAIT_MAX).min(self.wait_until));
        let waiter = self.waiter.clone();
        let request = QueueRequest::Wait { waiter, wait_ms };
        self.call(ShardRequest::Queue { request }, calls);
        self.stage = Stage::Queued(busy);
    }

    fn call(&self, request: ShardRequest, calls: &mut Vec<Call>) {
        let shard = self.layout.sharding.of_key(&self.key);
        calls.push(Call { shard, request });
    }
}
