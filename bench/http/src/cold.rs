//! Gets of keys that the engine's cache lacks and the system's has, against those of a few hot ones.

use std::path::Path;

use anyhow::{Context, Result};
use ringwood_bench_report::median;

use crate::server::{Program, Server};
use crate::{Arguments, load, pages};

const KEYS: usize = 2_000_000;
const CONNECTIONS: u32 = 64;
/// Until compactions of the load have ended, and the system has what they wrote.
const WARMING_SECONDS: u64 = 30;
const MISSES: &str = "ringwood_cache_misses_total ";

/// Prints medians of alternating rounds.
pub(crate) fn measure(ringwood: &Path, arguments: &Arguments) -> Result<()> {
    let data = tempfile::tempdir_in(&arguments.directory)?;
    let budget = ["--memory-budget", "128MiB"];
    let server = Server::start(Program::Ringwood, ringwood, data.path(), &budget)?;
    pages::fill(&mut server.connect()?, "hot/", KEYS)?;
    let script = concat!(include_str!("draw.lua"), include_str!("done.lua"));
    load::run_wrk(
        &server,
        CONNECTIONS,
        script,
        &format!("{KEYS},99"),
        WARMING_SECONDS,
    )?;
    let mut rows = [
        ("hot", arguments.keys, Vec::new()),
        ("cold", KEYS, Vec::new()),
    ];
    for round in 0..arguments.rounds {
        for (_, keys, runs) in &mut rows {
            let (before, drawn) = (misses(&server)?, format!("{keys},{round}"));
            let run = load::run_wrk(&server, CONNECTIONS, script, &drawn, arguments.seconds)?;
            let each = (misses(&server)? - before) / run.requests as f64;
            runs.push([run.per_second(), run.p99_us as f64, each]);
        }
    }
    for (name, _, runs) in rows {
        let [rate, p99, misses] =
            [0, 1, 2].map(|at| median(runs.iter().map(|run| run[at]).collect()));
        println!(
            "{name:<5} {rate:.0} gets a second, p99 {p99:.0} µs, {misses:.2} misses of the cache a get"
        );
    }
    Ok(())
}

fn misses(server: &Server) -> Result<f64> {
    let metrics = String::from_utf8(server.connect()?.ask("GET", "/metrics", b"")?)?;
    let count = metrics.lines().find_map(|line| line.strip_prefix(MISSES));
    Ok(count.context("misses are not among the metrics")?.parse()?)
}
