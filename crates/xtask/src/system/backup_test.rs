//! The backup test: measures backups and a restore of a cluster with much data, and their effect on
//! a client.
//!
//! It prints the figures and sets no performance targets. It fails if a job fails. The target is a
//! directory on the same disk as the nodes.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ringwood_testkit::generator::{self, Pace};
use ringwood_testkit::usage;
use serde_json::{Value, json};

use crate::http::{self, ask};
use crate::system::ring_test::Nodes;
use crate::{binary, probe};

const POLL: Duration = Duration::from_millis(250);
/// How long the cluster may compact after the load, and how long it is then measured at rest.
const WATCH: Duration = Duration::from_secs(20);
const MEGABYTE: u64 = 1_000_000;
const WRITERS: usize = 16;
/// The size of the text from which values are cut. It is far larger than a compression window.
const POOL_LEN: usize = 64 << 20;

/// Options of `cargo xtask backup-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Number of nodes.
    #[arg(long, default_value_t = 3)]
    nodes: u16,
    /// Megabytes of values to load, before replication.
    #[arg(long, default_value_t = 2000)]
    megabytes: u64,
    /// Size of a value, in bytes.
    #[arg(long, default_value_t = 10_000)]
    value_len: usize,
    /// The throttle of each node for backups, in megabytes per second.
    #[arg(long, default_value_t = 20)]
    rate: u64,
    /// The throttle of each node for the restore, in megabytes per second.
    #[arg(long, default_value_t = 5)]
    restore_rate: u64,
    /// Use this `ringwood` binary instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// Runs the test, and prints a line of JSON for each part.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = binary::given_or_built(root, arguments.binary.as_deref(), "release")?;
    let (directory, target) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let nodes = Nodes::start(&binary, directory.path(), arguments.nodes)?;
    let url = nodes.urls().get().swap_remove(0);
    let records = Records::new(arguments)?;
    records.put(&url, &Vec::from_iter(0..records.count), 0)?;
    nodes.urls().until_whole()?;
    thread::sleep(WATCH);
    probe::measure("at rest", &url, || {
        thread::sleep(WATCH);
        Ok(json!({ "node_megabytes": largest_node(&nodes) }))
    })?;

    let target = format!("file://{}", target.path().display());
    let backup = json!({ "url": target, "rate": arguments.rate * MEGABYTE });
    probe::measure("first backup", &url, || job(&nodes, "", &backup))?;
    let changed = (0..records.count).filter(|&key| hash(key).is_multiple_of(100));
    records.put(&url, &changed.collect::<Vec<_>>(), 1)?;
    probe::measure("backup after overwriting 1 %", &url, || {
        job(&nodes, "", &backup)
    })?;
    let restore = json!({
        "url": target, "rate": arguments.restore_rate * MEGABYTE,
        "namespace": "default", "new_name": "copy",
    });
    probe::measure("restore", &url, || job(&nodes, "/restore", &restore))?;
    nodes.stop()
}

/// Records whose values differ from each other and compress to half their size.
struct Records {
    count: usize,
    value_len: usize,
    pool: Vec<u8>,
}

impl Records {
    fn new(arguments: &Arguments) -> Result<Self> {
        let value_len = arguments.value_len;
        let words =
            (0..(POOL_LEN + value_len).div_ceil(8)).map(|at| hash(at) & 0x0f0f_0f0f_0f0f_0f0f);
        Ok(Self {
            count: usize::try_from(arguments.megabytes * MEGABYTE)? / value_len,
            value_len,
            pool: words.flat_map(u64::to_le_bytes).collect(),
        })
    }

    /// Writes the given keys. Each `generation` has other values.
    fn put(&self, url: &str, keys: &[usize], generation: u8) -> Result<()> {
        let agents = (0..WRITERS).map(|_| http::agent());
        generator::run(agents, Pace::Count(keys.len() as u64), |agent, number| {
            let key = keys[usize::try_from(number)?];
            let at = usize::try_from(hash((key, generation)) % POOL_LEN as u64)?;
            let value = &self.pool[at..][..self.value_len];
            http::put(agent, &format!("{url}/kv/record-{key}"), value)
        })?;
        Ok(())
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Runs a job to its end, and returns its figures.
fn job(nodes: &Nodes, route: &str, body: &Value) -> Result<Value> {
    let (urls, began) = (nodes.urls().get(), Instant::now());
    let path = format!("/v1/backups{route}");
    http::call("POST", &urls[0], &path, &body.to_string())?;
    let mut memory = Vec::new();
    let job = loop {
        thread::sleep(POLL);
        memory.push(largest_node(nodes));
        let job = ask(&urls[0], "/v1/backups/status")?["jobs"][0].take();
        if job["state"] != "running" {
            break job;
        }
    };
    ensure!(job["state"] == "succeeded", "the job failed: {job}");
    let seconds = began.elapsed().as_secs_f64();
    let number = |value: &Value| value.as_f64().unwrap_or(0.0);
    let allowed = number(&body["rate"]) * urls.len() as f64 * seconds;
    let quarters = memory.chunks(memory.len().div_ceil(4));
    Ok(json!({
        "seconds": seconds,
        "keys": job["keys"],
        "share_of_throttle": number(&job["bytes"]) / allowed,
        "uploaded_bytes": job["uploaded_bytes"],
        "node_megabytes_by_quarter": Vec::from_iter(quarters.map(|one| one.iter().max())),
    }))
}

/// Returns the anonymous memory of the largest node, in megabytes.
fn largest_node(nodes: &Nodes) -> u64 {
    let kilobytes = |pid| usage::status_kib(pid, "RssAnon:").ok();
    let largest = nodes.pids().into_iter().filter_map(kilobytes).max();
    largest.unwrap_or(0) / 1000
}
