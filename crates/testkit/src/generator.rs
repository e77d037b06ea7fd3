//! The load generator: decides when requests are sent, and records their latencies.
//!
//! In a closed loop, a client sends its next request when it receives a response. In an open loop,
//! requests become due at a fixed rate, and latency counts from the time at which a request was
//! due. A server that stalls is therefore charged for the requests that had to wait, which avoids
//! coordinated omission.
//!
//! [`run`] gives each client a thread, so a request can be any blocking code. `bench/cluster` needs
//! thousands of connections, and drives the same [`Pace`] and [`Tally`] through `epoll`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::threads;

/// Sends the requests of a load, which are numbered from 0. The first error ends the load.
///
/// In a closed loop, a free client takes the next number. In an open loop, the clients take turns,
/// so each has a steady rate of its own.
pub fn run<C: Send>(
    clients: impl IntoIterator<Item = C>,
    pace: Pace,
    request: impl Fn(&mut C, u64) -> Result<()> + Sync,
) -> Result<Tally> {
    let clients = Vec::from_iter(clients);
    let count = clients.len() as u64;
    let is_lone = matches!(pace, Pace::Lone(_));
    ensure!(!is_lone || count == 1, "a lone load has one thread");
    let next = AtomicU64::new(0);
    let has_failed = AtomicBool::new(false);
    let began = Instant::now();
    let latencies = threads::in_parallel((0_u64..).zip(clients), |(first, mut client)| {
        let mut latencies = Vec::new();
        while !has_failed.load(Relaxed) {
            let number = match pace {
                Pace::Fixed(..) | Pace::Overload(..) => first + count * latencies.len() as u64,
                _ => next.fetch_add(1, Relaxed),
            };
            let Some(due) = pace.due(number, began.elapsed()) else {
                break;
            };
            sleep(due.saturating_sub(began.elapsed()));
            request(&mut client, number).inspect_err(|_| has_failed.store(true, Relaxed))?;
            latencies.push(began.elapsed() - due);
        }
        Ok(latencies)
    })?;
    Ok(Tally::new(latencies.concat(), began.elapsed()))
}

/// Runs `work` while one client sends requests, at least one, with a `pause` after each.
pub fn probe<T>(
    pause: Duration,
    mut request: impl FnMut(u64) -> Result<()> + Send,
    work: impl FnOnce() -> Result<T>,
) -> Result<(Tally, T)> {
    let client = |is_over: &AtomicBool| {
        let began = Instant::now();
        let mut latencies = Vec::new();
        while latencies.is_empty() || !is_over.load(Relaxed) {
            let sent = Instant::now();
            request(latencies.len() as u64)?;
            latencies.push(sent.elapsed());
            sleep(pause);
        }
        Ok(Tally::new(latencies, began.elapsed()))
    };
    threads::beside(client, work)
}

/// When requests are sent.
#[derive(Clone, Copy)]
pub enum Pace {
    /// A closed loop that sends this number of requests.
    Count(u64),
    /// A closed loop that runs for this long.
    Saturate(Duration),
    /// A closed loop that runs for this long, with one request in flight over all connections.
    Lone(Duration),
    /// An open loop that sends this many requests per second for this long.
    Fixed(f64, Duration),
    /// Like `Fixed`, but drops the requests that still wait for a connection at the end.
    Overload(f64, Duration),
}

impl Pace {
    /// Returns the time at which request `number` is due, or `None` if the load has ended. Times
    /// count from the start of the load.
    pub fn due(self, number: u64, now: Duration) -> Option<Duration> {
        match self {
            Self::Count(count) => (number < count).then_some(now),
            Self::Saturate(duration) | Self::Lone(duration) => (now < duration).then_some(now),
            Self::Overload(_, duration) if now >= duration => None,
            Self::Fixed(rate, duration) | Self::Overload(rate, duration) => {
                Some(Duration::from_secs_f64(number as f64 / rate)).filter(|&due| due < duration)
            }
        }
    }
}

/// The results of a load.
#[derive(Default)]
pub struct Tally {
    /// The latencies of the successful requests, in ascending order.
    pub latencies: Vec<Duration>,
    /// The duration of the load.
    pub elapsed: Duration,
    /// The total size of the successful responses, if the load counts it.
    pub bytes: usize,
    /// The number of failed requests, in a load that continues after a failure.
    pub failed: u64,
    /// The message of the first of those.
    pub first_failure: Option<String>,
}

impl Tally {
    /// Returns the results of a load without failures.
    pub fn new(mut latencies: Vec<Duration>, elapsed: Duration) -> Self {
        latencies.sort_unstable();
        Self {
            latencies,
            elapsed,
            ..Self::default()
        }
    }

    /// Adds the latencies and the duration of another turn of the same load.
    pub fn extend(&mut self, turn: Self) {
        self.elapsed += turn.elapsed;
        self.latencies.extend(turn.latencies);
        // The stable sort merges the two sorted runs in linear time.
        self.latencies.sort();
    }

    /// Returns the number of successful requests per second.
    pub fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns a percentile below 100. Panics if no request has succeeded.
    pub fn percentile(&self, percent: usize) -> Duration {
        self.latencies[self.latencies.len() * percent / 100]
    }

    /// Like [`Self::percentile`], in milliseconds.
    pub fn percentile_ms(&self, percent: usize) -> f64 {
        self.percentile(percent).as_secs_f64() * 1e3
    }

    /// Fails if any request has failed.
    pub fn check(&self) -> Result<()> {
        let failure = self.first_failure.as_deref().unwrap_or_default();
        ensure!(self.failed == 0, "a request failed: {failure}");
        Ok(())
    }

    /// Prints the first failure. Returns it as an error if no request has succeeded.
    pub fn report_failures(&self) -> Result<()> {
        if let Some(failure) = &self.first_failure {
            let has_succeeded = !self.latencies.is_empty();
            ensure!(has_succeeded, "every request failed: {failure}");
            eprintln!("{} requests failed; the first: {failure}", self.failed);
        }
        Ok(())
    }
}
