//! Runs one benchmark phase, with one task and one keep-alive connection for each simulated client.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::http::uri::Authority;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::client::{Client, ClientError, Expected, PutOptions};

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
    let authority: Authority = host.parse()?;
    let address = format!(
        "{}:{}",
        authority.host(),
        authority.port_u16().unwrap_or(80)
    );
    let connected = TcpStream::connect(address).await;
    let stream = connected.map_err(|error| ClientError::Unreachable {
        url: format!("http://{host}"),
        why: error.to_string(),
    })?;
    stream.set_nodelay(true)?;
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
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
        self.send(&path, Expected::Value).await
    }

    async fn write(&mut self, name: &str) -> Result<()> {
        let options = PutOptions {
            buffered: self.plan.buffered,
            ..PutOptions::default()
        };
        let path = self.plan.client.put_path(name.as_bytes(), &options);
        self.send(&path, Expected::Acknowledgement).await
    }

    async fn scan(&mut self, name: &str) -> Result<()> {
        let limit = 1 + self.draw.below(SCAN_LEN_MAX.min(self.plan.page_items));
        let path = self.plan.client.range_path(name.as_bytes(), limit);
        self.send(&path, Expected::Json).await
    }

    /// Sends a put of the worker's value if an acknowledgement is expected, and a read otherwise.
    async fn send(&mut self, path: &str, expected: Expected) -> Result<()> {
        let (method, body) = match expected {
            Expected::Acknowledgement => (Method::PUT, self.value.clone()),
            _ => (Method::GET, Bytes::new()),
        };
        let Connection { hosts, at, sender } = &mut self.connection;
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("Host", &hosts[*at])
            .body(Full::new(body))?;
        self.plan.client.add_headers(request.headers_mut());
        sender.ready().await?;
        let response = sender.send_request(request).await?;
        let status = response.status();
        let is_expected = expected.matches(status, response.headers());
        let is_problem = Expected::Problem.matches(status, response.headers());
        // The latency includes reading the whole body.
        let mut body = response.into_body();
        while let Some(frame) = body.frame().await {
            frame?;
        }
        // A read may pick a record whose insert is still in flight on another connection.
        let is_missing = expected == Expected::Value && status == StatusCode::NOT_FOUND;
        if is_expected || (is_problem && is_missing) {
            return Ok(());
        }
        if is_problem {
            bail!("the server returned {status}");
        }
        bail!(
            "the response from {} is not Ringwood's: {status}",
            hosts[*at]
        )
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
