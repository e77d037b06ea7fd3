//! [`Probe`]: observes the solo thread without waking it.
//!
//! The governor asks for a reading, and the solo thread takes one before its next poll. A thread that has
//! taken none is either asleep or still in the same poll.

use std::sync::atomic::{
    AtomicBool,
    Ordering::{Acquire, Relaxed, Release},
};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_env::thread_cpu_time;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Probe {
    is_asked: AtomicBool,
    is_polling: AtomicBool,
    latest: Mutex<Option<Reading>>,
}

/// The CPU time that the solo thread has used up to an instant.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) at: Instant,
    pub(super) used: Duration,
}

/// Ends a poll when it is dropped.
pub(super) struct Polling<'a>(&'a Probe);

impl Probe {
    #[inline]
    pub(super) fn begin_poll(&self) -> Polling<'_> {
        if self.is_asked.load(Relaxed) {
            *self.lock() = Some(Reading {
                at: Instant::now(),
                used: thread_cpu_time(),
            });
            self.is_asked.store(false, Relaxed);
        }
        self.is_polling.store(true, Release);
        Polling(self)
    }

    /// Asks for a new reading, and returns the previous one.
    pub(super) fn ask(&self) -> Option<Reading> {
        let previous = self.lock().take();
        self.is_asked.store(true, Relaxed);
        previous
    }

    /// Returns whether one poll has lasted since the latest call of [`ask`](Self::ask).
    pub(super) fn is_blocked(&self) -> bool {
        self.is_polling.load(Acquire) && self.is_asked.load(Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Reading>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Polling<'_> {
    fn drop(&mut self) {
        self.0.is_polling.store(false, Relaxed);
    }
}
