//! The calls of this node's clients to shards: their attempts, retries and outcomes.
//!
//! A call is sent to one replica at a time. A replica that is not the leader refuses it without any
//! effect, so the call can go elsewhere. If an attempt ends without a response, only a repeatable
//! request is sent again.
//!
//! Deadlines share one timer. Its sweep looks at every call, but is rare, because nearly all calls
//! end long before their deadline.
//!
//! # Invariants
//! - `calls-1`: a call that is not cancelled has exactly one result, by about its deadline.
//! - `calls-2`: a write fails with a definite error only if none of its attempts can take effect.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use ringwood_lsm::Durability;
use ringwood_protocol::Time;
use ringwood_protocol::topology::GroupId;
use ringwood_types::{NamespaceId, NodeId};
use ringwood_wire::Writer;

use super::interface::ClientId;
use crate::group;
use crate::message::{Item, RequestHead};
use crate::model::Error;
use crate::shard::{RequestId, ShardRequest, ShardResponse};

/// The pause before calls that found no leader are tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The number of refusals after which a call pauses before each further attempt.
const REDIRECTS_MAX: u32 = 2;
/// The bounds of the pause before an unanswered, repeatable request is sent again to its replica.
const RESEND_PAUSE_MIN: Duration = Duration::from_millis(500);
const RESEND_PAUSE_MAX: Duration = Duration::from_secs(4);
/// A replica gives up at most this long before the call's deadline. Its definite error then arrives
/// in time, and the outcome is not unknown.
const RESPONSE_MARGIN: Duration = Duration::from_millis(100);
/// The minimum time between two sweeps.
const SWEEP_INTERVAL: Duration = Duration::from_millis(10);

/// Identifies a call. A client has at most one call to each shard.
pub(super) type CallKey = (ClientId, u16);

/// The unfinished calls.
#[derive(Debug, Default)]
pub(super) struct Calls {
    calls: BTreeMap<CallKey, Call>,
    by_attempt: BTreeMap<RequestId, CallKey>,
    /// The calls to dispatch in this turn.
    ready: Vec<CallKey>,
    /// The calls to dispatch at `retry_at`.
    parked: Vec<CallKey>,
    retry_at: Option<Time>,
    sweep_at: Option<Time>,
    /// Results for the clients.
    pub(super) results: Vec<(CallKey, Result<ShardResponse, Error>)>,
    /// Attempts that their replicas may stop working on.
    pub(super) abandoned: Vec<(GroupId, Attempt)>,
}

/// One request of a client to one shard.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) group: GroupId,
    pub(super) request: ShardRequest,
    durability: Durability,
    deadline: Time,
    /// The number of attempts that have ended without a result.
    pub(super) failures: u32,
    /// The node of the latest such attempt.
    pub(super) failed_at: Option<NodeId>,
    pub(super) attempt: Option<Attempt>,
    /// Whether an attempt other than the current one may take effect.
    is_uncertain: bool,
}

/// The delivery of a call to one replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) id: RequestId,
    pub(super) to: NodeId,
    sent_at: Time,
    resend_at: Option<Time>,
}

impl Call {
    /// Returns the time that a replica gets for an attempt that starts `now`.
    fn timeout(&self, now: Time) -> Duration {
        let left = self.deadline.since(now);
        left - RESPONSE_MARGIN.min(left / 8)
    }

    /// Returns the request for an attempt on this node.
    pub(super) fn to_local(&self, id: RequestId, now: Time) -> group::Request {
        group::Request {
            id,
            body: self.request.clone(),
            deadline: now.after(self.timeout(now)),
            durability: self.durability,
        }
    }

    /// Appends the request for an attempt on another node to a frame.
    pub(super) fn write(&self, id: RequestId, now: Time, frame: &mut Writer) {
        let head = RequestHead {
            id,
            group: self.group,
            timeout_ms: self.timeout(now).as_millis().try_into().unwrap_or(u64::MAX),
            is_buffered: self.durability == Durability::Buffered,
        };
        Item::write_request(frame, &head, &self.request);
    }
}

impl Calls {
    pub(super) fn add(
        &mut self,
        client: ClientId,
        group: GroupId,
        request: ShardRequest,
        durability: Durability,
        deadline: Time,
    ) {
        let call = Call {
            group,
            request,
            durability,
            deadline,
            failures: 0,
            failed_at: None,
            attempt: None,
            is_uncertain: false,
        };
        let key = (client, group.shard);
        self.calls.insert(key, call);
        self.ready.push(key);
        schedule(&mut self.sweep_at, deadline);
    }

    pub(super) fn get(&self, key: CallKey) -> Option<&Call> {
        self.calls.get(&key)
    }

    /// Returns whether the calls have work for the driver in this turn.
    pub(super) const fn has_work(&self) -> bool {
        !(self.ready.is_empty() && self.results.is_empty() && self.abandoned.is_empty())
    }

    /// Exchanges the list of calls to dispatch for the empty list `keys`. Each call must then be
    /// [begun](Self::begin) or [parked](Self::park), unless it has ended or has an attempt.
    pub(super) fn swap_ready(&mut self, keys: &mut Vec<CallKey>) {
        mem::swap(&mut self.ready, keys);
    }

    /// Records that a call was sent to `to`. `may_be_lost` means that it crosses the network.
    pub(super) fn begin(
        &mut self,
        now: Time,
        key: CallKey,
        (id, to): (RequestId, NodeId),
        may_be_lost: bool,
    ) {
        let Some(call) = self.calls.get_mut(&key) else {
            return;
        };
        let is_resent = may_be_lost && call.request.is_repeatable();
        let resend_at = is_resent.then(|| now.after(RESEND_PAUSE_MIN));
        call.attempt = Some(Attempt {
            id,
            to,
            sent_at: now,
            resend_at,
        });
        self.by_attempt.insert(id, key);
        if let Some(at) = resend_at {
            schedule(&mut self.sweep_at, at);
        }
    }

    /// Makes a call wait, because no replica can take it now.
    pub(super) fn park(&mut self, now: Time, key: CallKey) {
        self.parked.push(key);
        schedule(&mut self.retry_at, now.after(RETRY_PAUSE));
    }

    /// Ends the pause of all parked calls.
    pub(super) fn retry_parked(&mut self) {
        self.ready.append(&mut self.parked);
        self.retry_at = None;
    }

    /// Handles the response of `from` to an attempt. Returns the call's group if the response shows
    /// that `from` is its leader.
    pub(super) fn on_response(
        &mut self,
        now: Time,
        (id, from): (RequestId, NodeId),
        result: Result<ShardResponse, Error>,
    ) -> Option<GroupId> {
        let key = self.by_attempt.remove(&id)?;
        let call = self.calls.get_mut(&key)?;
        call.attempt = None;
        match result {
            Err(Error::NotLeader) => self.retry(now, key, from),
            Err(Error::OutcomeUnknown) if call.request.is_repeatable() => {
                call.is_uncertain = true;
                self.retry(now, key, from);
            }
            result => {
                let led = (result.is_ok() && call.request.needs_leader()).then_some(call.group);
                self.finish(key, result);
                return led;
            }
        }
        None
    }

    /// Ends the attempts whose responses will not come. `is_affected` gets their group and replica.
    pub(super) fn interrupt(&mut self, now: Time, is_affected: impl Fn(GroupId, NodeId) -> bool) {
        let affected = self.calls.values().filter_map(|call| {
            let attempt = call.attempt?;
            is_affected(call.group, attempt.to).then_some((attempt.id, attempt.to))
        });
        for attempt in affected.collect::<Vec<_>>() {
            self.on_response(now, attempt, Err(Error::OutcomeUnknown));
        }
    }

    /// Fails the calls to a namespace that no longer exists.
    pub(super) fn fail_namespace(&mut self, namespace: NamespaceId) {
        for key in self.keys_where(|call| call.group.namespace == namespace) {
            self.finish(key, Err(Error::NoLeader));
        }
    }

    /// Forgets the calls of a client.
    pub(super) fn cancel(&mut self, client: ClientId) {
        while let Some((&key, _)) = self.calls.range((client, 0)..=(client, u16::MAX)).next() {
            self.remove(key);
        }
    }

    /// Runs the timers that are due. Returns the calls whose current attempt must be sent again.
    pub(super) fn wake(&mut self, now: Time) -> Vec<CallKey> {
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_parked();
        }
        if self.sweep_at.take_if(|at| *at <= now).is_none() {
            return Vec::new();
        }
        for key in self.keys_where(|call| call.deadline <= now) {
            let call = &self.calls[&key];
            let error = match call.attempt.is_some() && call.failures == 0 {
                true => Error::TimedOut,
                false => Error::NoLeader,
            };
            self.finish(key, Err(error));
        }
        let (mut resent, mut next) = (Vec::new(), None);
        for (&key, call) in &mut self.calls {
            schedule(&mut next, call.deadline);
            let Some(Attempt {
                sent_at,
                resend_at: Some(resend_at),
                ..
            }) = &mut call.attempt
            else {
                continue;
            };
            if *resend_at <= now {
                *resend_at = now.after(now.since(*sent_at).min(RESEND_PAUSE_MAX));
                // The replica may run the request twice, and only the second response may arrive.
                call.is_uncertain = true;
                resent.push(key);
            }
            schedule(&mut next, *resend_at);
        }
        self.sweep_at = next.map(|at| at.max(now.after(SWEEP_INTERVAL)));
        resent
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.retry_at.into_iter().chain(self.sweep_at).min()
    }

    fn retry(&mut self, now: Time, key: CallKey, failed_at: NodeId) {
        let Some(call) = self.calls.get_mut(&key) else {
            return;
        };
        call.failures = call.failures.saturating_add(1);
        call.failed_at = Some(failed_at);
        match call.failures <= REDIRECTS_MAX {
            true => self.ready.push(key),
            false => self.park(now, key),
        }
    }

    fn finish(&mut self, key: CallKey, result: Result<ShardResponse, Error>) {
        let Some(call) = self.remove(key) else {
            return;
        };
        // INVARIANT calls-2. A reused idempotency key stops every attempt alike.
        let may_apply = call.is_uncertain || call.attempt.is_some();
        let result = result.map_err(|error| match error {
            Error::IdempotencyKeyReused => error,
            _ if may_apply && call.request.is_write() => Error::OutcomeUnknown,
            error => error,
        });
        self.results.push((key, result));
    }

    fn remove(&mut self, key: CallKey) -> Option<Call> {
        let call = self.calls.remove(&key)?;
        if let Some(attempt) = call.attempt {
            self.by_attempt.remove(&attempt.id);
            self.abandoned.push((call.group, attempt));
        }
        Some(call)
    }

    fn keys_where(&self, is_wanted: impl Fn(&Call) -> bool) -> Vec<CallKey> {
        let wanted = self.calls.iter().filter(|(_, call)| is_wanted(call));
        wanted.map(|(&key, _)| key).collect()
    }
}

/// Makes `timer` fire no later than `at`.
fn schedule(timer: &mut Option<Time>, at: Time) {
    *timer = Some(timer.map_or(at, |due| due.min(at)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Operation, ReadMode, Transaction};

    const GROUP: GroupId = GroupId {
        namespace: NamespaceId::new(2),
        shard: 0,
    };
    const KEY: CallKey = (1, 0);
    const PEER: NodeId = NodeId::new(9);
    const DEADLINE: Time = Time::from_micros(5_000_000);

    fn put(idempotency_key: Option<&'static str>) -> ShardRequest {
        let mut transaction = Transaction::of(Operation::put("k".into(), "v".into()));
        if let Some(key) = idempotency_key {
            transaction = transaction.with_idempotency_key(key.into());
        }
        ShardRequest::Transact { transaction }
    }

    /// Gives each attempt the next of `errors`, or no response for `None`, and returns the result.
    fn outcome(request: ShardRequest, errors: &[Option<Error>]) -> Error {
        let mut calls = Calls::default();
        calls.add(KEY.0, GROUP, request, Durability::Synced, DEADLINE);
        for (id, error) in (0..).zip(errors) {
            assert_eq!(mem::take(&mut calls.ready), [KEY]);
            calls.begin(Time::ZERO, KEY, (id, PEER), true);
            if let Some(error) = error {
                calls.on_response(Time::ZERO, (id, PEER), Err(error.clone()));
            }
        }
        calls.wake(DEADLINE);
        assert!(calls.calls.is_empty() && calls.by_attempt.is_empty());
        assert_eq!(calls.results.len(), 1, "calls-1");
        calls.results.remove(0).1.unwrap_err()
    }

    #[test]
    fn calls_2_write_fails_definitely_only_if_no_attempt_can_apply() {
        use Error::{DiskFull, NoLeader, NotLeader, OutcomeUnknown};
        let (refused, lost) = (Some(NotLeader), Some(OutcomeUnknown));
        for (key, errors, expected) in [
            (None, vec![], NoLeader),
            (None, vec![refused.clone()], NoLeader),
            (None, vec![refused.clone(), Some(DiskFull)], DiskFull),
            (None, vec![refused.clone(), None], OutcomeUnknown),
            (None, vec![lost.clone()], OutcomeUnknown),
            (Some("i"), vec![lost.clone(), refused], OutcomeUnknown),
            (Some("i"), vec![lost, Some(DiskFull)], OutcomeUnknown),
        ] {
            assert_eq!(outcome(put(key), &errors), expected, "{errors:?}");
        }
    }

    #[test]
    fn read_never_has_an_unknown_outcome() {
        let get = || ShardRequest::Get {
            key: "k".into(),
            mode: ReadMode::Leader,
        };
        assert_eq!(outcome(get(), &[None]), Error::TimedOut);
        let lost = Some(Error::OutcomeUnknown);
        assert_eq!(outcome(get(), &[lost]), Error::NoLeader);
    }

    #[test]
    fn only_a_repeatable_request_is_sent_again() {
        for (key, expected) in [(None, 0), (Some("i"), 4)] {
            let mut calls = Calls::default();
            calls.add(KEY.0, GROUP, put(key), Durability::Synced, DEADLINE);
            calls.begin(Time::ZERO, KEY, (1, PEER), true);
            let mut resent = 0;
            while let Some(at) = calls.next_deadline() {
                resent += calls.wake(at).len();
            }
            assert_eq!(resent, expected);
        }
    }
}
