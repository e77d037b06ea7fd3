//! The partition test: a cluster with thousands of partitions starts, rebalances, scans and idles.
//!
//! It prints the time of each step. It fails if a scan misses a key, if the new node does not get
//! its share, or if an idle node uses too much CPU. The default idle period contains one round of
//! anti-entropy repairs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ringwood_testkit::{ports, usage};
use serde_json::{Value, json};

use crate::http::ask;
use crate::server::Server;
use crate::{binary, load, process};

/// The limit for an idle node, in percent of one core.
const CPU_PERCENT_MAX: f64 = 2.0;
const PATIENCE: Duration = Duration::from_secs(900);
const POLL: Duration = Duration::from_millis(500);
/// The number of nodes that found the cluster, which is also the replication factor.
const FOUNDERS: usize = 3;

/// Options of `cargo xtask partition-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Number of partitions.
    #[arg(long, default_value_t = 4096)]
    partitions: u64,
    /// Number of keys to load, with values of 1 KB.
    #[arg(long, default_value_t = 50_000)]
    keys: u64,
    /// Seconds between the rebalance and the idle measurement, in which the cluster finishes the
    /// garbage collection of the moves.
    #[arg(long, default_value_t = 60)]
    settle: u64,
    /// Duration of the idle measurement, in seconds.
    #[arg(long, default_value_t = 620)]
    rest: u64,
    /// Use this `ringwood` binary instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// The programs and files of one run.
struct Trial<'a> {
    binary: PathBuf,
    directory: &'a Path,
    arguments: &'a Arguments,
}

/// Runs the test, and prints a line of JSON for each step.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let directory = tempfile::Builder::new().disable_cleanup(true).tempdir()?;
    eprintln!("partition test: in {}", directory.path().display());
    let trial = Trial {
        binary: binary::given_or_built(root, arguments.binary.as_deref(), "release")?,
        directory: directory.path(),
        arguments,
    };
    let addresses = (0..=FOUNDERS).map(|_| Ok(ports::free_address()?.to_string()));
    let addresses = addresses.collect::<Result<Vec<_>>>()?;
    let mut nodes = timed("found", || trial.found(&addresses[..FOUNDERS]))?;
    let bytes = arguments.keys * load::VALUE_LEN;
    load::fill(&trial.binary, nodes[0].url(), bytes, load::VALUE_LEN)?;
    let join = [format!("cluster.join={}", addresses[0])];
    nodes.push(timed("join", || trial.start(&addresses[FOUNDERS], &join))?);
    timed("rebalance", || trial.rebalance(&nodes))?;
    timed("first page", || ask(nodes[0].url(), "/v1/kv?limit=100"))?;
    timed("scan", || trial.count(&nodes[FOUNDERS]))?;
    timed("restart", || nodes[1].kill_times(1))?;
    thread::sleep(Duration::from_secs(arguments.settle));
    idle(&nodes, Duration::from_secs(arguments.rest))?;
    nodes.iter_mut().try_for_each(Server::stop)?;
    // Clean up only on success, so that a failed run can be inspected.
    Ok(fs::remove_dir_all(directory.path())?)
}

impl Trial<'_> {
    /// Starts the founders together, because none is ready before all have started.
    fn found(&self, addresses: &[String]) -> Result<Vec<Server>> {
        let settings = &[
            format!("cluster.join={}", addresses.join(",")),
            format!("cluster.bootstrap_expect={FOUNDERS}"),
            format!("cluster.partitions={}", self.arguments.partitions),
        ];
        thread::scope(|scope| {
            let starts: Vec<_> = (addresses.iter())
                .map(|address| scope.spawn(move || self.start(address, settings)))
                .collect();
            (starts.into_iter())
                .map(|start| start.join().ok().context("a start panicked")?)
                .collect()
        })
    }

    fn start(&self, peer_address: &str, settings: &[String]) -> Result<Server> {
        let directory = self.directory.join(peer_address.replace(':', "-"));
        fs::create_dir(&directory)?;
        let own = [format!("cluster.peer_listen={peer_address}")];
        Server::start_with(&self.binary, &directory, &[&own, settings].concat())
    }

    /// Moves partitions until every node has an equal share.
    fn rebalance(&self, nodes: &[Server]) -> Result<()> {
        self.client(&nodes[0], &["cluster", "rebalance"])?;
        let share = self.arguments.partitions * FOUNDERS as u64 / nodes.len() as u64;
        let has_share = |row: &Value| {
            (row["partitions"].as_u64()).is_some_and(|held| held.abs_diff(share) <= 1)
        };
        let began = Instant::now();
        loop {
            let members = ask(nodes[0].url(), "/v1/cluster/nodes")?;
            let rows = members["nodes"].as_array().context("nodes are listed")?;
            if rows.iter().all(has_share) && ask(nodes[0].url(), "/v1/cluster")?["moves"] == 0 {
                return Ok(());
            }
            ensure!(began.elapsed() < PATIENCE, "not balanced: {members}");
            thread::sleep(POLL);
        }
    }

    /// Scans all keys through `node`.
    fn count(&self, node: &Server) -> Result<()> {
        let found = self.client(node, &["keys"])?.lines().count() as u64;
        let loaded = self.arguments.keys;
        ensure!(found == loaded, "the scan found {found} of {loaded} keys");
        Ok(())
    }

    fn client(&self, node: &Server, words: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.binary);
        process::stdout(command.args(["--quiet", "--url", node.url()]).args(words))
    }
}

/// Measures the CPU use of all nodes during the same period without requests.
fn idle(nodes: &[Server], rest: Duration) -> Result<()> {
    let pids: Vec<_> = nodes.iter().map(Server::pid).collect();
    let cpu = usage::cpu_percent_of_each(&pids, rest)?;
    let rss = nodes.iter().map(|node| usage::rss_kib(node.pid()));
    let rss = rss.collect::<Result<Vec<_>>>()?;
    let figures = json!({ "step": "idle", "cpu_percent": cpu, "rss_kib": rss });
    println!("{figures}");
    ensure!(
        cpu.iter().all(|percent| *percent < CPU_PERCENT_MAX),
        "an idle node takes {CPU_PERCENT_MAX} % of a core or more"
    );
    Ok(())
}

fn timed<T>(step: &str, run: impl FnOnce() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    let result = run().with_context(|| format!("step {step:?} failed"))?;
    let seconds = began.elapsed().as_secs_f64();
    println!("{}", json!({ "step": step, "seconds": seconds }));
    Ok(result)
}
