//! The table of outstanding requests on one connection, which matches responses to their callers.
//!
//! It also tracks whether each request has been sent. That decides whether a failure means "not
//! executed" or "outcome unknown" (`peers-1`).

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringwood_protocol::quorum::Failure;
use ringwood_wire::Kind;
use tokio::sync::oneshot;

/// The payload of the response, or the reason why there is none.
pub(super) type Outcome = Result<Vec<u8>, Failure>;

/// Outstanding requests by request number.
#[derive(Debug, Default)]
pub(super) struct Calls(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    waiting: BTreeMap<u64, Waiting>,
    last: u64,
}

#[derive(Debug)]
struct Waiting {
    /// INVARIANT peers-1: set before the request's first byte is written, and never cleared.
    is_sent: bool,
    /// The expected kind of the response.
    kind: Kind,
    answer: oneshot::Sender<Outcome>,
}

impl Calls {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a request that expects a response of `kind`.
    pub(super) fn open(&self, kind: Kind) -> (Caller<'_>, oneshot::Receiver<Outcome>) {
        let (answer, answered) = oneshot::channel();
        let mut table = self.lock();
        table.last += 1;
        let number = table.last;
        let waiting = Waiting {
            is_sent: false,
            kind,
            answer,
        };
        table.waiting.insert(number, waiting);
        let calls = self;
        (Caller { calls, number }, answered)
    }

    /// Marks a request as sent. Returns `false` if its caller has stopped waiting; the request must
    /// then not be sent.
    pub(super) fn mark_sent(&self, number: u64) -> bool {
        match self.lock().waiting.get_mut(&number) {
            Some(waiting) => {
                waiting.is_sent = true;
                true
            }
            None => false,
        }
    }

    /// Passes a response to its caller, if the caller is still waiting. `kind` is `None` for a
    /// transport-level error response.
    ///
    /// Returns `false` if the response matches no sent request, which is a protocol violation.
    pub(super) fn settle(&self, number: u64, kind: Option<Kind>, outcome: Outcome) -> bool {
        let waiting = {
            let mut table = self.lock();
            match table.waiting.get(&number) {
                Some(waiting) if !waiting.is_sent => return false,
                Some(waiting) if kind.is_some_and(|kind| kind != waiting.kind) => return false,
                Some(_) => table.waiting.remove(&number),
                None => return number <= table.last,
            }
        };
        if let Some(waiting) = waiting {
            // The caller may have just stopped waiting.
            let _ = waiting.answer.send(outcome);
        }
        true
    }

    /// Returns whether no request is outstanding.
    pub(super) fn is_empty(&self) -> bool {
        self.lock().waiting.is_empty()
    }

    /// Fails all outstanding requests.
    pub(super) fn fail(&self) {
        let failed = std::mem::take(&mut self.lock().waiting);
        for waiting in failed.into_values() {
            let _ = waiting.answer.send(Err(failure(waiting.is_sent)));
        }
    }

    /// Fails a request that was not sent.
    pub(super) fn fail_unsent(&self, number: u64) {
        let waiting = self.lock().waiting.remove(&number);
        if let Some(waiting) = waiting {
            let _ = waiting.answer.send(Err(Failure::Unreachable));
        }
    }
}

/// Returns the failure for a request that will get no response.
fn failure(is_sent: bool) -> Failure {
    match is_sent {
        true => Failure::NoResponse,
        false => Failure::Unreachable,
    }
}

/// The caller's registration. Dropping it cancels the request if it has not been sent.
pub(super) struct Caller<'a> {
    calls: &'a Calls,
    pub(super) number: u64,
}

impl Caller<'_> {
    /// Stops waiting and returns the resulting failure, or `None` if the response has already
    /// arrived.
    pub(super) fn cancel(&self) -> Option<Failure> {
        let waiting = self.calls.lock().waiting.remove(&self.number);
        waiting.map(|waiting| failure(waiting.is_sent))
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        self.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_3_only_sent_requests_accept_a_response_even_a_late_one() {
        let calls = Calls::default();
        let answer = |number| calls.settle(number, Some(Kind::ReplicaReply), Ok(Vec::new()));
        let (caller, _answered) = calls.open(Kind::ReplicaReply);
        assert!(!answer(caller.number), "it is not sent yet");
        assert!(!answer(caller.number + 1), "nobody has asked that");
        assert!(calls.mark_sent(caller.number));
        assert_eq!(caller.cancel(), Some(Failure::NoResponse));
        assert!(answer(caller.number), "it breaks no connection");
    }
}
