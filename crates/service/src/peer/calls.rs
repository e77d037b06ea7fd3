//! Questions that wait for an answer, on one connection.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringwood_protocol::coordinator::Failure;
use ringwood_wire::Kind;
use tokio::sync::oneshot;

/// The answer's payload, or why there is none.
pub(super) type Outcome = Result<Vec<u8>, Failure>;

/// Questions that wait, by their numbers.
#[derive(Debug, Default)]
pub(super) struct Calls(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    waiting: HashMap<u64, Waiting>,
    last: u64,
}

#[derive(Debug)]
struct Waiting {
    /// INVARIANT peers-1: set before its first byte is written, never taken back.
    is_sent: bool,
    /// The kind that answers it.
    kind: Kind,
    answer: oneshot::Sender<Outcome>,
}

impl Calls {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A new question, to be answered by a message of this kind.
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

    /// From now on it counts as sent. Whether somebody still waits for it: if not, it is not to be sent.
    pub(super) fn is_sent_now(&self, number: u64) -> bool {
        match self.lock().waiting.get_mut(&number) {
            Some(waiting) => {
                waiting.is_sent = true;
                true
            }
            None => false,
        }
    }

    /// Hands an answer to whoever waits for it, if anybody still does. `kind` is none where the question was not
    /// looked at. Whether it was asked for: if not, the other side makes things up.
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
            // Whoever asked may be gone just now.
            let _ = waiting.answer.send(outcome);
        }
        true
    }

    /// Whether nobody waits.
    pub(super) fn are_none(&self) -> bool {
        self.lock().waiting.is_empty()
    }

    /// Fails all that waits.
    pub(super) fn fail(&self) {
        let failed = std::mem::take(&mut self.lock().waiting);
        for waiting in failed.into_values() {
            let _ = waiting.answer.send(Err(failure(waiting.is_sent)));
        }
    }

    /// Fails a question that was not sent.
    pub(super) fn turn_away(&self, number: u64) {
        let waiting = self.lock().waiting.remove(&number);
        if let Some(waiting) = waiting {
            let _ = waiting.answer.send(Err(Failure::Unreachable));
        }
    }
}

/// What it means that no answer will come.
fn failure(is_sent: bool) -> Failure {
    match is_sent {
        true => Failure::Silent,
        false => Failure::Unreachable,
    }
}

/// A caller that waits. Once it is gone, its question is not sent any more.
pub(super) struct Caller<'a> {
    calls: &'a Calls,
    pub(super) number: u64,
}

impl Caller<'_> {
    /// Stops waiting. What that means, `None` where the answer is already there.
    pub(super) fn give_up(&self) -> Option<Failure> {
        let waiting = self.calls.lock().waiting.remove(&self.number);
        waiting.map(|waiting| failure(waiting.is_sent))
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        self.give_up();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_3_only_what_was_sent_can_be_answered_and_that_may_be_late() {
        let calls = Calls::default();
        let answer = |number| calls.settle(number, Some(Kind::ReplicaReply), Ok(Vec::new()));
        let (caller, _answered) = calls.open(Kind::ReplicaReply);
        assert!(!answer(caller.number), "it is not sent yet");
        assert!(!answer(caller.number + 1), "nobody has asked that");
        assert!(calls.is_sent_now(caller.number));
        assert_eq!(caller.give_up(), Some(Failure::Silent));
        assert!(answer(caller.number), "it breaks no connection");
    }
}
