//! The idle test: measures the CPU and memory use of an idle server.
//!
//! The server is measured when empty, with thousands of idle connections, and after a load.

use std::io::Read;
use std::net::TcpStream;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ringwood_testkit::generator::{self, Pace};
use ringwood_testkit::usage;
use serde_json::{Value, json};

use crate::server::Server;
use crate::{binary, http, load};

/// The number of puts, and of gets, whose latency is measured.
const REQUESTS: u64 = 2000;
/// The limits for an idle server. The memory limit applies before any load.
const CPU_PERCENT_MAX: f64 = 1.0;
const RSS_KIB_MAX: u64 = 64 << 10;
/// The memory that a load may leave in use: stacks, buffers and code pages. This is less than one
/// memtable.
const LEFT_KIB_MAX: u64 = 24 << 10;
/// The time after which an idle node has flushed its memtables.
const RESTED_AFTER: Duration = Duration::from_secs(40);

/// Options of `cargo xtask idle-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Number of idle connections. The open file limit (`ulimit -n`) must allow this many in the
    /// test and twice as many in the server.
    #[arg(long, default_value_t = 10_000)]
    connections: usize,
    /// Megabytes to load before the last measurement; 0 to skip it.
    #[arg(long, default_value_t = 1000)]
    megabytes: u64,
    /// Duration of each idle measurement, in seconds.
    #[arg(long, default_value_t = 60)]
    rest: u64,
    #[command(flatten)]
    binary: binary::Choice,
}

/// Runs the test, and prints its figures as JSON.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = arguments.binary.path(root)?;
    let directory = tempfile::tempdir()?;
    let limit = format!("limits.connections={}", arguments.connections + 1);
    let mut server = Server::start_with(&binary, directory.path(), &[limit])?;
    let rest = Duration::from_secs(arguments.rest);

    let empty = resting(&server, rest)?;
    let connections = with_connections(&server, arguments.connections)?;
    let loaded = if arguments.megabytes > 0 {
        load::fill(
            &binary,
            server.url(),
            arguments.megabytes * 1_000_000,
            load::VALUE_LEN,
        )?;
        let at_once = usage::rss_kib(server.pid())?;
        thread::sleep(RESTED_AFTER);
        let mut figures = resting(&server, rest)?;
        figures["rss_kib_at_once"] = at_once.into();
        figures
    } else {
        Value::Null
    };
    let figures = json!({ "empty": empty, "connections": connections, "loaded": loaded });
    println!("{figures:#}");
    server.stop()?;
    for state in [&empty, &loaded] {
        let cpu = state["cpu_percent"].as_f64().unwrap_or_default();
        ensure!(
            cpu < CPU_PERCENT_MAX,
            "an idle server takes {cpu} % of a core"
        );
    }
    let rss = empty["rss_kib"].as_u64().unwrap_or_default();
    ensure!(rss < RSS_KIB_MAX, "an idle server takes {rss} KiB");
    let before_load = connections["rss_kib_after"].as_u64().unwrap_or_default();
    let rested = loaded["rss_kib"].as_u64().unwrap_or_default();
    let left = rested.saturating_sub(before_load);
    ensure!(left < LEFT_KIB_MAX, "a load has left {left} KiB behind");
    Ok(())
}

fn resting(server: &Server, time: Duration) -> Result<Value> {
    let cpu = usage::cpu_percent(server.pid(), time)?;
    Ok(json!({ "cpu_percent": cpu, "rss_kib": usage::rss_kib(server.pid())? }))
}

/// Opens `count` idle connections, and measures their memory use and the latency on another
/// connection.
fn with_connections(server: &Server, count: usize) -> Result<Value> {
    let agent = http::agent();
    let url = format!("{}/kv/idle-test", server.url());
    let alone = latencies(&agent, &url)?;
    let before = usage::rss_kib(server.pid())?;
    let address = server.url().trim_start_matches("http://");
    let open = |at| TcpStream::connect(address).with_context(|| format!("connection {at}"));
    let idle = (0..count).map(open).collect::<Result<Vec<_>>>()?;
    let among = latencies(&agent, &url)?;
    let with = usage::rss_kib(server.pid())?;
    refused(address)?;
    drop(idle);
    // Give the server time to notice that the connections are closed.
    thread::sleep(Duration::from_secs(2));
    TcpStream::connect(address)?;
    Ok(json!({
        "count": count,
        "rss_kib_before": before,
        "rss_kib_with": with,
        "rss_kib_after": usage::rss_kib(server.pid())?,
        "bytes_each": (with.saturating_sub(before) << 10) / count.max(1) as u64,
        "latency_alone": alone,
        "latency_among": among,
    }))
}

/// Checks that a connection above the limit receives an HTTP 503 response.
fn refused(address: &str) -> Result<()> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(
        answer.starts_with("HTTP/1.1 503 ") && answer.contains("OVERLOADED"),
        "one connection too many was answered {answer:?}"
    );
    Ok(())
}

/// Returns the p50 and p99 latencies of puts and gets, in microseconds.
fn latencies(agent: &ureq::Agent, url: &str) -> Result<Value> {
    let pace = Pace::Count(REQUESTS);
    let puts = generator::run([agent], pace, |agent, _| http::put(agent, url, &[7; 1000]))?;
    let gets = generator::run([agent], pace, |agent, _| http::get(agent, url).map(drop))?;
    let [put, get] = [puts, gets].map(|tally| {
        let micros = |percent| tally.percentile(percent).as_micros();
        json!({ "p50": micros(50), "p99": micros(99) })
    });
    Ok(json!({ "put_us": put, "get_us": get }))
}
