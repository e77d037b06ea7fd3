//! Lends the future of a task to the solo thread, and takes it back.
//!
//! The task itself stays in the pool and sleeps meanwhile, so its handle still joins and aborts it. The
//! future sees the same waker on both sides, and may keep it.

use std::future::poll_fn;
use std::ops::ControlFlow::{self, Break, Continue};
use std::panic::resume_unwind;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::Solo;

/// A task moves only after this many polls, so that a connection for one request never does.
const SETTLED_POLLS: u64 = 8;
/// A task is active if this many polls take less than `ACTIVE_WITHIN`. Heartbeats alone are slower.
const ACTIVE_POLLS: u64 = 64;
const ACTIVE_WITHIN: Duration = Duration::from_millis(500);

/// A future, with the state that moves along with it.
struct Movable<T> {
    future: BoxFuture<'static, T>,
    relay: Arc<Relay>,
    /// Wakes `relay`.
    waker: Waker,
    /// A copy of the waker in `relay`, which changes only when the future moves.
    task: Waker,
    polls: u64,
    sampled_at: Instant,
}

/// Forwards wake-ups to the task that has polled the future last.
struct Relay(RwLock<Waker>);

/// A future on the solo thread. Dropping this drops the future.
struct Loan<T> {
    /// Locked during a poll.
    slot: Arc<Mutex<Option<Movable<T>>>>,
    /// Yields `None` if the future was taken from the slot.
    borrower: JoinHandle<Option<T>>,
}

/// Runs `future` to its end, on the side that the governor chooses.
pub(super) async fn run<T: Send + 'static>(
    solo: &'static Solo,
    future: BoxFuture<'static, T>,
) -> T {
    let relay = Arc::new(Relay(RwLock::new(Waker::noop().clone())));
    let mut movable = Movable {
        future,
        waker: Arc::clone(&relay).into(),
        relay,
        task: Waker::noop().clone(),
        polls: 0,
        sampled_at: Instant::now(),
    };
    loop {
        // Each stay in the pool has a poll, so the future proceeds even if the solo thread never does.
        let settled = SETTLED_POLLS.max(movable.polls + 1);
        let in_pool =
            poll_fn(
                |context| match movable.polls >= settled && solo.is_gathered.load(Relaxed) {
                    true => Poll::Ready(None),
                    false => movable.poll(solo, context).map(Some),
                },
            );
        if let Some(output) = in_pool.await {
            return output;
        }
        movable = match Loan::start(solo, movable).finish(solo).await {
            Continue(returned) => returned,
            Break(output) => return output,
        };
    }
}

impl<T> Movable<T> {
    fn poll(&mut self, solo: &Solo, context: &Context<'_>) -> Poll<T> {
        self.polls += 1;
        if self.polls.is_multiple_of(ACTIVE_POLLS) {
            let previous = std::mem::replace(&mut self.sampled_at, Instant::now());
            if self.sampled_at - previous < ACTIVE_WITHIN {
                solo.activity.notify_one();
            }
        }
        if !self.task.will_wake(context.waker()) {
            // ORDER: the poll below makes up for a wake-up that went to the previous task.
            self.task.clone_from(context.waker());
            let mut relayed = self.relay.0.write().unwrap_or_else(PoisonError::into_inner);
            relayed.clone_from(&self.task);
        }
        self.future
            .poll_unpin(&mut Context::from_waker(&self.waker))
    }
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let task = self.0.read().unwrap_or_else(PoisonError::into_inner);
        task.wake_by_ref();
    }
}

impl<T: Send + 'static> Loan<T> {
    fn start(solo: &'static Solo, movable: Movable<T>) -> Self {
        let slot = Arc::new(Mutex::new(Some(movable)));
        let borrowed = Arc::clone(&slot);
        let borrower = solo.thread.spawn(poll_fn(move |context| {
            let mut slot = borrowed.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(movable) = &mut *slot else {
                return Poll::Ready(None);
            };
            let output = ready!(solo.host(|| movable.poll(solo, context)));
            *slot = None;
            Poll::Ready(Some(output))
        }));
        Self { slot, borrower }
    }

    /// Waits for the output of the future, or returns the future once the tasks spread.
    async fn finish(mut self, solo: &Solo) -> ControlFlow<T, Movable<T>> {
        let spread = async {
            // ORDER: subscribe before reading the flag.
            let notified = solo.spread.notified();
            if solo.is_gathered.load(Relaxed) {
                notified.await;
            }
        };
        let joined = tokio::select! {
            joined = &mut self.borrower => joined,
            () = spread => match self.recall() {
                Some(movable) => return Continue(movable),
                None => (&mut self.borrower).await,
            },
        };
        match joined {
            Ok(Some(output)) => Break(output),
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            _ => Continue(
                self.recall()
                    .expect("a cancelled borrower leaves the future in its slot"),
            ),
        }
    }
}

impl<T> Loan<T> {
    /// INVARIANT threads-1: ends the loan, and returns the future unless it is running or has ended.
    fn recall(&self) -> Option<Movable<T>> {
        self.borrower.abort();
        self.slot.try_lock().ok()?.take()
    }
}

impl<T> Drop for Loan<T> {
    fn drop(&mut self) {
        drop(self.recall());
    }
}
