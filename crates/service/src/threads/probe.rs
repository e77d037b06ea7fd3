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
use tokio::runtime::Handle;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Probe {
    is_asked: AtomicBool,
    is_polling: AtomicBool,
    latest: Mutex<Option<Reading>>,
}

/// The solo thread's times up to an instant.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    at: Instant,
    cpu: Duration,
    /// The time in tasks, including waits for locks, for the disk and for a core.
    busy: Duration,
    waited_for_core: Duration,
}

/// Ends a poll when it is dropped.
pub(super) struct Polling<'a>(&'a Probe);

impl Probe {
    #[inline]
    pub(super) fn begin_poll(&self) -> Polling<'_> {
        if self.is_asked.load(Relaxed) {
            *self.lock() = Some(Reading::take());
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

impl Reading {
    /// Returns the share of the time since `earlier` in which the thread was occupied. A wait for a core
    /// does not count, because further threads would wait too.
    pub(super) fn use_since(self, earlier: Self) -> f64 {
        let occupied = (self.busy + earlier.waited_for_core)
            .saturating_sub(earlier.busy + self.waited_for_core);
        occupied
            .max(self.cpu.saturating_sub(earlier.cpu))
            .div_duration_f64(self.at - earlier.at)
    }

    #[cold]
    fn take() -> Self {
        let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        let nanos = statistics
            .split(' ')
            .nth(1)
            .and_then(|field| field.parse().ok());
        Self {
            at: Instant::now(),
            cpu: thread_cpu_time(),
            busy: Handle::current().metrics().worker_total_busy_duration(0),
            waited_for_core: Duration::from_nanos(nanos.unwrap_or(0)),
        }
    }
}

impl Drop for Polling<'_> {
    fn drop(&mut self) {
        self.0.is_polling.store(false, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_in_a_task_count_as_use_unless_they_are_for_a_core() {
        let start = Instant::now();
        let reading = |seconds: [u64; 4]| {
            let [elapsed, cpu, busy, waited_for_core] = seconds.map(Duration::from_secs);
            Reading {
                at: start + elapsed,
                cpu,
                busy,
                waited_for_core,
            }
        };
        let shares = [[4, 2, 5, 1], [4, 2, 5, 5], [4, 3, 1, 1]]
            .map(|later| reading(later).use_since(reading([0, 1, 1, 1])));
        assert_eq!(shares, [1.0, 0.25, 0.5]);
    }
}
