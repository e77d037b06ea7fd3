//! The cost of quorum requests as a cluster of real processes grows.
//!
//! Every node has the same number of client connections, and the clients do not route by key. The
//! cluster runs at full speed first, and then under Callgrind. All nodes share one machine, so a
//! larger cluster runs longer and fires more timers per request. The cost of an idle period is
//! therefore measured too, and subtracted.

use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use ringwood_testkit::{usage, wait};
use serde_json::json;

use crate::count::callgrind;
use crate::count::clients::{self, KEYS, Operation, Protocol};
use crate::server::Server;
use crate::{binary, http};

const PATIENCE: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_secs(3);
const IDLE: Duration = Duration::from_secs(10);
/// Callgrind makes every request slow.
const SETTINGS: [&str; 2] = ["tracing.slow_threshold=1m", "limits.request_timeout=1m"];

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The cluster sizes.
    #[arg(long, value_delimiter = ',', default_value = "3,6,12,24",
        value_parser = clap::value_parser!(u16).range(3..))]
    nodes: Vec<u16>,
    /// Connections per node, each with one request in flight.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    connections: u16,
    /// Gets, and puts, per node.
    #[arg(long, default_value_t = 1000)]
    requests: u64,
    /// Skip the run under Callgrind.
    #[arg(long)]
    no_instructions: bool,
    #[command(flatten)]
    binary: binary::Choice,
}

pub(super) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = arguments.binary.path(root)?;
    for &count in &arguments.nodes {
        let directory = tempfile::tempdir()?;
        let directory = directory.path();
        let mut cluster = Cluster {
            servers: Server::cluster(&binary, directory, count, &SETTINGS.map(String::from))?,
            arguments,
        };
        cluster.balance()?;
        cluster.send(Operation::Put, KEYS)?;
        cluster.measure("cpu_us", |_, server| {
            Ok(usage::processor_time(server.pid())?.as_secs_f64() * 1e6)
        })?;
        if !arguments.no_instructions {
            cluster.count_instructions(&binary, directory)?;
        }
    }
    Ok(())
}

struct Cluster<'a> {
    servers: Vec<Server>,
    arguments: &'a Arguments,
}

impl Cluster<'_> {
    fn balance(&self) -> Result<()> {
        let url = self.servers[0].url();
        wait::until(PATIENCE, POLL, "all nodes have equal shares", || {
            let members = http::ask(url, "/v1/cluster/nodes")?;
            let rows = members["nodes"].as_array().into_iter().flatten();
            let shares = rows.filter_map(|row| row["partitions"].as_u64());
            Ok(shares.clone().max() <= shares.min().map(|least| least + 1))
        })?;
        self.settle()
    }

    fn settle(&self) -> Result<()> {
        wait::until(PATIENCE, POLL, "moves and repairs have ended", || {
            let status = http::ask(self.servers[0].url(), "/v1/cluster")?;
            // Moves and restarts cause a repair every few seconds until the replicas have converged.
            Ok(status["moves"] == 0 && status["repair_age_seconds"].as_u64() > Some(30))
        })
        .map(drop)
    }

    fn count_instructions(&mut self, binary: &Path, directory: &Path) -> Result<()> {
        let wrapper = callgrind::wrap(binary, directory)?;
        for server in &mut self.servers {
            server.stop()?;
            server.replace_binary(&wrapper);
            server.restart()?;
        }
        callgrind::control(&self.servers, "--instr=on")?;
        // Callgrind translates the code on first use, which can exceed a deadline.
        for operation in [Operation::Put, Operation::Get] {
            wait::retry(PATIENCE, POLL, || self.send(operation, KEYS))?;
        }
        self.settle()?;
        let mut totals = vec![(0, 0); self.servers.len()];
        self.measure("instructions", |index, server| {
            callgrind::control(std::slice::from_ref(server), "--dump")?;
            let (dumps, total) = &mut totals[index];
            *dumps += 1;
            let profile = directory.join(format!("{}.{dumps}", server.pid()));
            *total += callgrind::read(&profile)?.instructions;
            Ok(*total as f64)
        })
    }

    /// Prints the figures of gets and puts. `meter` returns the total cost of one node so far.
    fn measure(
        &self,
        unit: &str,
        mut meter: impl FnMut(usize, &Server) -> Result<f64>,
    ) -> Result<()> {
        let mut read = || -> Result<Vec<Reading>> {
            let servers = self.servers.iter().enumerate();
            servers
                .map(|(index, server)| Reading::new(server, meter(index, server)?))
                .collect()
        };
        let mut last = read()?;
        let mut growth = || -> Result<Vec<Growth>> {
            let before = std::mem::replace(&mut last, read()?);
            Ok(last
                .iter()
                .zip(&before)
                .map(|(now, then)| now.since(then))
                .collect())
        };
        thread::sleep(IDLE);
        let idle = growth()?;
        let nodes = self.servers.len();
        let requests = self.arguments.requests * nodes as u64;
        for (operation, name) in [(Operation::Get, "get"), (Operation::Put, "put")] {
            self.send(operation, requests)?;
            let busy = growth()?;
            let each = |of: fn(&Growth) -> f64| busy.iter().map(of).sum::<f64>() / requests as f64;
            let net = (busy.iter().zip(&idle))
                .map(|(busy, idle)| busy.cost - idle.cost / idle.seconds * busy.seconds);
            let total: f64 = net.clone().sum();
            let figures = json!({
                "nodes": nodes,
                "request": name,
                "unit": unit,
                "cost": (total / requests as f64).round(),
                "cost_with_idle": each(|node| node.cost).round(),
                "busiest_over_mean": net.fold(0.0, f64::max) * nodes as f64 / total,
                "replica_requests": each(|node| node.replica_requests),
                "messages": each(|node| node.messages),
            });
            println!("{figures}");
        }
        Ok(())
    }

    fn send(&self, operation: Operation, requests: u64) -> Result<()> {
        let address = |server: &Server| server.url().trim_start_matches("http://").parse();
        let addresses: Result<Vec<SocketAddr>, _> = self.servers.iter().map(address).collect();
        let connections = addresses?.repeat(self.arguments.connections.into());
        clients::send(
            &connections,
            Protocol::Http { path: "/kv/" },
            operation,
            requests,
        )
    }
}

/// The counters of one node.
struct Reading {
    at: Instant,
    cost: f64,
    /// Requests to replicas on other nodes.
    replica_requests: f64,
    /// The batches that carried those requests. Responses are not counted.
    messages: f64,
}

/// The difference between two [`Reading`]s.
struct Growth {
    seconds: f64,
    cost: f64,
    replica_requests: f64,
    messages: f64,
}

impl Reading {
    fn new(server: &Server, cost: f64) -> Result<Self> {
        Ok(Self {
            at: Instant::now(),
            cost,
            replica_requests: http::metric(server.url(), "ringwood_peer_batched_requests_total")?,
            messages: http::metric(server.url(), "ringwood_peer_batches_total")?,
        })
    }

    fn since(&self, earlier: &Self) -> Growth {
        Growth {
            seconds: (self.at - earlier.at).as_secs_f64(),
            cost: self.cost - earlier.cost,
            replica_requests: self.replica_requests - earlier.replica_requests,
            messages: self.messages - earlier.messages,
        }
    }
}
