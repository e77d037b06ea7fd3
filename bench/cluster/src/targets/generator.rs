//! Drives the test kit's load generator over many connections, with one thread and `epoll`.
//!
//! The generator shares the processors with the servers, so a thread for each connection would
//! distort the figures. In an open loop, a due request takes any free connection.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
pub(crate) use ringwood_testkit::generator::{Pace, Tally};
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::io::retry_on_intr;

use super::connection::{Connection, Outcome};
use super::requests::{Operation, Requests};
use super::tls::Connector;
use crate::cluster::{Cluster, Program};
use crate::load::PATIENCE;

/// The settings that most loads leave at their defaults.
#[derive(Clone, Copy, Default)]
pub(super) struct Options<'a> {
    /// Use HTTPS.
    pub(super) tls: Option<&'a Connector>,
    /// Use the Redis protocol at these addresses, if there are any.
    pub(super) redis: &'a [SocketAddr],
    /// Use etcd's protocol at these addresses, if there are any.
    pub(super) etcd: &'a [SocketAddr],
    /// Connect only to this many nodes, starting with the first.
    pub(super) nodes: Option<usize>,
    /// No request becomes due after this time, which another thread may set.
    pub(super) end: Option<&'a OnceLock<Instant>>,
    /// Replace a broken connection and count its request as failed, instead of ending the load.
    pub(super) reconnects: bool,
}

/// Sends requests over `connections` that are spread over the cluster, and awaits all responses.
pub(crate) fn run(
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
            tls,
            redis,
            etcd,
            nodes,
            ..
        } = self.options;
        let node = nodes.map_or(number, |nodes| number % nodes);
        let (program, server) = match redis.len() {
            0 if !etcd.is_empty() => (Program::Etcd, etcd[node % etcd.len()]),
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
