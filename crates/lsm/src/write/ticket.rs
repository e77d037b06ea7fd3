//! Tickets: futures for submitted writes.
//!
//! All writes of a commit group share one [`GroupOutcome`]. A [`Ticket`] holds that outcome and the
//! offset of its batch within the group, from which it computes the batch's sequence number.

use std::fmt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll, Waker};

use crate::error::{Error, Result};
use crate::key::SeqNo;
use crate::util::sync::{Mutex, MutexGuard, OnceLock};

type Callback = Box<dyn FnOnce(Result<SeqNo>) + Send>;

/// The result of one commit group, shared by the tickets of its members.
#[derive(Default)]
pub(crate) struct GroupOutcome {
    /// The group's first sequence number, or its error. Blocked threads wait on this cell, and one
    /// system call wakes them all.
    first_seq: OnceLock<Result<SeqNo, Error>>,
    waiters: Mutex<Waiters>,
}

#[derive(Default)]
struct Waiters {
    wakers: Vec<Waker>,
    callbacks: Vec<(u64, Callback)>,
}

/// The wakers and callbacks to invoke for a completed group.
///
/// They are user code and may write, wait or drop the store, so they must run while no lock of the
/// store is held.
#[must_use = "awaited tickets are woken only when this is delivered"]
pub(crate) struct Notifications {
    outcome: Arc<GroupOutcome>,
    wakers: Vec<Waker>,
    callbacks: Vec<(u64, Callback)>,
}

impl Notifications {
    /// Whether delivery may block. Callbacks may block; wakers must not.
    pub(crate) fn may_block(&self) -> bool {
        !self.callbacks.is_empty()
    }

    pub(crate) fn deliver(self) {
        // A panic must not prevent the other notifications or end the log thread. The panic hook
        // has already printed it.
        for waker in self.wakers {
            let _ = catch_unwind(AssertUnwindSafe(|| waker.wake()));
        }
        for (offset, callback) in self.callbacks {
            let result = self.outcome.result(offset);
            let _ = catch_unwind(AssertUnwindSafe(|| callback(result)));
        }
    }
}

impl fmt::Debug for Notifications {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Calls")
            .field("wakers", &self.wakers.len())
            .field("callbacks", &self.callbacks.len())
            .finish_non_exhaustive()
    }
}

impl GroupOutcome {
    /// Sets the result and wakes the blocked threads. Returns the pending wakers and callbacks, if
    /// any. Must be called exactly once.
    pub(crate) fn complete(
        self: &Arc<Self>,
        first_seq: Result<SeqNo, Error>,
    ) -> Option<Notifications> {
        self.first_seq
            .set(first_seq)
            .expect("a group completes once");
        // ORDER: a thread that takes the lock after this sees the result and does not register.
        let Waiters { wakers, callbacks } = std::mem::take(&mut *self.lock());
        let wanted = !(wakers.is_empty() && callbacks.is_empty());
        wanted.then(|| Notifications {
            outcome: Arc::clone(self),
            wakers,
            callbacks,
        })
    }

    pub(crate) fn is_done(&self) -> bool {
        self.first_seq.get().is_some()
    }

    /// The result for the member whose last change has index `offset` in the group.
    fn result(&self, offset: u64) -> Result<SeqNo> {
        let first_seq = self.first_seq.get().expect("asked once it is done");
        first_seq
            .as_ref()
            .map(|first| first.plus(offset))
            .map_err(Error::clone)
    }

    /// Blocks until the group is done.
    fn wait(&self) {
        // Do not spin first: that would take a core away from the thread that writes the group.
        self.first_seq.wait();
    }

    fn lock(&self) -> MutexGuard<'_, Waiters> {
        // Ignore poisoning, so that a panicking callback does not affect the other members.
        self.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A handle to the outcome of a write queued by [`Db::submit`](crate::Db::submit).
///
/// Block on it with [`Ticket::wait`], or await it on any async runtime. Dropping the ticket does
/// not cancel the write. Clones report the same outcome.
#[derive(Clone)]
#[must_use = "the write is not acknowledged before its ticket completes"]
pub struct Ticket {
    outcome: Arc<GroupOutcome>,
    /// The index of the batch's last change within its group.
    offset: u64,
}

impl Ticket {
    pub(crate) fn new(outcome: Arc<GroupOutcome>, offset: u64) -> Self {
        Self { outcome, offset }
    }

    /// Creates a ticket that is already complete.
    pub(crate) fn done(seq: SeqNo) -> Self {
        let outcome = Arc::new(GroupOutcome::default());
        let notifications = outcome.complete(Ok(seq));
        debug_assert!(notifications.is_none(), "nobody has the ticket yet");
        Self::new(outcome, 0)
    }

    /// Blocks until the write is visible and has the requested durability. Returns the sequence
    /// number of its last change.
    ///
    /// Another thread must write the log. In a store without threads, run the jobs first or use
    /// [`Db::wait_for`](crate::Db::wait_for).
    ///
    /// # Errors
    /// See [`Db::write`](crate::Db::write).
    pub fn wait(self) -> Result<SeqNo> {
        self.outcome.wait();
        self.outcome.result(self.offset)
    }

    /// Returns whether the write has completed, successfully or not.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.outcome.is_done()
    }

    /// Calls `done` with the outcome when the write completes.
    ///
    /// The callback runs on one of the store's threads or on a writing thread. If the write is
    /// already complete, it runs immediately on the calling thread. It may write, wait for writes
    /// and drop the last handle of the store, but a slow callback can delay other notifications.
    ///
    /// Inside the callback, wait for tickets with [`Db::wait_for`](crate::Db::wait_for).
    /// [`wait`](Self::wait) needs a thread of the store that is not running a callback.
    pub fn on_complete(self, done: impl FnOnce(Result<SeqNo>) + Send + 'static) {
        {
            let mut waiters = self.outcome.lock();
            if !self.outcome.is_done() {
                waiters.callbacks.push((self.offset, Box::new(done)));
                return;
            }
        }
        done(self.outcome.result(self.offset));
    }
}

impl Future for Ticket {
    type Output = Result<SeqNo>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if !self.outcome.is_done() {
            let mut waiters = self.outcome.lock();
            if !self.outcome.is_done() {
                if !waiters
                    .wakers
                    .iter()
                    .any(|waker| waker.will_wake(context.waker()))
                {
                    waiters.wakers.push(context.waker().clone());
                }
                return Poll::Pending;
            }
        }
        Poll::Ready(self.outcome.result(self.offset))
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket")
            .field("done", &self.is_done())
            .finish_non_exhaustive()
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    fn ticket() -> (Arc<GroupOutcome>, Ticket) {
        let outcome = Arc::new(GroupOutcome::default());
        (Arc::clone(&outcome), Ticket::new(outcome, 0))
    }

    #[test]
    fn blocked_waiters_and_callbacks_receive_a_success() {
        let (outcome, blocked) = ticket();
        let (sender, receiver) = std::sync::mpsc::channel();
        Ticket::new(Arc::clone(&outcome), 2)
            .on_complete(move |result| sender.send(result.unwrap()).unwrap());
        let waiter = std::thread::spawn(move || blocked.wait());
        assert!(receiver.try_recv().is_err());
        outcome.complete(Ok(SeqNo::new(7))).unwrap().deliver();
        assert_eq!(waiter.join().unwrap().unwrap(), SeqNo::new(7));
        assert_eq!(receiver.recv().unwrap(), SeqNo::new(9));
    }

    #[test]
    fn waiters_that_arrive_after_a_failure_receive_it() {
        let (outcome, early) = ticket();
        assert!(outcome.complete(Err(Error::Stalled)).is_none());
        assert!(matches!(early.wait(), Err(Error::Stalled)));
        let (sender, receiver) = std::sync::mpsc::channel();
        Ticket::new(Arc::clone(&outcome), 0)
            .on_complete(move |result| sender.send(result.is_err()).unwrap());
        assert!(receiver.recv().unwrap());
        let mut late = Ticket::new(outcome, 0);
        let mut context = Context::from_waker(Waker::noop());
        assert!(matches!(
            Pin::new(&mut late).poll(&mut context),
            Poll::Ready(Err(_))
        ));
    }
}
