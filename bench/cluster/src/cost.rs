//! What replicas add to a put: three nodes beside one, and puts over old values beside puts of new keys.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use ringwood_bench_report::{machine, median, number};

use crate::cluster::{Cluster, Program};
use crate::targets::generator::{self, Pace};
use crate::targets::requests::{Operation, Requests};

const CONNECTIONS: usize = 64;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Rounds; in each, all rows are measured.
    #[arg(long, default_value_t = 5)]
    rounds: u64,
    /// Seconds of each row in each round.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Each node's memory budget in MiB.
    #[arg(long, default_value_t = 32)]
    budget_mib: u64,
    /// Keys that are stored first, and overwritten; otherwise ten times the budget.
    #[arg(long)]
    keys: Option<u64>,
}

/// Prints a table, for `docs/benchmarks.md`.
pub(crate) fn measure(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<()> {
    let keys = arguments.keys.unwrap_or(10 * 1024 * arguments.budget_mib);
    let start = |nodes: usize| -> Result<Cluster> {
        let directory = directory.join(nodes.to_string());
        std::fs::create_dir(&directory)?;
        let flags = ["--memory-budget", &format!("{}MiB", arguments.budget_mib)];
        let cluster = Cluster::start_with(Program::Ringwood, binary, &directory, nodes, &flags)?;
        generator::fill(&cluster, CONNECTIONS, keys)?;
        Ok(cluster)
    };
    let (one, three) = (start(1)?, start(3)?);
    let mut rows = [
        ("one node, overwrites", &one, keys, Vec::new()),
        ("three nodes, overwrites", &three, keys, Vec::new()),
        ("three nodes, new keys", &three, u64::MAX, Vec::new()),
    ];
    for round in 0..arguments.rounds {
        for (_, cluster, keys, rounds) in &mut rows {
            rounds.push(run(cluster, *keys, round, arguments.seconds)?);
        }
    }
    println!("{}, medians of {} rounds\n", machine(), arguments.rounds);
    println!("| | puts a second | µs of processor each |\n|---|---|---|");
    for (name, .., rounds) in rows {
        let (rates, micros): (Vec<_>, Vec<_>) = rounds.into_iter().unzip();
        println!(
            "| {name} | {} | {} |",
            number(median(rates)),
            number(median(micros))
        );
    }
    Ok(())
}

/// Puts keys drawn from so many: how many a second, and how many microseconds the nodes take for each.
fn run(cluster: &Cluster, keys: u64, round: u64, seconds: u64) -> Result<(f64, f64)> {
    let before = cpu_time_at_rest(cluster)?;
    let requests = Requests::random(Operation::Put, keys, round);
    let pace = Pace::Saturate(Duration::from_secs(seconds));
    let tally = generator::run(cluster, CONNECTIONS, requests, pace)?;
    tally.check()?;
    let taken = cpu_time_at_rest(cluster)? - before;
    let puts = tally.latencies.len() as f64;
    Ok((tally.rate(), taken.as_secs_f64() * 1e6 / puts))
}

/// Compactions that puts have left behind belong to their cost, and not to the next row's.
fn cpu_time_at_rest(cluster: &Cluster) -> Result<Duration> {
    const LOOK: Duration = Duration::from_millis(300);
    loop {
        let before = cluster.cpu_time()?;
        std::thread::sleep(LOOK);
        if cluster.cpu_time()? - before <= LOOK / 5 {
            return Ok(before);
        }
    }
}
