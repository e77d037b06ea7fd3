//! Runs one request on the task of its connection, which saves a task and its wake-ups.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

/// Holds at most one request, and then its response `T`.
///
/// The slot wakes nobody. One task must poll the caller of [`Self::try_start`], then
/// [`Self::drive`], and then the caller of [`Self::take`], in this order.
pub(super) struct InlineSlot<T: Send + 'static>(Mutex<State<T>>);

struct State<T> {
    request: Option<BoxFuture<'static, T>>,
    response: Option<T>,
}

impl<T: Send> InlineSlot<T> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(State {
            request: None,
            response: None,
        }))
    }

    /// Takes a request, or returns it if the slot is occupied.
    pub(super) fn try_start(
        &self,
        request: BoxFuture<'static, T>,
    ) -> Result<(), BoxFuture<'static, T>> {
        let mut state = self.lock();
        if state.request.is_some() || state.response.is_some() {
            return Err(request);
        }
        state.request = Some(request);
        Ok(())
    }

    /// Runs the requests. Like a task, a request that panics has no response.
    pub(super) fn drive(&self) -> impl Future<Output = !> {
        poll_fn(|context| {
            let mut state = self.lock();
            if let Some(mut request) = state.request.take() {
                match catch_unwind(AssertUnwindSafe(|| request.as_mut().poll(context))) {
                    Ok(Poll::Ready(response)) => state.response = Some(response),
                    Ok(Poll::Pending) => state.request = Some(request),
                    Err(_) => {}
                }
            }
            Poll::Pending
        })
    }

    /// Removes the response, which frees the slot.
    pub(super) fn take(&self) -> Option<T> {
        self.lock().response.take()
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Send> Drop for InlineSlot<T> {
    /// A request runs to completion even if its connection has ended.
    fn drop(&mut self) {
        if let (Some(request), Ok(runtime)) = (self.lock().request.take(), Handle::try_current()) {
            runtime.spawn(request);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn slot_is_occupied_until_its_response_is_taken_or_its_request_panics() {
        let slot = InlineSlot::new();
        assert!(slot.try_start(async { panic!("a bug") }.boxed()).is_ok());
        slot.drive().now_or_never();
        assert!(slot.try_start(ready(1).boxed()).is_ok());
        assert!(slot.try_start(ready(2).boxed()).is_err());
        slot.drive().now_or_never();
        assert!(slot.try_start(ready(3).boxed()).is_err());
        assert_eq!(slot.take(), Some(1));
        assert!(slot.try_start(ready(4).boxed()).is_ok());
    }

    #[tokio::test]
    async fn request_outlives_its_connection() {
        let ((resume, resumed), (finish, finished)) = (oneshot::channel(), oneshot::channel());
        let slot = InlineSlot::new();
        let request = async move { finish.send(resumed.await.unwrap()) };
        assert!(slot.try_start(request.boxed()).is_ok());
        slot.drive().now_or_never();
        drop(slot);
        resume.send(7).unwrap();
        assert_eq!(finished.await, Ok(7));
    }
}
