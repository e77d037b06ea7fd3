//! Counts the cost of a request on real nodes, and compares it with the previous release.
//!
//! Every node runs under Callgrind, and the counts are summed over the nodes. They include timers and
//! background work. Callgrind slows the nodes, so batches are larger than at full speed, and timers
//! fire more often per request. Other work on the machine increases both effects. Both releases
//! therefore run in turn, and an increase must appear in several rounds.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use ringwood_testkit::{ports, wait};
use serde_json::json;

use super::callgrind::{self, Totals};
use super::clients::{self, KEYS, Operation, Protocol};
use super::has_grown;
use crate::server::Server;
use crate::system::ring_test::Urls;
use crate::{binary, http, release};

const REQUESTS: u64 = 10_000;
const CONNECTIONS: usize = 60;
/// The number of rounds in which an increase must appear.
const ROUNDS: usize = 3;
const OPERATIONS: [(Operation, &str); 2] = [(Operation::Get, "get"), (Operation::Put, "put")];
const RECORDS_METRIC: &str = "ringwood_engine_records_written_total";
/// A node reports this metric once it has scrubbed all its partitions.
const SCRUB_METRIC: &str = "ringwood_cluster_scrub_age_seconds";
const SCRUB_PATIENCE: Duration = Duration::from_secs(300);
/// Tombstone GC starts 20 s after the repair that precedes the scrub, and soon ends on an empty node.
const FIRST_GC_DELAY: Duration = Duration::from_secs(25);

#[derive(clap::Args)]
pub(super) struct NodeArguments {
    /// Run real nodes with this binary instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Compare real nodes with this binary instead of building the previous release.
    #[arg(long)]
    previous: Option<PathBuf>,
    /// Only print the counts of real nodes.
    #[arg(long, conflicts_with = "previous")]
    no_compare: bool,
    /// Run only this workload on real nodes.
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
}

const WORKLOADS: [Workload; 3] = [
    Workload {
        name: "quorum",
        nodes: 3,
        protocol: Protocol::Http { path: "/kv/" },
        namespace: None,
    },
    Workload {
        name: "strong",
        nodes: 3,
        protocol: Protocol::Http {
            path: "/v1/namespaces/s/raw/",
        },
        namespace: Some("s"),
    },
    Workload {
        name: "redis",
        nodes: 1,
        protocol: Protocol::Redis,
        namespace: None,
    },
];

/// Prints a table of the counts, and fails if a request takes more instructions than it did.
pub(super) fn run(root: &Path, arguments: &NodeArguments) -> Result<()> {
    let built = (arguments.previous.is_none() && !arguments.no_compare)
        .then(|| release::build(root, &release::previous(root)?))
        .transpose()?;
    let binary = binary::given_or_built(root, arguments.binary.as_deref(), "release")?;
    if let Some(built) = &built {
        release::ensure_older(built, &binary)?;
    }
    let previous = built.as_deref().or(arguments.previous.as_deref());
    let profiles = arguments.profiles.as_deref();
    let chosen = arguments.workload.as_deref();
    let mut grown = Vec::new();
    println!(
        "| Request | Instructions | Allocations | Task wake-ups | Engine records | Previous instructions |"
    );
    println!("|---|--:|--:|--:|--:|--:|");
    for workload in WORKLOADS
        .iter()
        .filter(|one| chosen.is_none_or(|name| name == one.name))
    {
        grown.extend(grown_in_every_round(|| {
            let baseline = previous.map(|previous| measure(previous, workload, None));
            let baseline = baseline.transpose()?.unwrap_or_default();
            Ok(report(&baseline, &measure(&binary, workload, profiles)?))
        })?);
    }
    ensure!(
        grown.is_empty(),
        "these requests take more instructions than in the previous release: {}",
        grown.join(", ")
    );
    Ok(())
}

/// Repeats `round`, which names the requests that have grown, while any has grown in every round.
fn grown_in_every_round(mut round: impl FnMut() -> Result<Vec<String>>) -> Result<Vec<String>> {
    let mut grown = round()?;
    for _ in 1..ROUNDS {
        if grown.is_empty() {
            break;
        }
        let again = round()?;
        grown.retain(|request| again.contains(request));
    }
    Ok(grown)
}

/// Runs a workload on new nodes. Copies their profiles into the directory `profiles`.
fn measure(binary: &Path, workload: &Workload, profiles: Option<&Path>) -> Result<Vec<Sample>> {
    let mut nodes = Nodes::start(binary, workload)?;
    nodes.warm_up()?;
    let mut samples = Vec::new();
    for (operation, verb) in OPERATIONS {
        let name = format!("{}-{verb}", workload.name);
        samples.push(nodes.measure(&name, operation)?);
        if let Some(directory) = profiles {
            fs::create_dir_all(directory)?;
            for (index, profile) in nodes.last_profiles().enumerate() {
                fs::copy(profile, directory.join(format!("{name}.{index}")))?;
            }
        }
    }
    Ok(samples)
}

/// Prints a row for each sample, and returns the requests that have grown since `baseline`.
fn report(baseline: &[Sample], samples: &[Sample]) -> Vec<String> {
    let mut grown = Vec::new();
    for sample in samples {
        let before = baseline.iter().find(|one| one.name == sample.name);
        let before = before.map(Sample::instructions);
        let cell = before.map(|count| count.to_string()).unwrap_or_default();
        println!("| {} | {} | {cell} |", sample.name, sample.cells());
        if before.is_some_and(|before| has_grown(before as f64, sample.instructions() as f64)) {
            grown.push(sample.name.clone());
        }
    }
    grown
}

/// The cost of [`REQUESTS`] requests.
struct Sample {
    name: String,
    nodes: Vec<Totals>,
    records: u64,
}

impl Sample {
    fn sum(&self, count: fn(&Totals) -> u64) -> u64 {
        self.nodes.iter().map(count).sum()
    }

    /// Returns the instructions per request, on all nodes together.
    fn instructions(&self) -> u64 {
        self.sum(|node| node.instructions) / REQUESTS
    }

    fn cells(&self) -> String {
        let each = |total: u64| format!("{:.2}", total as f64 / REQUESTS as f64);
        format!(
            "{} | {} | {} | {}",
            self.instructions(),
            each(self.sum(|node| node.allocations)),
            each(self.sum(|node| node.wake_ups)),
            each(self.records)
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
                // The counts are for fast requests, and Callgrind makes all of them slow.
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
            await_start_up_work(&servers)?;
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

    fn measure(&mut self, name: &str, operation: Operation) -> Result<Sample> {
        let before = self.records()?;
        callgrind::control(&self.servers, "--zero")?;
        self.send(operation, REQUESTS)?;
        callgrind::control(&self.servers, "--dump")?;
        self.dumps += 1;
        let nodes = self.last_profiles().map(|path| callgrind::read(&path));
        Ok(Sample {
            name: name.to_owned(),
            nodes: nodes.collect::<Result<_>>()?,
            records: self.records()? - before,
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
    fn records(&self) -> Result<u64> {
        let of_node = |server: &Server| http::metric::<u64>(server.url(), RECORDS_METRIC);
        self.servers.iter().map(of_node).sum()
    }
}

/// Waits for the first repair, scrub and tombstone GC of a new cluster, which would otherwise count as
/// the cost of requests.
fn await_start_up_work(servers: &[Server]) -> Result<()> {
    for server in servers {
        let scrub_age = || http::metric::<u64>(server.url(), SCRUB_METRIC);
        wait::retry(SCRUB_PATIENCE, Duration::from_secs(1), scrub_age)?;
    }
    thread::sleep(FIRST_GC_DELAY);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the samples of a get and a put that take these instructions on each of two nodes.
    fn samples(get: u64, put: u64) -> [Sample; 2] {
        [("get", get), ("put", put)].map(|(name, each)| {
            let node = || Totals {
                instructions: each * REQUESTS,
                ..Totals::default()
            };
            Sample {
                name: name.to_owned(),
                nodes: vec![node(), node()],
                records: 0,
            }
        })
    }

    #[test]
    fn only_growth_beyond_the_slack_is_reported() {
        let baseline = samples(1000, 2000);
        assert_eq!(report(&baseline, &samples(1050, 2110)), ["put"]);
        assert_eq!(report(&baseline, &samples(1060, 1000)), ["get"]);
        assert!(report(&[], &samples(9000, 9000)).is_empty());
    }

    #[test]
    fn growth_must_appear_in_every_round() {
        let grown = |rounds: &[&str]| {
            let mut rounds = rounds.iter();
            let grown = grown_in_every_round(|| {
                let names = rounds.next().expect("no further round is needed");
                Ok(names.split_whitespace().map(str::to_owned).collect())
            });
            grown.unwrap()
        };
        assert!(grown(&[""]).is_empty());
        assert!(grown(&["get", "put"]).is_empty());
        assert_eq!(grown(&["get put", "get put", "put"]), ["put"]);
    }
}
