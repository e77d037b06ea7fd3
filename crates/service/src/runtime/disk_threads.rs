//! Runs blocking disk I/O off the async worker threads, with bounded concurrency and a bounded
//! queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::admission::GaugeGuard;

/// Limits the number of running and waiting jobs on Tokio's blocking threads.
pub struct DiskThreads {
    concurrency: Arc<Semaphore>,
    queued: AtomicUsize,
    queue_limit: usize,
}

/// The reason why a job returned no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskJobError {
    /// The job was not started because the queue is full.
    QueueFull,
    /// The job was not started before the deadline.
    NotStarted,
    /// The job was still running at the deadline. It continues in the background.
    TimedOut,
    /// The job panicked.
    Panicked,
}

impl DiskThreads {
    /// Allows `concurrency` running jobs, and `queue_limit` running or waiting jobs in total.
    pub fn new(concurrency: usize, queue_limit: usize) -> Self {
        Self {
            concurrency: Arc::new(Semaphore::new(concurrency)),
            queued: AtomicUsize::new(0),
            queue_limit,
        }
    }

    /// Runs `work` on a blocking thread and waits for its result until `until`.
    ///
    /// # Errors
    /// [`DiskJobError`], which tells whether the job was started.
    pub fn run<T: Send + 'static>(
        &self,
        until: Instant,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, DiskJobError>> {
        self.run_on(Handle::current, until, work)
    }

    /// Like [`Self::run`], on a thread of the pool that `pool` returns.
    pub(crate) async fn run_on<T: Send + 'static>(
        &self,
        pool: impl FnOnce() -> Handle,
        until: Instant,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, DiskJobError> {
        let _queued =
            GaugeGuard::below(&self.queued, self.queue_limit).ok_or(DiskJobError::QueueFull)?;
        let permit = timeout_at(until, Arc::clone(&self.concurrency).acquire_owned()).await;
        let permit = permit.map_err(|_| DiskJobError::NotStarted)?;
        let running = pool().spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        match timeout_at(until, running).await {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(panic)) => {
                tracing::error!(%panic, "a request panicked");
                Err(DiskJobError::Panicked)
            }
            Err(_) => Err(DiskJobError::TimedOut),
        }
    }

    /// Returns the number of running and waiting jobs.
    pub fn queued(&self) -> usize {
        self.queued.load(Relaxed)
    }
}
