//! Polls with a time limit and a pause between attempts.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// Polls until `condition` holds, and returns the time that took. An error ends the wait at once.
pub fn until(
    limit: Duration,
    pause: Duration,
    description: &str,
    mut condition: impl FnMut() -> Result<bool>,
) -> Result<Duration> {
    let began = Instant::now();
    while !condition()? {
        let has_time = began.elapsed() < limit;
        ensure!(has_time, "timed out waiting until {description}");
        sleep(pause);
    }
    Ok(began.elapsed())
}

/// Repeats `attempt` until it succeeds. Returns its last error after `limit`.
pub fn retry<T>(
    limit: Duration,
    pause: Duration,
    mut attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < limit => sleep(pause),
            result => return result,
        }
    }
}
