//! Retries transient errors with exponential backoff, until the command has made no progress for
//! too long.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use crate::client::{ClientError, ErrorExt};
use crate::units::Span;

const PAUSE_FIRST: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The retry options.
#[derive(Args, Debug, Default)]
pub struct RetryArgs {
    /// Stop retrying after this long without progress.
    #[arg(long, value_name = "TIME", default_value = "60s")]
    give_up_after: Span,
}

/// The retry state that all threads of a command share. A success on any thread resets the
/// timeout.
#[derive(Debug)]
pub struct Retry {
    give_up_after: Duration,
    last_progress: Mutex<Instant>,
    retries: AtomicU64,
    unknown_outcomes: AtomicU64,
    stopped: AtomicBool,
}

impl Retry {
    /// Returns the state of retries that end as `--give-up-after` specifies.
    pub fn new(arguments: &RetryArgs) -> Self {
        Self::for_at_most(arguments.give_up_after.into())
    }

    /// Returns the state of retries that end after `give_up_after` without progress.
    pub fn for_at_most(give_up_after: Duration) -> Self {
        Self {
            give_up_after,
            last_progress: Mutex::new(Instant::now()),
            retries: AtomicU64::new(0),
            unknown_outcomes: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
        }
    }

    /// Calls `attempt` until it succeeds.
    ///
    /// # Errors
    /// A permanent error, or the last transient error after the timeout or [`Self::stop`].
    pub fn run<T>(
        &self,
        mut attempt: impl FnMut() -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let (began, mut pause) = (Instant::now(), PAUSE_FIRST);
        loop {
            match attempt() {
                Ok(done) => {
                    self.note_progress();
                    return Ok(done);
                }
                Err(error) if !error.is_worth_waiting() || self.is_over(began) => {
                    return Err(error);
                }
                Err(error) => {
                    self.retries.fetch_add(1, Ordering::Relaxed);
                    if !error.had_no_effect() {
                        self.unknown_outcomes.fetch_add(1, Ordering::Relaxed);
                    }
                    thread::sleep(pause);
                    pause = (pause * 2).min(PAUSE_MAX);
                }
            }
        }
    }

    /// Starts the timeout again, for an attempt that takes long but advances.
    pub fn note_progress(&self) {
        *self.last_progress.lock().expect("the lock is not poisoned") = Instant::now();
    }

    /// Returns the time of the latest progress on any thread.
    pub fn last_progress(&self) -> Instant {
        *self.last_progress.lock().expect("the lock is not poisoned")
    }

    /// Returns the time without progress after which the retries end.
    pub const fn give_up_after(&self) -> Duration {
        self.give_up_after
    }

    /// Ends the retries on all threads.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Returns the number of retries so far, on all threads.
    pub fn retries(&self) -> u64 {
        self.retries.load(Ordering::Relaxed)
    }

    /// Returns the number of retried attempts that may have been applied, or may still be applied later.
    pub fn unknown_outcomes(&self) -> u64 {
        self.unknown_outcomes.load(Ordering::Relaxed)
    }

    /// Returns whether the retries must end. The time before a call `began` does not count, because the
    /// command may have waited for a pipe.
    pub fn is_over(&self, began: Instant) -> bool {
        let last = self.last_progress();
        self.stopped.load(Ordering::Relaxed) || last.max(began).elapsed() >= self.give_up_after
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwood_api::error::Code;

    fn retry(millis: u64) -> Retry {
        Retry::new(&RetryArgs {
            give_up_after: Span(millis),
        })
    }

    fn transient() -> ClientError {
        ClientError::new(Code::Overloaded, "")
    }

    #[test]
    fn only_transient_errors_are_retried() {
        let (retry, mut left) = (retry(60_000), 2);
        let done = retry.run(|| match left {
            0 => Ok("done"),
            _ => {
                left -= 1;
                Err(transient())
            }
        });
        assert_eq!((done.unwrap(), retry.retries()), ("done", 2));
        let refused = retry.run(|| Err::<(), _>(ClientError::new(Code::ValueTooLarge, "")));
        assert!(refused.unwrap_err().is(Code::ValueTooLarge));
        assert_eq!(retry.retries(), 2);
    }

    #[test]
    fn pause_between_two_calls_does_not_use_up_the_timeout() {
        let (retry, mut results) = (retry(5000), vec![Ok(()), Err(transient())]);
        *retry.last_progress.lock().unwrap() -= Duration::from_secs(6);
        retry.run(|| results.pop().unwrap()).unwrap();
    }

    #[test]
    fn retries_end_on_timeout_or_stop() {
        let started = Instant::now();
        assert!(retry(50).run(|| Err::<(), _>(transient())).is_err());
        assert!(started.elapsed() >= Duration::from_millis(50));
        let retry = retry(60_000);
        retry.stop();
        assert!(retry.run(|| Err::<(), _>(transient())).is_err());
        assert_eq!(retry.retries(), 0);
    }
}
