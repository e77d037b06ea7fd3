//! Runs one benchmark phase, with one task and one keep-alive connection for each simulated client.
//!
//! Each task has its own client of the SDK. The tasks start at different servers, and move on from a
//! server that is down. A failed request counts as an error and is not repeated.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use fastrand::Rng;
use ringwood_cli_core::client::{Client, ClientError, Probe, Range};
use ringwood_client::ErrorKind;
use tokio::task::JoinSet;

use super::keys::{self, Distribution};
use super::mix::{Mix, Operation};
use super::progress::{self, Progress, Stop};
use super::report::{Report, Samples};

/// Maximum length of a scan. The server's page limit applies if it is lower.
const SCAN_LEN_MAX: u64 = 100;
/// Delay between two attempts to reconnect.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// The parameters and shared counters of a phase.
pub(crate) struct Plan {
    pub(crate) client: Client,
    pub(crate) mix: Mix,
    pub(crate) distribution: Distribution,
    pub(crate) prefix: String,
    pub(crate) value_len: usize,
    pub(crate) connections: usize,
    pub(crate) stop: Stop,
    pub(crate) rate: Option<u64>,
    /// The server's page size limit.
    pub(crate) page_items: u64,
    pub(crate) buffered: bool,
    pub(crate) seed: u64,
    /// Number of records, including inserts in flight.
    pub(crate) records: Arc<AtomicU64>,
    /// Number of successful operations.
    pub(crate) done: AtomicU64,
    /// Number of shutdown signals. The phase ends when it is above 0.
    pub(crate) signals: Arc<AtomicU64>,
}

/// Runs a phase to completion.
///
/// # Errors
/// If the initial connections cannot be opened.
pub(crate) async fn drive(plan: Plan, mut progress: Progress) -> Result<Report> {
    let mut clients: Vec<Client> = Vec::new();
    for number in 0..plan.connections {
        let client = match number.checked_sub(plan.client.bases().len()) {
            // Only the first connection to a frozen server waits for the failover.
            Some(earlier) => clients[earlier].with_timeout(Duration::MAX),
            None => plan.client.starting_at(number, Duration::MAX),
        };
        // Open the connection before the measurement starts.
        client.admin().probe(Probe::Ready).await?;
        clients.push(client);
    }
    let plan = Arc::new(plan);
    let issued = Arc::new(AtomicU64::new(0));
    let started = Instant::now();
    let mut tasks = JoinSet::new();
    for (number, client) in clients.into_iter().enumerate() {
        let seed = plan
            .seed
            .wrapping_mul(0x1_0000_0001)
            .wrapping_add(number as u64);
        let worker = Worker {
            plan: Arc::clone(&plan),
            issued: Arc::clone(&issued),
            client,
            draw: Rng::with_seed(seed),
            value: value(seed, plan.value_len),
        };
        tasks.spawn(worker.run(started));
    }
    let mut all = Samples::new();
    let mut ticks = tokio::time::interval(progress::TICK);
    loop {
        tokio::select! {
            joined = tasks.join_next() => match joined {
                Some(samples) => all.merge(samples.context("a connection's task panicked")?),
                None => break,
            },
            _ = ticks.tick() => progress.show(plan.done.load(Ordering::Relaxed)),
        }
    }
    progress.finish();
    Ok(all.report(plan.mix, plan.connections, plan.rate, started.elapsed()))
}

/// Generates a value that compresses to about half its size, like much real data.
fn value(seed: u64, len: usize) -> Bytes {
    let mut draw = Rng::with_seed(seed ^ 0xabcd);
    let byte = |at: usize| {
        if at.is_multiple_of(2) {
            draw.u8(..)
        } else {
            b'.'
        }
    };
    (0..len).map(byte).collect()
}

struct Worker {
    plan: Arc<Plan>,
    issued: Arc<AtomicU64>,
    client: Client,
    draw: Rng,
    value: Bytes,
}

impl Worker {
    async fn run(mut self, started: Instant) -> Samples {
        let mut samples = Samples::new();
        while let Some(begin) = self.next(started).await {
            let operation = self.plan.mix.draw(&mut self.draw);
            match self.operate(operation).await {
                Ok(()) => {
                    samples.record(operation, begin.elapsed());
                    self.plan.done.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) => {
                    let is_down = matches!(
                        error.kind(),
                        ErrorKind::Unreachable | ErrorKind::ConnectionLost
                    );
                    samples.fail(&error.into());
                    if is_down {
                        self.reconnect(started).await;
                    }
                }
            }
        }
        samples
    }

    /// Waits until the next request is due and returns that time, or `None` if the phase is over.
    async fn next(&self, started: Instant) -> Option<Instant> {
        if self.plan.signals.load(Ordering::Relaxed) > 0 {
            return None;
        }
        let number = self.issued.fetch_add(1, Ordering::Relaxed);
        let due = match self.plan.rate {
            None => Instant::now(),
            Some(rate) => {
                let nanos = u128::from(number) * 1_000_000_000 / u128::from(rate);
                started + Duration::from_nanos(u64::try_from(nanos).ok()?)
            }
        };
        let over = match self.plan.stop {
            Stop::After(count) => number >= count,
            Stop::At(duration) => {
                due.duration_since(started) >= duration || started.elapsed() >= duration * 2
            }
        };
        if over {
            return None;
        }
        if self.plan.rate.is_some() {
            tokio::time::sleep_until(due.into()).await;
        }
        Some(due)
    }

    async fn operate(&mut self, operation: Operation) -> Result<(), ClientError> {
        let records = Arc::clone(&self.plan.records);
        let number = match operation {
            Operation::Insert => records.fetch_add(1, Ordering::Relaxed),
            _ => self
                .plan
                .distribution
                .draw(&mut self.draw, records.load(Ordering::Relaxed)),
        };
        let name = keys::name(&self.plan.prefix, number);
        match operation {
            Operation::Read => self.read(&name).await,
            Operation::Update | Operation::Insert => self.write(&name).await,
            Operation::Scan => self.scan(&name).await,
            Operation::ReadModifyWrite => {
                self.read(&name).await?;
                self.write(&name).await
            }
        }
    }

    /// A missing key is not an error: a read may pick a record whose insert is still in flight.
    async fn read(&self, name: &str) -> Result<(), ClientError> {
        self.client.data().get(name).await.map(drop)
    }

    async fn write(&self, name: &str) -> Result<(), ClientError> {
        let put = self
            .client
            .data()
            .put(name, self.value.clone())
            .idempotent();
        let put = if self.plan.buffered {
            put.buffered()
        } else {
            put
        };
        put.await.map(drop)
    }

    /// Receives a page without decoding it, because that would measure the client.
    async fn scan(&mut self, name: &str) -> Result<(), ClientError> {
        let limit = self.draw.u64(1..=SCAN_LEN_MAX.min(self.plan.page_items));
        let range = Range {
            start: Some(name.into()),
            page: usize::try_from(limit).unwrap_or(usize::MAX),
            ..Range::default()
        };
        let request = self.client.calls().page(&range, None).undecoded();
        request.await.map(drop)
    }

    /// Waits until a server responds. Gives up on a signal, or when the phase is long overdue.
    async fn reconnect(&self, started: Instant) {
        while self.plan.signals.load(Ordering::Relaxed) == 0 {
            if self.client.admin().probe(Probe::Ready).await.is_ok() {
                return;
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
            let retry = match self.plan.stop {
                Stop::At(duration) => duration * 2,
                Stop::After(_) => Duration::from_secs(60),
            };
            if started.elapsed() > retry {
                return;
            }
        }
    }
}
