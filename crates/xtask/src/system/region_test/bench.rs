//! Measures the cost of a second region: local put latency, replication lag and WAN traffic.
//!
//! A cluster of one region and a cluster of two run side by side, and take turns under the same
//! load. The load has a fixed rate, and latency counts from the scheduled time of a request, so a
//! stall delays the requests behind it too. The values are random, so compression saves nothing.
//!
//! A real second region has its own processors and disks. `--separate` approximates that on one machine.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use ringwood_testkit::generator::{self, Pace, Tally};
use ringwood_testkit::threads;
use serde_json::{Value, json};

use super::conflicts::succeeded;
use super::{PATIENCE, Region, until_shipped};
use crate::noise;
use crate::system::ring_test::Nodes;
use crate::{binary, http, process};

const CONNECTIONS: usize = 6;
/// The nodes of the second region.
const REMOTE_NODES: [&str; 3] = ["n4", "n5", "n6"];
/// The length of a key of the load.
const KEY_LEN: usize = "bench-0000-00000000".len();
const VALUE_LEN: usize = 1000;
/// The pause between two probes of the lag, and between two reads of one probe.
const PROBE_PAUSE: Duration = Duration::from_millis(250);
const PROBE_POLL: Duration = Duration::from_millis(10);
/// The targets.
const P99_RATIO_MAX: f64 = 1.2;
const LAG_MAX: Duration = Duration::from_secs(1);
const WAN_RATIO_MAX: f64 = 1.2;

/// Options of `cargo xtask region-bench`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Puts per second.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    rate: u32,
    /// Number of rounds for each cluster.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of a round, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Keep the second region's data in this directory, and give it only idle processor time.
    /// The directory should be on another disk, or in memory like /dev/shm.
    #[arg(long, value_name = "DIR")]
    separate: Option<PathBuf>,
    /// Use this `ringwood` binary instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// A cluster, and its figures so far.
struct Subject {
    nodes: Nodes,
    /// The first region takes the writes, and the last one is probed for them.
    regions: Vec<Region>,
    p50s: Vec<Duration>,
    p99s: Vec<Duration>,
    lag_max: Duration,
    bytes_written: u64,
    wan_bytes: u64,
}

/// Runs the measurement and prints its figures as JSON. It fails if a target is missed.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = binary::given_or_built(root, arguments.binary.as_deref(), "release")?;
    let directories = [tempfile::tempdir()?, tempfile::tempdir()?];
    let remote = (arguments.separate.as_ref().map(tempfile::tempdir_in)).transpose()?;
    if let Some(remote) = &remote {
        for node in REMOTE_NODES {
            std::fs::create_dir(remote.path().join(node))?;
            symlink(remote.path().join(node), directories[1].path().join(node))?;
        }
    }
    let mut one = Subject::start(&binary, directories[0].path(), &["eu"])?;
    let mut two = Subject::start(&binary, directories[1].path(), &["eu", "us"])?;
    if remote.is_some() {
        let status = two.status()?;
        let rows = status["nodes"].as_array().context("the demo lists nodes")?;
        for row in rows.iter().filter(|row| row["region"] == "us") {
            run_when_idle(row["pid"].as_u64().context("the node runs")?)?;
        }
    }
    for round in 0..arguments.rounds {
        let mut order = [&mut one, &mut two];
        order.rotate_left(round as usize % 2);
        (order.into_iter()).try_for_each(|subject| subject.round(round, arguments))?;
    }
    let millis = |times: &[Duration]| Vec::from_iter(times.iter().map(|t| t.as_secs_f64() * 1e3));
    let p99_ratio = median(&two.p99s).div_duration_f64(median(&one.p99s));
    let wan_ratio = two.wan_bytes as f64 / two.bytes_written as f64;
    let figures = json!({
        "puts_per_second": arguments.rate,
        "p50_ms": { "one_region": millis(&one.p50s), "two_regions": millis(&two.p50s) },
        "p99_ms": { "one_region": millis(&one.p99s), "two_regions": millis(&two.p99s) },
        "p99_ratio": p99_ratio,
        "lag_max_seconds": two.lag_max.as_secs_f64(),
        "wan_bytes": two.wan_bytes,
        "bytes_written": two.bytes_written,
        "wan_ratio": wan_ratio,
    });
    println!("{figures:#}");
    one.nodes.stop()?;
    two.nodes.stop()?;
    ensure!(
        p99_ratio <= P99_RATIO_MAX,
        "the put latency misses its target"
    );
    ensure!(two.lag_max < LAG_MAX, "the lag misses its target");
    ensure!(
        wan_ratio <= WAN_RATIO_MAX,
        "the WAN traffic misses its target"
    );
    Ok(())
}

impl Subject {
    fn start(binary: &Path, directory: &Path, names: &[&'static str]) -> Result<Self> {
        let count = u16::try_from(names.len())?;
        let option = format!("--regions={count}");
        let nodes = Nodes::start_demo(binary, directory, 3 * count, &[&option])?;
        nodes.urls().until_whole()?;
        let regions = names.iter().map(|name| Region::find(&nodes, name));
        let regions = regions.collect::<Result<Vec<_>>>()?;
        // The demo gossips faster than a cluster with the default settings.
        let defaults =
            json!({ "gossip_interval": 1, "suspicion_threshold": 5, "down_threshold": 30 });
        let request = http::agent().put(format!("{}/v1/cluster/settings", regions[0].urls[0]));
        succeeded((request.content_type("application/json")).send(defaults.to_string())?)?;
        Ok(Self {
            nodes,
            regions,
            p50s: Vec::new(),
            p99s: Vec::new(),
            lag_max: Duration::ZERO,
            bytes_written: 0,
            wan_bytes: 0,
        })
    }

    fn round(&mut self, round: u32, arguments: &Arguments) -> Result<()> {
        let wan_before = self.wan_bytes_so_far()?;
        let regions = &self.regions;
        let duration = Duration::from_secs(arguments.seconds.into());
        let end = Instant::now() + duration;
        let pace = Pace::Fixed(arguments.rate.into(), duration);
        let (lag, tally) = threads::beside(
            |_| probe_lag(regions, round, end),
            || put(&regions[0], round, pace),
        )?;
        self.p50s.push(tally.percentile(50));
        self.p99s.push(tally.percentile(99));
        self.lag_max = self.lag_max.max(lag);
        self.bytes_written += (tally.latencies.len() * (KEY_LEN + VALUE_LEN)) as u64;
        if regions.len() > 1 {
            until_shipped(regions)?;
        }
        self.wan_bytes += self.wan_bytes_so_far()? - wan_before;
        Ok(())
    }

    fn wan_bytes_so_far(&self) -> Result<u64> {
        (self.status()?["wan_bytes"].as_u64()).context("the demo counts bytes")
    }

    fn status(&self) -> Result<Value> {
        let status = self.nodes.output(&["status", "-o", "json"])?;
        Ok(serde_json::from_str(&status)?)
    }
}

/// Makes all threads of a process yield the processor to any other thread at once.
fn run_when_idle(pid: u64) -> Result<()> {
    let mut chrt = Command::new("chrt");
    chrt.args(["--all-tasks", "--idle", "--pid", "0"]);
    process::stdout(chrt.arg(pid.to_string())).map(drop)
}

/// Sends the puts of one round to the nodes of a region.
fn put(region: &Region, round: u32, pace: Pace) -> Result<Tally> {
    let urls = region.urls.iter().cycle().take(CONNECTIONS);
    let clients = urls.map(|url| (http::agent(), url));
    generator::run(clients, pace, |(agent, url), number| {
        let value = noise::bytes(
            &mut Rng::with_seed((u64::from(round) << 32) | number),
            VALUE_LEN,
        );
        http::put(
            agent,
            &format!("{url}/kv/bench-{round:04}-{number:08}"),
            &value,
        )
    })
}

/// Returns the longest time from a put in the first region until the last region returns its value.
fn probe_lag(regions: &[Region], round: u32, end: Instant) -> Result<Duration> {
    let (from, to) = (&regions[0].urls[0], &regions[regions.len() - 1].urls[1]);
    let (agent, mut longest) = (http::agent(), Duration::ZERO);
    for number in (0_u32..).take_while(|_| Instant::now() < end) {
        let (path, began) = (format!("/kv/probe-{round}-{number}"), Instant::now());
        succeeded(agent.put(format!("{from}{path}")).send("probe")?)?;
        while succeeded(agent.get(format!("{to}{path}")).call()?).is_err() {
            ensure!(began.elapsed() < PATIENCE, "{path} never arrived");
            thread::sleep(PROBE_POLL);
        }
        longest = longest.max(began.elapsed());
        thread::sleep(PROBE_PAUSE);
    }
    Ok(longest)
}

fn median(times: &[Duration]) -> Duration {
    let mut times = times.to_vec();
    times.sort_unstable();
    times[times.len() / 2]
}
