//! Measures the streaming of large values against puts and gets of 1 MiB on the same cluster.
//!
//! The loads take turns in short rounds, so that compactions and other noise affect all of them. A
//! further client sends small requests throughout. The small values have as many connections as a
//! stream has chunks in flight, so both loads give the cluster the same amount of parallel work.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use ureq::Agent;

use super::cluster::Cluster;
use super::transfer::{self, Content, MIB};
use crate::binary;

/// The connections that send or read values of 1 MiB.
const CONNECTIONS: usize = 4;
/// The delay between two small requests.
const PROBE_PAUSE: Duration = Duration::from_millis(2);

/// Options of `cargo xtask large-bench`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Number of nodes.
    #[arg(long, default_value_t = 3)]
    nodes: u16,
    /// Number of rounds.
    #[arg(long, default_value_t = 8)]
    rounds: usize,
    /// The data of each load in each round, in MiB.
    #[arg(long, default_value_t = 256)]
    mebibytes: u64,
    /// Use this `ringwood` binary instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// The rounds of one load.
#[derive(Default)]
struct Figures {
    seconds: Vec<f64>,
    /// The latencies of the small requests, in milliseconds.
    latencies: Vec<f64>,
}

/// Runs the loads, and prints a line of JSON for each.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = binary::given_or_built(root, arguments.binary.as_deref(), "release")?;
    let directory = tempfile::tempdir()?;
    let cluster = Cluster::start(&binary, directory.path(), arguments.nodes, false)?;
    let (url, mut data) = (cluster.url(), Vec::new());
    Content::new(arguments.mebibytes * MIB).read_to_end(&mut data)?;
    let mut figures = BTreeMap::<_, Figures>::new();
    for round in 0..arguments.rounds {
        let mut sizes = [("1 MiB", 1 << 20), ("stream", data.len())];
        sizes.rotate_left(round % 2);
        let mut turn = |name: String, load: &(dyn Fn() -> Result<()> + Sync)| {
            figures.entry(name).or_default().measure(url, load)
        };
        turn("idle".into(), &|| {
            thread::sleep(Duration::from_secs(1));
            Ok(())
        })?;
        for (name, len) in sizes {
            let prefix = format!("{url}/kv/{round}-{len}");
            turn(format!("put, {name}"), &|| each(&prefix, &data, len, put))?;
            turn(format!("get, {name}"), &|| each(&prefix, &data, len, get))?;
        }
    }
    for (name, figures) in figures {
        let mebibytes = (name != "idle").then_some(arguments.mebibytes);
        println!("{}", figures.report(&name, mebibytes));
    }
    println!("{}", json!({ "peak_rss_mib": cluster.stop()? / MIB }));
    Ok(())
}

impl Figures {
    /// Runs `load`, and sends small puts and gets until it ends.
    fn measure(&mut self, url: &str, load: &(dyn Fn() -> Result<()> + Sync)) -> Result<()> {
        thread::scope(|scope| {
            let began = Instant::now();
            let running = scope.spawn(move || load().map(|()| began.elapsed()));
            let (agent, url) = (transfer::agent(), format!("{url}/kv/small"));
            while !running.is_finished() {
                for request in [put, get] {
                    let began = Instant::now();
                    request(&agent, &url, &[7; 100])?;
                    self.latencies.push(began.elapsed().as_secs_f64() * 1000.0);
                    thread::sleep(PROBE_PAUSE);
                }
            }
            let took = running.join().expect("the load does not panic")?;
            self.seconds.push(took.as_secs_f64());
            Ok(())
        })
    }

    fn report(mut self, load: &str, mebibytes: Option<u64>) -> Value {
        self.seconds.sort_by(f64::total_cmp);
        self.latencies.sort_by(f64::total_cmp);
        let percentile = |sorted: &[f64], percent: usize| sorted[sorted.len() * percent / 100];
        let rate = |seconds: f64| mebibytes.map(|len| (len as f64 / seconds).round());
        json!({
            "load": load,
            "median_mib_per_second": rate(percentile(&self.seconds, 50)),
            "rounds": Vec::from_iter(self.seconds.iter().filter_map(|&one| rate(one))),
            "small_requests": self.latencies.len(),
            "small_p50_ms": percentile(&self.latencies, 50),
            "small_p99_ms": percentile(&self.latencies, 99),
        })
    }
}

/// Cuts `data` into values of `len` bytes, and sends `request` for each.
fn each(
    prefix: &str,
    data: &[u8],
    len: usize,
    request: fn(&Agent, &str, &[u8]) -> Result<()>,
) -> Result<()> {
    let connection = |first: usize| {
        let agent = transfer::agent();
        let mut values = data
            .chunks(len)
            .enumerate()
            .skip(first)
            .step_by(CONNECTIONS);
        values.try_for_each(|(at, value)| request(&agent, &format!("{prefix}-{at}"), value))
    };
    thread::scope(|scope| {
        let spawn = |first| scope.spawn(move || connection(first));
        let mut connections = Vec::from_iter((0..CONNECTIONS).map(spawn)).into_iter();
        connections.try_for_each(|one| one.join().expect("a connection does not panic"))
    })
}

fn put(agent: &Agent, url: &str, value: &[u8]) -> Result<()> {
    let response = agent.put(url).send(value)?;
    ensure!(response.status().is_success(), "a put failed: {response:?}");
    Ok(())
}

fn get(agent: &Agent, url: &str, value: &[u8]) -> Result<()> {
    let mut response = agent.get(url).call()?;
    let len = io::copy(&mut response.body_mut().as_reader(), &mut io::sink())?;
    ensure!(
        response.status() == 200 && len == value.len() as u64,
        "a get failed: {response:?}"
    );
    Ok(())
}
