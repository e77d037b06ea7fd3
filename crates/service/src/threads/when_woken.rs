//! [`when_woken`]: polls a future only after that future's own wake-up.
//!
//! A connection waits for its timer and for the server's shutdown beside its requests. A plain
//! `select!` would poll both whenever a request wakes the task, and polling the shutdown signal takes
//! a lock that many connections share. Likewise, a node's periodic jobs share a task with its listeners.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool,
    Ordering::{AcqRel, Acquire},
};
use std::task::{Context, Poll, Wake, Waker};

/// A waker that sets a flag and then wakes the task.
struct Flag {
    is_woken: AtomicBool,
    task: Waker,
}

/// Waits for `future`, and skips the polls that other futures of the task have caused.
///
/// `future` must not depend on those polls, as a movable socket or timer and a periodically polled deadline do.
pub async fn when_woken<F: Future>(future: F) -> F::Output {
    let (mut future, mut flag) = (pin!(future), None::<Arc<Flag>>);
    poll_fn(|context| {
        flag.take_if(|flag| !flag.task.will_wake(context.waker()));
        let flag = flag.get_or_insert_with(|| {
            let (is_woken, task) = (AtomicBool::new(true), context.waker().clone());
            Arc::new(Flag { is_woken, task })
        });
        if !(flag.is_woken.load(Acquire) && flag.is_woken.swap(false, AcqRel)) {
            return Poll::Pending;
        }
        let waker = Waker::from(Arc::clone(flag));
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.is_woken.swap(true, AcqRel);
        self.task.wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn future_is_polled_only_after_its_wake_up_or_in_another_task() {
        let wakers = RefCell::new(Vec::new());
        let mut future = pin!(when_woken(poll_fn(|context| {
            wakers.borrow_mut().push(context.waker().clone());
            Poll::<()>::Pending
        })));
        let mut polls = |task: &Waker| {
            let _ = future.as_mut().poll(&mut Context::from_waker(task));
            wakers.borrow().len()
        };
        let (is_woken, task) = (AtomicBool::new(false), Waker::noop().clone());
        let flag = Arc::new(Flag { is_woken, task });
        let task = Waker::from(Arc::clone(&flag));
        assert_eq!([polls(&task), polls(&task)], [1, 1]);
        wakers.borrow()[0].wake_by_ref();
        assert!(flag.is_woken.swap(false, AcqRel));
        assert_eq!([polls(&task), polls(&task)], [2, 2]);
        assert_eq!(polls(Waker::noop()), 3);
    }
}
