//! [`Repoller`]: polls an HTTP/2 connection again if it wakes itself.
//!
//! A stream that completes on the connection's task wakes that task. Tokio treats this as a yield:
//! it queues the task and wakes another worker thread, which costs more than the second poll.

use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::task::{Context, Poll, Wake, Waker};

const IDLE: u8 = 0;
const POLLING: u8 = 1;
const WOKEN: u8 = 2;

/// Handles one wake-up that arrives during a poll without the scheduler.
#[derive(Default)]
pub(super) struct Repoller(Option<(Arc<Relay>, Waker)>);

/// A waker that only sets a flag during a poll, and otherwise wakes the task.
struct Relay {
    state: AtomicU8,
    task: Waker,
}

impl Repoller {
    /// Calls `poll`, and calls it once more if it has been woken meanwhile. Any further wake-up goes
    /// to the scheduler, so other tasks still get their turn.
    pub(super) fn poll<T>(
        &mut self,
        context: &Context<'_>,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let task = context.waker();
        self.0.take_if(|(relay, _)| !relay.task.will_wake(task));
        let (relay, waker) = self.0.get_or_insert_with(|| {
            let (state, task) = (AtomicU8::new(IDLE), task.clone());
            let relay = Arc::new(Relay { state, task });
            (Arc::clone(&relay), relay.into())
        });
        let mut context = Context::from_waker(waker);
        relay.state.swap(POLLING, AcqRel);
        let polled = poll(&mut context);
        match relay.state.swap(IDLE, AcqRel) {
            WOKEN if polled.is_pending() => poll(&mut context),
            _ => polled,
        }
    }
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mark = |state| (state != IDLE).then_some(WOKEN);
        if self.state.try_update(AcqRel, Acquire, mark).is_err() {
            self.task.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;

    struct Counter(AtomicU8);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[test]
    fn only_the_first_wake_up_of_a_poll_bypasses_the_scheduler() {
        for (wake_ups, expected_polls, scheduled) in [(0, 1, 0), (1, 2, 0), (9, 2, 1)] {
            let counter = Arc::new(Counter(AtomicU8::new(0)));
            let task = Waker::from(Arc::clone(&counter));
            let (mut polls, mut kept) = (0, Waker::noop().clone());
            let polled = Repoller::default().poll(&Context::from_waker(&task), |context| {
                polls += 1;
                kept.clone_from(context.waker());
                if polls <= wake_ups {
                    kept.wake_by_ref();
                }
                Poll::<()>::Pending
            });
            assert_eq!((polled, polls), (Poll::Pending, expected_polls));
            assert_eq!(counter.0.load(Relaxed), scheduled);
            kept.wake();
            assert_eq!(counter.0.load(Relaxed), scheduled + 1);
        }
    }
}
