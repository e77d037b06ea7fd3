//! Counts the cost of a request on real nodes, and compares its instructions with a budget.
//!
//! Every node runs under Callgrind, and the counts are summed over the nodes. They include timers and
//! background work. Callgrind slows the nodes, so batches are larger than at full speed, and timers
//! fire more often per request. Other work on the machine increases both effects.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use ringwood_testkit::ports;
use serde_json::json;

use super::callgrind::{self, Totals};
use super::clients::{self, KEYS, Operation, Protocol};
use crate::server::Server;
use crate::system::ring_test::Urls;
use crate::{binary, http};

const REQUESTS: u64 = 10_000;
const CONNECTIONS: usize = 60;
const RECORDS_METRIC: &str = "ringwood_engine_records_written_total ";

#[derive(clap::Args)]
pub(super) struct BudgetArguments {
    /// Compare this binary with the budgets instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Check only the budgets of this workload.
    #[arg(long, value_parser = WORKLOADS.map(|workload| workload.name))]
    workload: Option<String>,
    /// Keep the nodes' profiles in this directory, for `callgrind_annotate`.
    #[arg(long, value_name = "DIR")]
    profiles: Option<PathBuf>,
}

struct Workload {
    name: &'static str,
    nodes: usize,
    protocol: Protocol,
    /// The strong namespace to create first.
    namespace: Option<&'static str>,
    /// The instructions that a get may take, on all nodes together.
    get_budget: u64,
    put_budget: u64,
}

const WORKLOADS: [Workload; 3] = [
    Workload {
        name: "quorum",
        nodes: 3,
        protocol: Protocol::Http { path: "/kv/" },
        namespace: None,
        get_budget: 42_000,
        put_budget: 90_000,
    },
    Workload {
        name: "strong",
        nodes: 3,
        protocol: Protocol::Http {
            path: "/v1/namespaces/s/raw/",
        },
        namespace: Some("s"),
        get_budget: 34_000,
        put_budget: 85_000,
    },
    Workload {
        name: "redis",
        nodes: 1,
        protocol: Protocol::Redis,
        namespace: None,
        get_budget: 9_000,
        put_budget: 26_000,
    },
];

/// Prints a table of the counts, and fails if a request exceeds its budget.
pub(super) fn run(root: &Path, arguments: &BudgetArguments) -> Result<()> {
    let binary = binary::given_or_built(root, arguments.binary.as_deref(), "release")?;
    let chosen = arguments.workload.as_deref();
    let mut exceeded = Vec::new();
    println!("| Request | Budget | Instructions | Allocations | Task wake-ups | Engine records |");
    println!("|---|--:|--:|--:|--:|--:|");
    for workload in WORKLOADS
        .iter()
        .filter(|one| chosen.is_none_or(|name| name == one.name))
    {
        let mut nodes = Nodes::start(&binary, workload)?;
        nodes.warm_up()?;
        for (operation, verb, budget) in [
            (Operation::Get, "get", workload.get_budget),
            (Operation::Put, "put", workload.put_budget),
        ] {
            let name = format!("{}-{verb}", workload.name);
            let sample = nodes.measure(operation)?;
            if let Some(directory) = &arguments.profiles {
                fs::create_dir_all(directory)?;
                for (index, profile) in nodes.last_profiles().enumerate() {
                    fs::copy(profile, directory.join(format!("{name}.{index}")))?;
                }
            }
            println!("| {name} | {budget} | {} |", sample.cells());
            if sample.sum(|node| node.instructions) > budget * REQUESTS {
                exceeded.push(name);
            }
        }
    }
    ensure!(exceeded.is_empty(), "over budget: {}", exceeded.join(", "));
    Ok(())
}

/// The cost of [`REQUESTS`] requests.
struct Sample {
    nodes: Vec<Totals>,
    /// `None` for a release without the metric.
    records: Option<u64>,
}

impl Sample {
    fn sum(&self, count: fn(&Totals) -> u64) -> u64 {
        self.nodes.iter().map(count).sum()
    }

    fn cells(&self) -> String {
        let each = |total: u64| format!("{:.2}", total as f64 / REQUESTS as f64);
        format!(
            "{} | {} | {} | {}",
            self.sum(|node| node.instructions) / REQUESTS,
            each(self.sum(|node| node.allocations)),
            each(self.sum(|node| node.wake_ups)),
            self.records.map(each).unwrap_or_default()
        )
    }
}

/// The nodes of one workload, each under Callgrind.
struct Nodes {
    servers: Vec<Server>,
    protocol: Protocol,
    addresses: Vec<SocketAddr>,
    /// The number of profiles that each node has written.
    dumps: u32,
    directory: tempfile::TempDir,
}

impl Nodes {
    fn start(binary: &Path, workload: &Workload) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let wrapper = callgrind::wrap(binary, directory.path())?;
        let (mut servers, mut addresses, mut seed) = (Vec::new(), Vec::new(), None);
        for index in 0..workload.nodes {
            let redis = ports::free_address()?;
            let mut settings = vec![
                format!("cluster.name=n{index}"),
                format!("resp_listen={redis}"),
                "storage.memory_budget=1GiB".to_owned(),
                // The budgets are for fast requests, and Callgrind makes all of them slow.
                "tracing.slow_threshold=1m".to_owned(),
            ];
            if workload.nodes > 1 {
                let peer = ports::free_address()?;
                settings.push(format!("cluster.peer_listen={peer}"));
                settings.extend(seed.map(|seed| format!("cluster.join={seed}")));
                seed = seed.or(Some(peer));
            }
            let own = directory.path().join(format!("n{index}"));
            fs::create_dir(&own)?;
            let server = Server::start_with(&wrapper, &own, &settings)?;
            addresses.push(match workload.protocol {
                Protocol::Http { .. } => server.url().trim_start_matches("http://").parse()?,
                Protocol::Redis => redis,
            });
            servers.push(server);
        }
        let urls = Urls::default();
        urls.set(servers.iter().map(|one| one.url().to_owned()).collect());
        if workload.nodes > 1 {
            urls.until_whole()?;
        }
        if let Some(name) = workload.namespace {
            urls.create_namespace(name, &json!({ "mode": "strong" }))?;
        }
        Ok(Self {
            servers,
            protocol: workload.protocol,
            addresses,
            dumps: 0,
            directory,
        })
    }

    /// Stores every key, starts the counting, and runs both operations until their code is translated.
    fn warm_up(&self) -> Result<()> {
        // A new namespace needs an election, and the translation of new code can exceed a deadline.
        let send = |operation, requests| {
            (0..4).fold(self.send(operation, requests), |result, _| {
                result.or_else(|_| {
                    thread::sleep(Duration::from_secs(2));
                    self.send(operation, requests)
                })
            })
        };
        send(Operation::Put, KEYS)?;
        callgrind::control(&self.servers, "--instr=on")?;
        send(Operation::Put, REQUESTS / 2)?;
        send(Operation::Get, KEYS)
    }

    fn measure(&mut self, operation: Operation) -> Result<Sample> {
        let before = self.records()?;
        callgrind::control(&self.servers, "--zero")?;
        self.send(operation, REQUESTS)?;
        callgrind::control(&self.servers, "--dump")?;
        self.dumps += 1;
        let nodes = self.last_profiles().map(|path| callgrind::read(&path));
        Ok(Sample {
            nodes: nodes.collect::<Result<_>>()?,
            records: before
                .zip(self.records()?)
                .map(|(before, after)| after - before),
        })
    }

    fn last_profiles(&self) -> impl Iterator<Item = PathBuf> {
        let name = |server: &Server| format!("{}.{}", server.pid(), self.dumps);
        self.servers
            .iter()
            .map(name)
            .map(|name| self.directory.path().join(name))
    }

    fn send(&self, operation: Operation, requests: u64) -> Result<()> {
        let connections = self.addresses.repeat(CONNECTIONS / self.addresses.len());
        clients::send(&connections, self.protocol, operation, requests)
    }

    /// Returns the number of records that the engines have written so far.
    fn records(&self) -> Result<Option<u64>> {
        let of_node = |server: &Server| {
            let page = http::call("GET", server.url(), "/metrics", "")?;
            let count = page
                .lines()
                .find_map(|line| line.strip_prefix(RECORDS_METRIC));
            Ok(count.map(str::parse::<u64>).transpose()?)
        };
        self.servers.iter().map(of_node).sum()
    }
}
