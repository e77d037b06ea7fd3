//! Runs one benchmark phase, with one task and one keep-alive connection for each simulated client.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::AUTHORIZATION;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::client::Client;

use super::keys::{self, Distribution, Rng};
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
    let hosts = plan.client.bases().iter();
    let hosts: Vec<String> = hosts
        .map(|base| base.trim_start_matches("http://").to_owned())
        .collect();
    let mut connections = Vec::new();
    for number in 0..plan.connections {
        connections.push(Connection::open(&hosts, number).await?);
    }
    let plan = Arc::new(plan);
    let issued = Arc::new(AtomicU64::new(0));
    let started = Instant::now();
    let mut tasks = JoinSet::new();
    for (number, connection) in connections.into_iter().enumerate() {
        let seed = plan
            .seed
            .wrapping_mul(0x1_0000_0001)
            .wrapping_add(number as u64);
        let worker = Worker {
            plan: Arc::clone(&plan),
            issued: Arc::clone(&issued),
            connection,
            draw: Rng(seed),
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

/// A connection to one of the servers. Connections are spread round-robin and skip servers that are
/// down.
struct Connection {
    hosts: Vec<String>,
    at: usize,
    sender: SendRequest<Full<Bytes>>,
}

impl Connection {
    /// Connects to the first reachable server, starting at index `first`.
    async fn open(hosts: &[String], first: usize) -> Result<Self> {
        let mut at = first % hosts.len();
        loop {
            match connect(&hosts[at]).await {
                Ok(sender) => {
                    let hosts = hosts.to_vec();
                    return Ok(Self { hosts, at, sender });
                }
                Err(error) => {
                    at = (at + 1) % hosts.len();
                    if at == first % hosts.len() {
                        return Err(error);
                    }
                }
            }
        }
    }
}

async fn connect(host: &str) -> Result<SendRequest<Full<Bytes>>> {
    let about = || format!("cannot reach {host}");
    let stream = TcpStream::connect(host).await.with_context(about)?;
    stream.set_nodelay(true)?;
    let (sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .with_context(about)?;
    // The task ends when the sender is dropped or the server closes the connection. The sender
    // reports any error.
    tokio::spawn(connection);
    Ok(sender)
}

/// Generates a value that compresses to about half its size, like much real data.
fn value(seed: u64, len: usize) -> Bytes {
    let mut draw = Rng(seed ^ 0xabcd);
    let byte = |at: usize| {
        if at.is_multiple_of(2) {
            draw.next().to_le_bytes()[0]
        } else {
            b'.'
        }
    };
    (0..len).map(byte).collect()
}

struct Worker {
    plan: Arc<Plan>,
    issued: Arc<AtomicU64>,
    connection: Connection,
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
                    samples.fail(&error);
                    self.reconnect(started).await;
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

    async fn operate(&mut self, operation: Operation) -> Result<()> {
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

    async fn read(&mut self, name: &str) -> Result<()> {
        let path = self.plan.client.raw_path(name.as_bytes());
        self.send(Method::GET, &path, Bytes::new()).await
    }

    async fn write(&mut self, name: &str) -> Result<()> {
        let mut path = self.plan.client.raw_path(name.as_bytes());
        if self.plan.buffered {
            path.push_str("?durability=buffered");
        }
        let value = self.value.clone();
        self.send(Method::PUT, &path, value).await
    }

    async fn scan(&mut self, name: &str) -> Result<()> {
        let limit = 1 + self.draw.below(SCAN_LEN_MAX.min(self.plan.page_items));
        let path = self.plan.client.range_path(name.as_bytes(), limit);
        self.send(Method::GET, &path, Bytes::new()).await
    }

    async fn send(&mut self, method: Method, path: &str, body: Bytes) -> Result<()> {
        let reading = method == Method::GET;
        let Connection { hosts, at, sender } = &mut self.connection;
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("Host", &hosts[*at])
            .body(Full::new(body))?;
        if let Some(value) = self.plan.client.authorization() {
            request.headers_mut().insert(AUTHORIZATION, value.clone());
        }
        sender.ready().await?;
        let response = sender.send_request(request).await?;
        let status = response.status();
        // The latency includes reading the whole body.
        let mut body = response.into_body();
        while let Some(frame) = body.frame().await {
            frame?;
        }
        // A read may pick a record whose insert is still in flight on another connection.
        if status.is_success() || (reading && status == StatusCode::NOT_FOUND) {
            return Ok(());
        }
        bail!("the server returned {status}")
    }

    /// Reconnects if the connection is closed. Gives up on a signal, or when the phase is long
    /// overdue.
    async fn reconnect(&mut self, started: Instant) {
        let signals = || self.plan.signals.load(Ordering::Relaxed) > 0;
        while self.connection.sender.is_closed() && !signals() {
            let Connection { hosts, at, .. } = &self.connection;
            if let Ok(connection) = Connection::open(hosts, *at).await {
                self.connection = connection;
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
