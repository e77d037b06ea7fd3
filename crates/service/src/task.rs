//! Spawns background and administrative tasks through one compiled copy of Tokio's task code.
//!
//! Tokio compiles that code again for each type of future, closure and result. These wrappers erase
//! the types, which costs up to two allocations per task. Requests for data use Tokio directly.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle, JoinSet};

/// How long an idle blocking thread should stay. Tokio uses these threads in turn, so with a long time a
/// steady load keeps all threads of an earlier burst, each with megabytes of freed memory.
pub const THREAD_KEEP_ALIVE: Duration = Duration::from_millis(150);

/// The result of a task, without its type.
pub(crate) type Erased = Box<dyn Any + Send>;

/// Like [`tokio::spawn`].
pub fn spawn<T: Any + Send>(future: impl Future<Output = T> + Send + 'static) -> Task<T> {
    Task(spawn_erased(future.map(erase).boxed()), PhantomData)
}

/// Like [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Any + Send>(work: impl FnOnce() -> T + Send + 'static) -> Task<T> {
    spawn_blocking_on(&Handle::current(), work)
}

/// Like [`Handle::spawn_blocking`].
pub(crate) fn spawn_blocking_on<T: Any + Send>(
    pool: &Handle,
    work: impl FnOnce() -> T + Send + 'static,
) -> Task<T> {
    Task(
        spawn_blocking_erased(pool, Box::new(|| erase(work()))),
        PhantomData,
    )
}

/// Like [`JoinHandle`]: dropping it lets the task run on.
pub struct Task<T>(JoinHandle<Erased>, PhantomData<fn() -> T>);

impl<T> Task<T> {
    pub(crate) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl<T: Any> Future for Task<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_unpin(context).map_ok(restore)
    }
}

/// Like [`JoinSet`]: dropping it aborts its tasks.
pub struct TaskSet<T>(JoinSet<Erased>, PhantomData<fn() -> T>);

impl<T: Any + Send> Default for TaskSet<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Any + Send> TaskSet<T> {
    /// Returns an empty set.
    pub fn new() -> Self {
        Self(JoinSet::new(), PhantomData)
    }

    /// Starts `future` as a task of this set.
    pub fn spawn(&mut self, future: impl Future<Output = T> + Send + 'static) {
        spawn_erased_in(&mut self.0, future.map(erase).boxed());
    }

    pub(crate) fn try_join_next(&mut self) -> Option<Result<T, JoinError>> {
        Some(self.0.try_join_next()?.map(restore))
    }

    pub(crate) async fn join_next(&mut self) -> Option<Result<T, JoinError>> {
        Some(self.0.join_next().await?.map(restore))
    }

    /// Waits for all tasks, and returns their results in the order of completion.
    pub async fn join_all(self) -> Vec<T> {
        self.0.join_all().await.into_iter().map(restore).collect()
    }
}

pub(crate) fn erase<T: Any + Send>(result: T) -> Erased {
    Box::new(result)
}

pub(crate) fn restore<T: Any>(result: Erased) -> T {
    *result.downcast().expect("the task has this type of result")
}

// These functions are not generic, so the crates that poll this crate's futures get no copies.

fn spawn_erased(future: BoxFuture<'static, Erased>) -> JoinHandle<Erased> {
    tokio::spawn(future)
}

fn spawn_erased_in(set: &mut JoinSet<Erased>, future: BoxFuture<'static, Erased>) {
    set.spawn(future);
}

fn spawn_blocking_erased(
    pool: &Handle,
    work: Box<dyn FnOnce() -> Erased + Send>,
) -> JoinHandle<Erased> {
    pool.spawn_blocking(work)
}
