//! Where waiting for the disk hurts nobody: few threads, and a bounded queue before them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use crate::admission::Counted;

/// The threads that wait for the disk.
pub struct DiskThreads {
    places: Arc<Semaphore>,
    queued: AtomicUsize,
    queue: usize,
}

/// Why what was to be done was not, or is not yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfinished {
    /// It was not begun: too many wait.
    Queue,
    /// It was not begun in time.
    NotBegun,
    /// It goes on, and nobody waits for it any more.
    Slow,
    /// It panicked.
    Panicked,
}

impl DiskThreads {
    /// So many at once, and so many that may wait for them.
    pub fn new(places: usize, queue: usize) -> Self {
        Self {
            places: Arc::new(Semaphore::new(places)),
            queued: AtomicUsize::new(0),
            queue,
        }
    }

    /// Has `work` done on one of them.
    ///
    /// # Errors
    /// [`Unfinished`].
    pub async fn run<T: Send + 'static>(
        &self,
        until: Instant,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Unfinished> {
        let _queued = Counted::below(&self.queued, self.queue).ok_or(Unfinished::Queue)?;
        let place = timeout_at(until, Arc::clone(&self.places).acquire_owned()).await;
        let place = place.map_err(|_| Unfinished::NotBegun)?;
        let running = spawn_blocking(move || {
            let _place = place;
            work()
        });
        match timeout_at(until, running).await {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(panic)) => {
                tracing::error!(%panic, "a request panicked");
                Err(Unfinished::Panicked)
            }
            Err(_) => Err(Unfinished::Slow),
        }
    }

    /// How many are at it, or wait for that.
    pub fn queued(&self) -> usize {
        self.queued.load(Relaxed)
    }
}
