//! The shard test: the limits of strong namespaces on a cluster of real processes.
//!
//! It prints one line of JSON for each part, and fails if a part misses its limit:
//!
//! 1. A shard ten times the memory budget moves to a new node, and every node stays within its
//!    budget.
//! 2. Writes resume soon after the death of any node, including the shard's leader.
//! 3. A thousand idle shards add almost no CPU to what a node uses without strong namespaces.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use fastrand::Rng;
use ringwood_testkit::generator::{self, Pace};
use ringwood_testkit::{Cluster, ensure_settled, usage, wait};
use serde_json::{Value, json};

use crate::noise;
use crate::server::Server;
use crate::{binary, http, process};

const FOUNDERS: usize = 3;
const NAMESPACE: &str = "large";
const VALUE_LEN: usize = 8 << 10;
/// The number of connections that write or read the shard.
const CONNECTIONS: u64 = 16;
/// The memory that a node may use beyond its size at start and the budget with its fragmentation,
/// in MiB. It covers the frames and log entries in flight.
const BUFFERS_MIB: u64 = 32;
/// The limit for the time without writes after a node's death.
const FAILOVER_MAX: Duration = Duration::from_secs(2);
/// The idle shards, as a number of namespaces and the shards of each.
const IDLE_SHARDS: (u64, u64) = (8, 128);
/// The limit for the CPU that the idle shards add to a node, in percent of one core.
const CPU_PERCENT_MAX: f64 = 2.0;
const PATIENCE: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_millis(20);

/// Options of `cargo xtask shard-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// The memory budget of each node, in MiB. The shard is ten times as large.
    #[arg(long, default_value_t = 64)]
    budget_mib: u64,
    /// Duration of each idle measurement, and of the wait before it, in seconds.
    #[arg(long, default_value_t = 30)]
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
    cluster: Cluster,
    nodes: Vec<Server>,
}

/// Runs the test.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let directory = tempfile::Builder::new().disable_cleanup(true).tempdir()?;
    eprintln!("shard test: in {}", directory.path().display());
    let mut trial = Trial {
        binary: binary::given_or_built(root, arguments.binary.as_deref(), "release")?,
        directory: directory.path(),
        arguments,
        cluster: Cluster::default(),
        nodes: Vec::new(),
    };
    (0..FOUNDERS).try_for_each(|_| trial.add_node())?;
    trial.until_settled()?;
    let baseline = trial.idle_cpu_percent()?;
    trial.move_shard()?;
    trial.kill_each()?;
    trial.idle(baseline.iter().sum::<f64>() / FOUNDERS as f64)?;
    trial.nodes.iter_mut().try_for_each(Server::stop)?;
    process::check_no_panic(directory.path())?;
    // Clean up only on success, so that a failed run can be inspected.
    Ok(fs::remove_dir_all(directory.path())?)
}

impl Trial<'_> {
    /// Fills a shard, replaces one of its nodes, and reads the new node's copy.
    fn move_shard(&mut self) -> Result<()> {
        let budget_mib = self.arguments.budget_mib;
        let keys = 10 * (budget_mib << 20) / VALUE_LEN as u64;
        let limit_mib = self.resident_mib()?[0] + budget_mib * 5 / 4 + BUFFERS_MIB;
        self.create(NAMESPACE, 1)?;
        let url = self.nodes[0].url().to_owned();
        for_each_key(keys, |agent, key| until(|| put(agent, &url, key)))?;

        let began = Instant::now();
        self.add_node()?;
        self.nodes[0].client(&["cluster", "replace", "n2", "n3"])?;
        let mut peak_mib = vec![0; self.nodes.len()];
        // The replaced node exits by itself once it has handed everything over.
        while let Ok(resident) = self.resident_mib() {
            (peak_mib.iter_mut().zip(resident)).for_each(|(peak, now)| *peak = now.max(*peak));
            ensure!(began.elapsed() < PATIENCE, "the shard does not move");
            thread::sleep(POLL);
        }
        self.nodes.remove(2);
        self.until_settled()?;
        let seconds = began.elapsed().as_secs_f64();
        print(
            "move",
            json!({ "shard_mib": 10 * budget_mib, "seconds": seconds, "peak_mib": peak_mib, "limit_mib": limit_mib }),
        );
        ensure!(
            peak_mib.iter().all(|&peak| peak <= limit_mib),
            "a node exceeds its memory budget"
        );

        let url = self.nodes[2].url();
        for_each_key(keys, |agent, key| {
            let stored = http::get(agent, &(key_url(url, key) + "?read=follower"))?;
            ensure!(stored == value(key), "key {key} is damaged");
            Ok(())
        })
    }

    /// Kills each node in turn, and times the first write through the next node.
    fn kill_each(&mut self) -> Result<()> {
        let (agent, mut seconds) = (http::agent(), Vec::new());
        for victim in 0..self.nodes.len() {
            let url = self.nodes[(victim + 1) % self.nodes.len()].url().to_owned();
            until(|| put(&agent, &url, 0))?;
            self.nodes[victim].kill()?;
            let began = Instant::now();
            until(|| put(&agent, &url, 0))?;
            seconds.push(began.elapsed().as_secs_f64());
            self.nodes[victim].restart()?;
            self.until_settled()?;
            // The preferred leader gets its shard back after a few seconds.
            thread::sleep(Duration::from_secs(5));
        }
        print("failover", json!({ "seconds": seconds }));
        let limit = FAILOVER_MAX.as_secs_f64();
        ensure!(
            seconds.iter().all(|&took| took <= limit),
            "writes pause for more than {limit} s"
        );
        Ok(())
    }

    /// Measures many idle shards. `baseline` is the CPU of a node without any, in percent of a core.
    fn idle(&self, baseline: f64) -> Result<()> {
        let (namespaces, shards) = IDLE_SHARDS;
        for name in (0..namespaces).map(|number| format!("idle-{number}")) {
            self.create(&name, shards)?;
            // A scan succeeds once every shard has a leader.
            let path = format!("/v1/namespaces/{name}/kv");
            until(|| http::ask(self.nodes[0].url(), &path).map(drop))?;
        }
        let cpu = self.idle_cpu_percent()?;
        print(
            "idle",
            json!({ "shards": namespaces * shards, "cpu_percent": cpu, "baseline_cpu_percent": baseline, "resident_mib": self.resident_mib()? }),
        );
        ensure!(
            cpu.iter()
                .all(|&percent| percent - baseline < CPU_PERCENT_MAX),
            "the idle shards take {CPU_PERCENT_MAX} % of a core or more"
        );
        Ok(())
    }

    /// Waits for the nodes to come to rest, and measures each one's CPU in percent of a core.
    fn idle_cpu_percent(&self) -> Result<Vec<f64>> {
        let rest = Duration::from_secs(self.arguments.rest);
        thread::sleep(rest);
        let pids: Vec<_> = self.nodes.iter().map(Server::pid).collect();
        usage::cpu_percent_of_each(&pids, rest)
    }

    fn add_node(&mut self) -> Result<()> {
        let name = format!("n{}", self.nodes.len());
        let budget = format!("storage.memory_budget={}MiB", self.arguments.budget_mib);
        let cluster = &mut self.cluster;
        let node = cluster.start(&self.binary, self.directory, &name, &[budget])?;
        self.nodes.push(node);
        Ok(())
    }

    fn create(&self, name: &str, shards: u64) -> Result<()> {
        let line = format!("namespace create {name} --mode strong --shards {shards}");
        let words = Vec::from_iter(line.split(' '));
        self.nodes[0].client(&words).map(drop)
    }

    /// Waits until all nodes are healthy and nothing moves.
    fn until_settled(&self) -> Result<()> {
        let url = self.nodes[0].url();
        until(|| ensure_settled(&http::ask(url, "/v1/cluster")?, self.nodes.len()))
    }

    fn resident_mib(&self) -> Result<Vec<u64>> {
        let resident = |node: &Server| Ok(usage::rss_kib(node.pid())? >> 10);
        self.nodes.iter().map(resident).collect()
    }
}

/// Calls `act` for the keys below `keys`, on several connections.
fn for_each_key(keys: u64, act: impl Fn(&ureq::Agent, u64) -> Result<()> + Sync) -> Result<()> {
    let agents = (0..CONNECTIONS).map(|_| http::agent());
    generator::run(agents, Pace::Count(keys), |agent, key| act(agent, key)).map(drop)
}

fn put(agent: &ureq::Agent, url: &str, key: u64) -> Result<()> {
    http::put(agent, &key_url(url, key), &value(key))
}

fn key_url(url: &str, key: u64) -> String {
    format!("{url}/v1/namespaces/{NAMESPACE}/raw/key-{key}")
}

/// Returns the value of a key. It does not compress.
fn value(key: u64) -> Vec<u8> {
    noise::bytes(&mut Rng::with_seed(key), VALUE_LEN)
}

/// Repeats `attempt` until it succeeds. Returns its last error after [`PATIENCE`].
fn until(attempt: impl Fn() -> Result<()>) -> Result<()> {
    wait::retry(PATIENCE, POLL, attempt)
}

fn print(part: &str, figures: Value) {
    println!("{}", json!({ "part": part, "figures": figures }));
}
