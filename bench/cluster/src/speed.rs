//! Puts and gets of 1 KiB, as quickly as they go, at Ringwood and etcd in turn.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use ringwood_bench_report::{machine, median, number};

use crate::cluster::{Cluster, Program};
use crate::targets::generator::{self, Pace, Tally};
use crate::targets::requests::{Operation, Requests};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Rounds; in each, both are measured.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds of puts, and then of gets, of each in each round.
    #[arg(long, default_value_t = 8)]
    seconds: u64,
    /// Connections, over all nodes, with one request each.
    #[arg(long, default_value_t = 64)]
    connections: usize,
    /// Keys that are written and read.
    #[arg(long, default_value_t = 10_000)]
    keys: u64,
    /// The other program.
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// Instead: a cluster of one, beside this `ringwood` from before there were clusters.
    #[arg(long, conflicts_with = "etcd")]
    single: Option<PathBuf>,
}

/// Of one program and one kind of work.
#[derive(Default)]
struct Row {
    requests: usize,
    per_second: Vec<f64>,
    p50_ms: Vec<f64>,
    p99_ms: Vec<f64>,
}

/// Prints a table, for `docs/benchmarks.md`.
pub(crate) fn measure(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<()> {
    let (other, other_binary, nodes) = match &arguments.single {
        Some(single) => (Program::Single, single, 1),
        None => (Program::Etcd, &arguments.etcd, 3),
    };
    let clusters = [
        Cluster::start_with(Program::Ringwood, binary, directory, nodes, &[])?,
        Cluster::start_with(other, other_binary, directory, nodes, &[])?,
    ];
    for cluster in &clusters {
        generator::fill(cluster, arguments.connections, arguments.keys)?;
    }
    let mut rows: [[Row; 2]; 2] = Default::default();
    for round in 0..arguments.rounds {
        for turn in 0..clusters.len() {
            let which = (round + turn) % clusters.len();
            for (work, row) in [Operation::Put, Operation::Get]
                .into_iter()
                .zip(&mut rows[which])
            {
                row.add(&run(&clusters[which], work, arguments)?);
            }
        }
    }
    println!("{}, medians of {} rounds\n", machine(), arguments.rounds);
    println!(
        "| {} connections | Ringwood | {other:?} | |",
        arguments.connections
    );
    println!("|---|---|---|---|");
    for (at, work) in ["put", "get"].into_iter().enumerate() {
        let figures = [
            ("a second", &rows[0][at].per_second, &rows[1][at].per_second),
            ("p50, ms", &rows[0][at].p50_ms, &rows[1][at].p50_ms),
            ("p99, ms", &rows[0][at].p99_ms, &rows[1][at].p99_ms),
        ];
        for (what, ours, theirs) in figures {
            let (ours, theirs) = (median(ours.clone()), median(theirs.clone()));
            let ratio = ours / theirs;
            println!(
                "| {work}, {what} | {} | {} | {ratio:.2} × |",
                number(ours),
                number(theirs)
            );
        }
    }
    let puts = rows[0][0].requests;
    let again = clusters[0].count("ringwood_writes_minted_again_total")?;
    println!(
        "\nMinted again: {again} of {puts} puts, over {} keys",
        arguments.keys
    );
    Ok(())
}

fn run(cluster: &Cluster, work: Operation, arguments: &Arguments) -> Result<Tally> {
    let requests = Requests::random(work, arguments.keys, 1);
    let pace = Pace::Saturate(Duration::from_secs(arguments.seconds));
    let tally = generator::run(cluster, arguments.connections, requests, pace)?;
    tally.check()?;
    Ok(tally)
}

impl Row {
    fn add(&mut self, tally: &Tally) {
        self.requests += tally.latencies.len();
        self.per_second.push(tally.rate());
        self.p50_ms.push(tally.percentile_ms(50));
        self.p99_ms.push(tally.percentile_ms(99));
    }
}
