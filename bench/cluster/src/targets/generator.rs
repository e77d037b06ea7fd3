//! The load generator: one thread that drives all connections through `epoll`.
//!
//! In a closed loop, a connection sends its next request when it receives a response. In an open
//! loop, requests become due at a fixed rate, and latency counts from the time at which a request
//! was due. A server that stalls is therefore charged for the requests that had to wait for a free
//! connection, which avoids coordinated omission.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::io::retry_on_intr;

use super::connection::{Connection, Outcome};
use super::requests::{Operation, Requests};
use super::tls::Connector;
use crate::cluster::{Cluster, Program};
use crate::load::PATIENCE;

/// When requests are sent.
#[derive(Clone, Copy)]
pub(super) enum Pace {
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
    fn due(self, number: u64, now: Duration) -> Option<Duration> {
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

/// What the generator observed.
#[derive(Default)]
pub(super) struct Tally {
    /// The latencies of the successful requests, in ascending order.
    pub(super) latencies: Vec<Duration>,
    /// The total size of the successful HTTP and Redis responses.
    pub(super) bytes: usize,
    pub(super) failed: u64,
    pub(super) first_failure: Option<String>,
    pub(super) elapsed: Duration,
}

impl Tally {
    /// Returns the number of successful requests per second.
    pub(super) fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.elapsed.as_secs_f64()
    }

    pub(super) fn percentile_ms(&self, percent: usize) -> f64 {
        self.latencies[self.latencies.len() * percent / 100].as_secs_f64() * 1e3
    }

    /// Fails if any request has failed.
    pub(super) fn check(&self) -> Result<()> {
        let failure = self.first_failure.as_deref().unwrap_or_default();
        ensure!(self.failed == 0, "a request failed: {failure}");
        Ok(())
    }

    /// Prints the first failure. Returns it as an error if no request has succeeded.
    pub(super) fn report_failures(&self) -> Result<()> {
        if let Some(failure) = &self.first_failure {
            ensure!(
                !self.latencies.is_empty(),
                "every request failed: {failure}"
            );
            eprintln!("{} requests failed; the first: {failure}", self.failed);
        }
        Ok(())
    }
}

/// The settings that most loads leave at their defaults.
#[derive(Clone, Copy, Default)]
pub(super) struct Options<'a> {
    /// Use HTTPS.
    pub(super) tls: Option<&'a Connector>,
    /// Use the Redis protocol at these addresses, if there are any.
    pub(super) redis: &'a [SocketAddr],
    /// Connect only to this many nodes, starting with the first.
    pub(super) nodes: Option<usize>,
    /// No request becomes due after this time, which another thread may set.
    pub(super) end: Option<&'a OnceLock<Instant>>,
    /// Replace a broken connection and count its request as failed, instead of ending the load.
    pub(super) reconnects: bool,
}

/// Sends requests over `connections` that are spread over the cluster, and awaits all responses.
pub(super) fn run(
    cluster: &Cluster,
    connections: usize,
    requests: Requests,
    pace: Pace,
) -> Result<Tally> {
    run_with(cluster, connections, requests, pace, Options::default())
}

/// Like [`run`], with options.
pub(super) fn run_with(
    cluster: &Cluster,
    connections: usize,
    mut requests: Requests,
    pace: Pace,
    options: Options<'_>,
) -> Result<Tally> {
    Generator::open(cluster, connections, requests.operation, options)?.run(&mut requests, pace)
}

/// Open connections. They can serve many short loads, which then include no handshakes.
pub(super) struct Generator<'a> {
    cluster: &'a Cluster,
    options: Options<'a>,
    poller: OwnedFd,
    /// Each connection, and the time at which its request in flight was due.
    slots: Vec<(Connection, Option<Duration>)>,
}

impl<'a> Generator<'a> {
    pub(super) fn open(
        cluster: &'a Cluster,
        connections: usize,
        operation: Operation,
        options: Options<'a>,
    ) -> Result<Self> {
        // By default, the kernel may delay a timer by 50 µs, which would count as latency.
        rustix::thread::set_current_timer_slack(NonZeroU64::new(1))?;
        let mut generator = Self {
            cluster,
            options,
            poller: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            slots: Vec::new(),
        };
        for number in 0..connections {
            let connection = generator.connect(number, operation)?;
            generator.slots.push((connection, None));
        }
        Ok(generator)
    }

    /// Sends requests, and awaits all responses.
    pub(super) fn run(&mut self, requests: &mut Requests, pace: Pace) -> Result<Tally> {
        let mut tally = Tally::default();
        tally.elapsed = self.drive(
            requests,
            pace,
            |connection, latency, outcome| match outcome {
                Ok(()) => {
                    tally.latencies.push(latency);
                    tally.bytes += connection.response_len;
                }
                Err(failure) => {
                    tally.failed += 1;
                    tally.first_failure.get_or_insert(failure);
                }
            },
        )?;
        tally.latencies.sort_unstable();
        Ok(tally)
    }

    /// Like [`Self::run`], but passes each latency to `observe`. Returns the elapsed time.
    pub(super) fn drive(
        &mut self,
        requests: &mut Requests,
        pace: Pace,
        mut observe: impl FnMut(&Connection, Duration, Outcome),
    ) -> Result<Duration> {
        let (connections, options) = (self.slots.len(), self.options);
        let mut idle: VecDeque<usize> = (0..connections).collect();
        let mut events = Vec::with_capacity(connections);
        let (start, mut sent) = (Instant::now(), 0);
        loop {
            let now = start.elapsed();
            let end = options.end.and_then(OnceLock::get);
            let due = (pace.due(sent, now)).filter(|&due| end.is_none_or(|&end| start + due < end));
            let until_due = match (due, idle.front()) {
                _ if matches!(pace, Pace::Lone(_)) && idle.len() < connections => None,
                (Some(due), Some(&number)) if due <= now => {
                    idle.pop_front();
                    let result = self.slots[number].0.send(requests);
                    // A broken connection also fails its next read, which replaces it.
                    if !options.reconnects {
                        result?;
                    }
                    self.slots[number].1 = Some(due);
                    sent += 1;
                    continue;
                }
                (Some(due), Some(_)) => Some(due - now),
                (None, _) if idle.len() == connections => return Ok(now),
                _ => None,
            };
            let timeout = Timespec::try_from(until_due.unwrap_or(PATIENCE))?;
            let ready = retry_on_intr(|| {
                epoll::wait(&self.poller, spare_capacity(&mut events), Some(&timeout))
            })?;
            ensure!(
                ready > 0 || until_due.is_some(),
                "no response within {PATIENCE:?}"
            );
            for event in events.drain(..) {
                let number = event.data.u64() as usize;
                let outcome = match self.slots[number].0.receive() {
                    Ok(None) => continue,
                    Ok(Some(outcome)) => outcome,
                    Err(error) if options.reconnects => {
                        self.slots[number].0 =
                            self.connect(number, self.slots[number].0.operation)?;
                        Err(error.to_string())
                    }
                    Err(error) => return Err(error),
                };
                let (connection, due) = &mut self.slots[number];
                let Some(due) = due.take() else { continue };
                observe(connection, start.elapsed() - due, outcome);
                idle.push_back(number);
            }
        }
    }

    fn connect(&self, number: usize, operation: Operation) -> Result<Connection> {
        let Options {
            tls, redis, nodes, ..
        } = self.options;
        let node = nodes.map_or(number, |nodes| number % nodes);
        let (program, server) = match redis.len() {
            0 => (self.cluster.program(), self.cluster.address(node)),
            len => (Program::Valkey, redis[node % len]),
        };
        let mut connection = Connection::open(program, server, operation, number)?;
        connection.tls = (tls.map(|tls| tls.connect(&mut connection.stream))).transpose()?;
        let token = epoll::EventData::new_u64(number as u64);
        epoll::add(
            &self.poller,
            &connection.stream,
            token,
            epoll::EventFlags::IN,
        )?;
        Ok(connection)
    }
}
