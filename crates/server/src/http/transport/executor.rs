//! [`EagerExecutor`]: runs the streams of an HTTP/2 connection.
//!
//! `hyper` spawns a task for every stream. A read from the cache takes less time than that task and
//! the two wake-ups that it causes, so a stream gets a task only if it has to wait. In return, the
//! requests of one connection that never wait share one core.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::{Context, Poll, Waker};

use hyper::rt::Executor;
use ringwood_service::threads::spawn_nearby;

/// Polls a future once on the calling task, and spawns it unless it has completed.
#[derive(Clone, Copy, Debug)]
pub(super) struct EagerExecutor;

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for EagerExecutor {
    fn execute(&self, future: F) {
        let mut future = Box::pin(future);
        // No wake-up is lost: a new task is always polled, and then registers its own waker.
        let mut context = Context::from_waker(Waker::noop());
        // As on a task of its own, a panic ends only this stream.
        let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(&mut context)));
        if matches!(polled, Ok(Poll::Pending)) {
            spawn_nearby(future);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn ready_future_completes_at_once_and_a_waiting_one_continues() {
        EagerExecutor.execute(async { panic!("this ends only one stream") });
        let (done, mut result) = oneshot::channel();
        EagerExecutor.execute(async { done.send(1).unwrap() });
        assert_eq!(result.try_recv(), Ok(1));

        let ((start, input), (done, result)) = (oneshot::channel(), oneshot::channel());
        EagerExecutor.execute(async { done.send(input.await).unwrap() });
        start.send(2).unwrap();
        assert_eq!(result.await, Ok(Ok(2)));
    }
}
