//! The cost of replicated requests as a cluster of real processes grows.
//!
//! Every node gets the same bursts of requests, from clients that do not route by key. One node runs
//! under Callgrind, because two dozen would overload a small machine. All nodes do the same work, so
//! its instructions per client request estimate those of the whole cluster. The cost of an idle
//! period of equal length is subtracted. Each figure is from the median of several short rounds,
//! because a scrub or a purge can cost as much as the requests of a round.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{slice, thread};

use anyhow::{Context, Result};
use ringwood_testkit::{start_cluster, wait};
use serde_json::json;

use crate::count::callgrind;
use crate::count::clients::{self, KEYS, Operation, Protocol};
use crate::server::Server;
use crate::{binary, http};

const PATIENCE: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_secs(3);
/// The time between two bursts.
const PERIOD: Duration = Duration::from_millis(500);
const ROUNDS: usize = 9;
const PROTOCOL: Protocol = Protocol::Http {
    path: "/v1/namespaces/sizes/raw/",
};
/// A quorum get would avoid the slow sampled node, and so hide a part of its work.
const NAMESPACE: &str = r#"{"name":"sizes","policy":{"read_consistency":"all"}}"#;
/// Callgrind makes every request slow.
const SETTINGS: [&str; 2] = ["tracing.slow_threshold=1m", "limits.request_timeout=1m"];

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The cluster sizes.
    #[arg(long, value_delimiter = ',', default_value = "3,6,12,24",
        value_parser = clap::value_parser!(u16).range(3..))]
    nodes: Vec<u16>,
    /// Connections per node, each with one request in a burst.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    connections: u16,
    /// Bursts of gets, and of puts, in each round.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    bursts: u32,
    #[command(flatten)]
    binary: binary::Choice,
}

pub(super) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = arguments.binary.path(root)?;
    for &count in &arguments.nodes {
        let directory = tempfile::tempdir()?;
        let directory = directory.path();
        let mut servers = start_cluster(&binary, directory, count, &SETTINGS.map(String::from))?;
        http::call("POST", servers[0].url(), "/v1/namespaces", NAMESPACE)?;
        settle(&servers[0])?;
        let addresses: Result<Vec<_>> = servers.iter().map(Server::address).collect();
        let connections = addresses?.repeat(arguments.connections.into());
        let fill = || clients::send(&connections[..count.into()], PROTOCOL, Operation::Put, KEYS);
        wait::retry(PATIENCE, POLL, fill)?;

        let mut sampled = servers.pop().context("the cluster is empty")?;
        sampled.stop()?;
        sampled.launch.binary = callgrind::wrap(&binary, directory)?;
        sampled.restart()?;
        let mut cluster = Cluster {
            sampled,
            others: servers,
            connections,
            directory,
            dumps: 0,
        };
        cluster.warm_up()?;
        let [idle, gets, puts] = cluster.median_costs(arguments.bursts)?;
        for (busy, name) in [(gets, "get"), (puts, "put")] {
            report(
                name,
                &busy,
                &idle,
                f64::from(arguments.bursts) * f64::from(arguments.connections),
            );
        }
    }
    Ok(())
}

/// Waits until the nodes have equal shares, and the repairs that follow a move or a start have ended.
fn settle(server: &Server) -> Result<Duration> {
    wait::until(PATIENCE, POLL, "moves and repairs have ended", || {
        let status = http::ask(server.url(), "/v1/cluster")?;
        let is_balanced = status["moves"] == 0 && status["rebalance_pending"] == false;
        Ok(is_balanced && status["repair_age_seconds"].as_u64() > Some(90))
    })
}

/// Prints the cost per request. Each node has received `requests`.
fn report(name: &str, busy: &Cost, idle: &Cost, requests: f64) {
    let nodes = busy.nodes.len();
    let mean = |of: fn(&Work) -> f64| busy.nodes.iter().map(of).sum::<f64>() / nodes as f64;
    let busiest = busy
        .nodes
        .iter()
        .map(|node| node.engine_operations)
        .fold(0.0, f64::max);
    let net = busy.instructions - idle.instructions / idle.seconds * busy.seconds;
    let figures = json!({
        "nodes": nodes,
        "request": name,
        "seconds": busy.seconds.round(),
        "instructions": (net / requests).round(),
        "idle_instructions_per_second": (idle.instructions / idle.seconds).round(),
        "replica_requests": mean(|node| node.replica_requests) / requests,
        "messages": mean(|node| node.messages) / requests,
        "busiest_over_mean": busiest / mean(|node| node.engine_operations),
        "sampled_over_mean": busy.nodes[0].engine_operations / mean(|node| node.engine_operations),
    });
    println!("{figures}");
}

struct Cluster<'a> {
    /// The node that runs under Callgrind.
    sampled: Server,
    others: Vec<Server>,
    connections: Vec<SocketAddr>,
    directory: &'a Path,
    /// The number of profiles that Callgrind has written.
    dumps: u32,
}

struct Cost {
    seconds: f64,
    /// The instructions of the sampled node.
    instructions: f64,
    /// The work of each node, starting with the sampled one.
    nodes: Vec<Work>,
}

impl Cluster<'_> {
    /// Callgrind translates the code on first use, which can exceed a deadline.
    fn warm_up(&self) -> Result<()> {
        self.control("--instr=on")?;
        for operation in [Operation::Put, Operation::Get] {
            wait::retry(PATIENCE, POLL, || self.send(operation, 4))?;
        }
        settle(&self.sampled).map(drop)
    }

    /// Returns the costs of idling, of gets and of puts. They take turns, so that a long background
    /// job affects only a few rounds of each.
    fn median_costs(&mut self, bursts: u32) -> Result<[Cost; 3]> {
        let mut loads = [None, Some(Operation::Get), Some(Operation::Put)]
            .map(|operation| (operation, Vec::new()));
        for _ in 0..ROUNDS {
            for (operation, costs) in &mut loads {
                let load = |cluster: &Self| match *operation {
                    Some(operation) => cluster.send(operation, bursts),
                    None => {
                        thread::sleep(PERIOD * bursts);
                        Ok(())
                    }
                };
                costs.push(wait::retry(PATIENCE, POLL, || self.cost_of(load))?);
            }
        }
        Ok(loads.map(|(_, mut costs)| {
            costs.sort_by(|a, b| a.instructions.total_cmp(&b.instructions));
            costs.swap_remove(ROUNDS / 2)
        }))
    }

    fn cost_of(&mut self, load: impl Fn(&Self) -> Result<()>) -> Result<Cost> {
        let before = self.work()?;
        self.control("--zero")?;
        let began = Instant::now();
        load(self).inspect_err(|error| eprintln!("a request failed: {error:#}"))?;
        self.control("--dump")?;
        self.dumps += 1;
        let profile = format!("{}.{}", self.sampled.pid(), self.dumps);
        Ok(Cost {
            seconds: began.elapsed().as_secs_f64(),
            instructions: callgrind::read(&self.directory.join(profile))?.instructions as f64,
            nodes: (self.work()?.iter().zip(&before))
                .map(|(now, then)| now.since(then))
                .collect(),
        })
    }

    fn work(&self) -> Result<Vec<Work>> {
        [&self.sampled]
            .into_iter()
            .chain(&self.others)
            .map(Work::read)
            .collect()
    }

    fn send(&self, operation: Operation, bursts: u32) -> Result<()> {
        clients::send_paced(&self.connections, PROTOCOL, operation, (bursts, PERIOD))
    }

    fn control(&self, flag: &str) -> Result<()> {
        callgrind::control(slice::from_ref(&self.sampled), flag)
    }
}

/// The counters of one node.
struct Work {
    /// Lookups and written records.
    engine_operations: f64,
    /// Requests to replicas on other nodes.
    replica_requests: f64,
    /// The batches that carried those requests. Responses are not counted.
    messages: f64,
}

impl Work {
    fn read(server: &Server) -> Result<Self> {
        let total = |name| http::metric::<f64>(server.url(), &format!("ringwood_{name}_total"));
        Ok(Self {
            engine_operations: total("engine_gets")? + total("engine_records_written")?,
            replica_requests: total("peer_batched_requests")?,
            messages: total("peer_batches")?,
        })
    }

    fn since(&self, earlier: &Self) -> Self {
        Self {
            engine_operations: self.engine_operations - earlier.engine_operations,
            replica_requests: self.replica_requests - earlier.replica_requests,
            messages: self.messages - earlier.messages,
        }
    }
}
