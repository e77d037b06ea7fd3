//! The retry rules of one call, as a state machine without I/O.
//!
//! # Invariants
//! - `retry-1`: after an attempt with an unknown outcome, a write is sent again only if a second
//!   copy has no further effect.
//! - `retry-2`: the outcome of an error covers all attempts. A later `not_applied` does not settle
//!   an earlier unknown outcome.

use std::time::Duration;

use ringwood_api::error::{Code, Outcome};
use tokio::time::Instant;

use super::attempt::Failure;
use super::call::{Call, Effect};
use crate::config::Config;
use crate::error::{Error, ErrorKind};
use crate::time::{after, backoff};

const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A retry with less time than this would only replace an informative error with a timeout.
const ATTEMPT_MIN: Duration = Duration::from_millis(5);
/// Half of the time for which a shard remembers an idempotency key.
const KEY_LIFETIME: Duration = Duration::from_secs(300);
/// The failures of nodes after which a retry on another node also pauses.
const IMMEDIATE_FAILOVERS: u32 = 2;

/// The step after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    RetryAt(Instant),
    /// Find out the mode of the namespace, and call [`Retry::after_mode_check`].
    RetryIfStrong,
    Stop,
}

pub(super) struct Retry {
    pub(super) deadline: Instant,
    started: Instant,
    effect: Effect,
    /// Without retries, the call only fails over, and tries each node once.
    retries: bool,
    attempt_timeout: Duration,
    /// The time after which the next hedged attempt starts.
    hedge_after: Option<Duration>,
    failures: u32,
    /// An earlier attempt may have taken effect.
    is_in_doubt: bool,
    /// The latest transient rejection, unless its node has failed in another way since.
    rejection: Option<Error>,
}

impl Retry {
    pub(super) fn new(call: &Call, config: &Config, now: Instant, timeout: Duration) -> Self {
        let retries = config.retries && call.retries;
        let hedges = retries && call.hedges && !call.is_write();
        let is_repeatable = matches!(call.effect, Effect::Keyed | Effect::Idempotent);
        // If its node hangs, a write that can be repeated keeps time for another node.
        let share = match retries && is_repeatable {
            true => timeout / 2,
            false => timeout,
        };
        let hedge_after = Some(config.hedge_after).filter(|&wait| hedges && wait < Duration::MAX);
        Self {
            deadline: after(now, timeout.saturating_add(call.server_wait)),
            started: now,
            effect: call.effect,
            retries,
            attempt_timeout: (config.attempt_timeout.min(share)).saturating_add(call.server_wait),
            hedge_after: hedge_after.map(|wait| wait.min(timeout / 4)),
            failures: 0,
            is_in_doubt: false,
            rejection: None,
        }
    }

    /// Returns the deadline of an attempt that starts at `now`.
    pub(super) fn attempt_deadline(&self, now: Instant) -> Instant {
        after(now, self.attempt_timeout).min(self.deadline)
    }

    /// Returns when to start another attempt if the one that starts at `now` has not ended.
    pub(super) fn hedge_at(&self, now: Instant) -> Option<Instant> {
        self.in_time(after(now, self.hedge_after?))
    }

    /// Decides the next step. `has_untried` is whether a node remains that the call has not tried.
    pub(super) fn after(&mut self, failure: &Failure, has_untried: bool, now: Instant) -> Next {
        let error = &failure.error;
        self.failures += 1;
        self.is_in_doubt |= error.outcome() == Outcome::Unknown;
        if error.kind() == ErrorKind::Rejected && error.is_transient() {
            self.rejection = Some(error.clone());
        } else {
            self.rejection
                .take_if(|earlier| earlier.address() == error.address());
        }
        let fails_over = error.is_node_failure() && has_untried;
        let may_retry = fails_over || (self.retries && is_worth_retrying(failure));
        // INVARIANT retry-1
        match (error.outcome(), self.effect) {
            _ if !may_retry => Next::Stop,
            (Outcome::Applied, _) | (Outcome::Unknown, Effect::Write) => Next::Stop,
            (Outcome::Unknown, _) if !self.retries => Next::Stop,
            (Outcome::Unknown, Effect::KeyedIfStrong) => Next::RetryIfStrong,
            _ if fails_over && (self.failures <= IMMEDIATE_FAILOVERS || !self.retries) => {
                self.retry_at(now)
            }
            // Only a rate limit has a known end. Other errors always suggest one second.
            _ => {
                let wait = error.retry_after().filter(|_| error.is(Code::RateLimited));
                self.retry_at(after(now, wait.unwrap_or_default()) + self.pause())
            }
        }
    }

    pub(super) fn after_mode_check(&mut self, is_strong: bool, now: Instant) -> Next {
        if !is_strong {
            return Next::Stop;
        }
        self.effect = Effect::Keyed;
        self.retry_at(now + self.pause())
    }

    /// Returns the error of the whole call, given that of its last attempt.
    pub(super) fn conclude(&self, error: Error) -> Error {
        // The response of a running node explains more than the absence of another node.
        let error = match &self.rejection {
            Some(rejection) if error.kind() == ErrorKind::Unreachable => rejection.clone(),
            _ => error,
        };
        // A shard records a failed condition under the idempotency key, which settles all attempts.
        let is_settled = self.effect == Effect::Keyed && error.is(Code::PreconditionFailed);
        // INVARIANT retry-2
        match self.is_in_doubt && !is_settled && error.outcome() == Outcome::NotApplied {
            true => error.with_outcome(Outcome::Unknown),
            false => error,
        }
    }

    /// Returns whether an earlier attempt may have had an effect that a successful one does not
    /// report.
    pub(super) fn is_unsettled(&self) -> bool {
        self.is_in_doubt && self.effect != Effect::Keyed
    }

    fn pause(&self) -> Duration {
        backoff(PAUSE_FIRST, PAUSE_MAX, self.failures - 1)
    }

    fn retry_at(&self, time: Instant) -> Next {
        let key_expires = self.is_in_doubt && time - self.started > KEY_LIFETIME;
        let time = self.in_time(time).filter(|_| !key_expires);
        time.map_or(Next::Stop, Next::RetryAt)
    }

    fn in_time(&self, start: Instant) -> Option<Instant> {
        (start + ATTEMPT_MIN < self.deadline).then_some(start)
    }
}

fn is_worth_retrying(Failure { error, node_lags }: &Failure) -> bool {
    match error.code() {
        // These last until an operator or another client acts.
        Some(Code::DiskFull | Code::LockHeld) => false,
        // The namespace may have been created through another node a moment ago.
        Some(Code::NamespaceNotFound) => *node_lags,
        _ => error.is_transient(),
    }
}
