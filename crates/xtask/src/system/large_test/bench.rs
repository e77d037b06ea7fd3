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
use ringwood_testkit::generator::{self, Pace, Tally};
use serde_json::{Value, json};
use ureq::Agent;

use super::cluster::Cluster;
use super::transfer::{self, Content, MIB};
use crate::{binary, http};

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
    /// The small requests.
    small: Tally,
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
        let mut turn = |name: String, load: &dyn Fn() -> Result<()>| {
            figures.entry(name).or_default().measure(url, load)
        };
        turn("idle".into(), &|| {
            thread::sleep(Duration::from_secs(1));
            Ok(())
        })?;
        for (name, len) in sizes {
            let prefix = format!("{url}/kv/{round}-{len}");
            turn(format!("put, {name}"), &|| {
                each(&prefix, &data, len, http::put)
            })?;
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
    fn measure(&mut self, url: &str, load: &dyn Fn() -> Result<()>) -> Result<()> {
        let agent = transfer::agent();
        let url = format!("{url}/kv/small");
        let request = |number: u64| match number % 2 {
            0 => http::put(&agent, &url, &[7; 100]),
            _ => get(&agent, &url, &[7; 100]),
        };
        let began = Instant::now();
        let timed = || load().map(|()| began.elapsed());
        let (small, took) = generator::probe(PROBE_PAUSE, request, timed)?;
        self.small.extend(small);
        self.seconds.push(took.as_secs_f64());
        Ok(())
    }

    fn report(mut self, load: &str, mebibytes: Option<u64>) -> Value {
        self.seconds.sort_by(f64::total_cmp);
        let rate = |seconds: f64| mebibytes.map(|len| (len as f64 / seconds).round());
        json!({
            "load": load,
            "median_mib_per_second": rate(self.seconds[self.seconds.len() / 2]),
            "rounds": Vec::from_iter(self.seconds.iter().filter_map(|&one| rate(one))),
            "small_requests": self.small.latencies.len(),
            "small_p50_ms": self.small.percentile_ms(50),
            "small_p99_ms": self.small.percentile_ms(99),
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
    let values = Vec::from_iter(data.chunks(len));
    let agents = (0..CONNECTIONS).map(|_| transfer::agent());
    let pace = Pace::Count(values.len() as u64);
    generator::run(agents, pace, |agent, at| {
        request(
            agent,
            &format!("{prefix}-{at}"),
            values[usize::try_from(at)?],
        )
    })?;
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
