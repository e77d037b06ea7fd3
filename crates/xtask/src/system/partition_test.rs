//! The partition test: a cluster with thousands of partitions starts, rebalances, scans and idles.
//!
//! It prints the time of each step, and the CPU use of the idle nodes. It fails if a scan misses a
//! key, or if the new node does not get its share. The default idle period contains one round of
//! anti-entropy repairs.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ringwood_testkit::{Cluster, Launch, usage};
use serde_json::{Value, json};

use crate::http::ask;
use crate::server::Server;
use crate::{binary, load};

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
    let mut cluster = Cluster::bootstrap(FOUNDERS)?;
    let mut nodes = timed("found", || trial.found(&mut cluster))?;
    let bytes = arguments.keys * load::VALUE_LEN;
    load::fill(&trial.binary, nodes[0].url(), bytes, load::VALUE_LEN)?;
    let join = || cluster.start(&trial.binary, trial.directory, "newcomer", &[]);
    nodes.push(timed("join", join)?);
    timed("rebalance", || trial.rebalance(&nodes))?;
    timed("first page", || ask(nodes[0].url(), "/v1/kv?limit=100"))?;
    timed("scan", || trial.count(&nodes[FOUNDERS]))?;
    timed("restart", || nodes[1].crash())?;
    thread::sleep(Duration::from_secs(arguments.settle));
    idle(&nodes, Duration::from_secs(arguments.rest))?;
    nodes.iter_mut().try_for_each(Server::stop)?;
    // Clean up only on success, so that a failed run can be inspected.
    Ok(fs::remove_dir_all(directory.path())?)
}

impl Trial<'_> {
    /// Starts the founders together, because none is ready before all have started.
    fn found(&self, cluster: &mut Cluster) -> Result<Vec<Server>> {
        let mut nodes = Vec::new();
        for name in (1..=FOUNDERS).map(|number| format!("n{number}")) {
            let mut launch = Launch::serve(&self.binary, &self.directory.join(&name))?;
            launch.add_settings([format!("cluster.partitions={}", self.arguments.partitions)]);
            nodes.push(Server::spawn(cluster.member(&name, launch)?)?);
        }
        nodes.iter_mut().try_for_each(Server::wait_until_ready)?;
        Ok(nodes)
    }

    /// Moves partitions until every node has an equal share.
    fn rebalance(&self, nodes: &[Server]) -> Result<()> {
        nodes[0].client(&["cluster", "rebalance"])?;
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
        let found = node.client(&["--quiet", "keys"])?.lines().count() as u64;
        let loaded = self.arguments.keys;
        ensure!(found == loaded, "the scan found {found} of {loaded} keys");
        Ok(())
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
    Ok(())
}

fn timed<T>(step: &str, run: impl FnOnce() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    let result = run().with_context(|| format!("step {step:?} failed"))?;
    let seconds = began.elapsed().as_secs_f64();
    println!("{}", json!({ "step": step, "seconds": seconds }));
    Ok(result)
}
