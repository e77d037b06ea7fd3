//! The recovery test: measures how long a five-node cluster with much data takes to recover from
//! failures, and the effect on a client.
//!
//! It prints the figures and sets no performance targets. It fails if the cluster does not recover.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ringwood_testkit::{run_client, wait};
use serde_json::{Value, json};

use crate::http::{self, ask};
use crate::system::ring_test::Nodes;
use crate::{binary, load, probe};

const PATIENCE: Duration = Duration::from_secs(3600);
const POLL: Duration = Duration::from_millis(200);
/// How long the healthy cluster is measured as a baseline.
const WATCH: Duration = Duration::from_secs(30);

/// Options of `cargo xtask heal-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Megabytes of values to load, before replication.
    #[arg(long, default_value_t = 10_000)]
    megabytes: u64,
    /// Size of a value, in bytes.
    #[arg(long, default_value_t = 10_000)]
    value_len: u64,
    /// The `streaming_throughput` setting, in megabytes per second.
    #[arg(long, default_value_t = 50)]
    throughput: u64,
    /// Duration of the node outage, in seconds.
    #[arg(long, default_value_t = 60)]
    away: u64,
    /// Use this `ringwood` binary instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

struct Trial {
    binary: PathBuf,
    nodes: Nodes,
    /// The URL of the first node, which is never disturbed.
    url: String,
}

/// Runs the test, and prints a line of JSON for each part.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = binary::given_or_built(root, arguments.binary.as_deref(), "release")?;
    let directory = tempfile::Builder::new().disable_cleanup(true).tempdir()?;
    eprintln!("heal test: in {}", directory.path().display());
    let nodes = Nodes::start(&binary, directory.path(), 5)?;
    let url = url_of(&nodes, "n1")?;
    let mut trial = Trial { binary, nodes, url };
    let throughput = format!("--streaming-throughput={}MB/s", arguments.throughput);
    trial.cluster(&["settings", &throughput, "--permanent-failure-threshold=1h"])?;
    let bytes = arguments.megabytes * 1_000_000;
    load::fill(&trial.binary, &trial.url, bytes, arguments.value_len)?;
    until(|| Ok(trial.nodes.urls().is_whole()))?;
    trial.part("healthy", |_| {
        thread::sleep(WATCH);
        Ok(json!({}))
    })?;
    trial.part("away", |trial| trial.away(arguments.away))?;
    trial.part("diverged", |trial| {
        trial.diverged(bytes / 1000, arguments.value_len)
    })?;
    trial.part("wiped", |trial| trial.wiped(arguments.megabytes))?;
    trial.part("sixth", Trial::sixth)?;
    trial.part("dead", Trial::dead)?;
    trial.nodes.stop()?;
    // Clean up only on success, so that a failed run can be inspected.
    Ok(std::fs::remove_dir_all(directory.path())?)
}

impl Trial {
    /// Runs one part of the test while a client measures latency, and prints the figures.
    fn part(&mut self, name: &str, does: impl FnOnce(&mut Self) -> Result<Value>) -> Result<()> {
        probe::measure(name, &self.url.clone(), || does(self))
    }

    fn away(&self, seconds: u64) -> Result<Value> {
        self.nodes.order(&["kill", "n2"])?;
        thread::sleep(Duration::from_secs(seconds));
        let hints = ask(&self.url, "/v1/cluster")?["hints_waiting"].take();
        self.nodes.order(&["restart", "n2"])?;
        let seconds = until(|| Ok(self.nodes.urls().is_whole()))?;
        let repaired = self.keys_repaired()?;
        Ok(json!({ "hints": hints, "seconds": seconds, "keys_repaired": repaired }))
    }

    /// Makes a node miss `bytes` bytes of overwrites with the hints dropped, and times the repair.
    fn diverged(&self, bytes: u64, value_len: u64) -> Result<Value> {
        self.cluster(&["settings", "--max-hints-per-node=1"])?;
        self.nodes.order(&["kill", "n2"])?;
        load::fill(&self.binary, &self.url, bytes, value_len)?;
        let missed = ask(&self.url, "/v1/cluster")?["hints_dropped"].take();
        self.cluster(&["settings", "--max-hints-per-node=10GB"])?;
        self.nodes.order(&["restart", "n2"])?;
        let began = Instant::now();
        let repaired = self.keys_repaired()?;
        Ok(
            json!({ "keys_missed": missed, "keys_repaired": repaired, "seconds": began.elapsed().as_secs_f64() }),
        )
    }

    /// Waits until n2 has repaired all partitions since its start, and returns the number of keys
    /// repaired.
    fn keys_repaired(&self) -> Result<u64> {
        let url = url_of(&self.nodes, "n2")?;
        until(|| Ok(ask(&url, "/v1/cluster").is_ok_and(|all| all["repair_age_seconds"].is_u64())))?;
        http::metric(&url, "ringwood_cluster_keys_repaired_total")
    }

    fn wiped(&self, megabytes: u64) -> Result<Value> {
        let table = self.table()?;
        let megabytes = megabytes as f64 * held(&table, "n3") as f64 / table.len() as f64;
        self.nodes.order(&["wipe", "n3"])?;
        let seconds = until(|| Ok(self.nodes.urls().is_whole()))?;
        Ok(json!({ "megabytes": megabytes, "seconds": seconds, "rate": megabytes / seconds }))
    }

    fn sixth(&mut self) -> Result<Value> {
        let (before, began) = (self.table()?, Instant::now());
        self.nodes.change(&["add"])?;
        self.cluster(&["rebalance", "--wait"])?;
        let (after, names) = (self.table()?, self.nodes.names());
        let new = before
            .iter()
            .zip(&after)
            .flat_map(|(before, after)| after.iter().filter(|one| !before.contains(one)));
        let share = after.iter().flatten().count() as f64 / names.len() as f64;
        let most = names.iter().map(|name| held(&after, name)).max();
        Ok(json!({
            "seconds": began.elapsed().as_secs_f64(),
            "moved_of_share": new.count() as f64 / share,
            "max_of_mean": most.unwrap_or(0) as f64 / share,
        }))
    }

    fn dead(&mut self) -> Result<Value> {
        self.cluster(&["settings", "--permanent-failure-threshold=10s"])?;
        self.nodes.order(&["kill", "n4"])?;
        let seconds = until(|| {
            let table = self.table()?;
            Ok(held(&table, "n4") == 0 && table.iter().all(|replicas| replicas.len() == 3))
        })?;
        Ok(json!({ "seconds": seconds }))
    }

    /// The replicas of each partition.
    fn table(&self) -> Result<Vec<Vec<String>>> {
        let answer = ask(&self.url, "/v1/cluster/partitions")?;
        let rows = answer["partitions"]
            .as_array()
            .context("partitions are listed")?;
        let replicas = |row: &Value| Ok(serde_json::from_value(row["replicas"].clone())?);
        rows.iter().map(replicas).collect()
    }

    fn cluster(&self, words: &[&str]) -> Result<()> {
        run_client(&self.binary, &self.url, &[&["cluster"], words].concat()).map(drop)
    }
}

fn url_of(nodes: &Nodes, name: &str) -> Result<String> {
    let at = nodes.names().iter().position(|one| one == name);
    Ok(nodes.urls().get().swap_remove(at.context("no such node")?))
}

fn held(table: &[Vec<String>], name: &str) -> usize {
    table.iter().flatten().filter(|one| *one == name).count()
}

/// Waits until `is_so` returns true, and returns the seconds taken.
fn until(is_so: impl Fn() -> Result<bool>) -> Result<f64> {
    Ok(wait::until(PATIENCE, POLL, "the cluster has healed", is_so)?.as_secs_f64())
}
