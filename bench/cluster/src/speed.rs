//! Puts and gets of 1 KiB, as quickly as they go, at Ringwood and etcd in turn.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use ringwood_bench_report::{machine, median, number};

use crate::cluster::{Cluster, Program};
use crate::load;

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

/// What is done.
#[derive(Clone, Copy)]
enum Work {
    Put,
    Get,
}

/// Of one program and one kind of work.
#[derive(Default)]
struct Row {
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
        load::fill(cluster, arguments.connections, arguments.keys)?;
    }
    let mut rows: [[Row; 2]; 2] = Default::default();
    for round in 0..arguments.rounds {
        for turn in 0..clusters.len() {
            let which = (round + turn) % clusters.len();
            for (work, row) in [Work::Put, Work::Get].into_iter().zip(&mut rows[which]) {
                row.add(run(&clusters[which], work, arguments)?, arguments.seconds);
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
    let puts = rows[0][0].per_second.iter().sum::<f64>() * arguments.seconds as f64;
    let again = clusters[0].count("ringwood_writes_minted_again_total")?;
    println!(
        "\nMinted again: {again} of {puts:.0} puts, over {} keys",
        arguments.keys
    );
    Ok(())
}

/// How long each request took.
fn run(cluster: &Cluster, work: Work, arguments: &Arguments) -> Result<Vec<Duration>> {
    let until = Instant::now() + Duration::from_secs(arguments.seconds);
    let times = load::each_connection(arguments.connections, |number| {
        let mut client = cluster.connect(number, load::PATIENCE)?;
        let mut draw = number as u64 + 1;
        let mut times = Vec::new();
        while Instant::now() < until {
            // Any order does, as long as both have the same.
            draw = load::next(draw);
            let key = draw % arguments.keys;
            let value = load::value(draw);
            let begun = Instant::now();
            match work {
                Work::Put => client.put(&load::name(key), &value)?,
                Work::Get => anyhow::ensure!(
                    client.get(&load::name(key))?.len() >= value.len(),
                    "a key is gone"
                ),
            }
            times.push(begun.elapsed());
        }
        Ok(times)
    })?;
    Ok(times.concat())
}

impl Row {
    fn add(&mut self, mut times: Vec<Duration>, seconds: u64) {
        times.sort_unstable();
        let at = |share: f64| times[(times.len() as f64 * share) as usize].as_secs_f64() * 1e3;
        self.per_second.push(times.len() as f64 / seconds as f64);
        self.p50_ms.push(at(0.5));
        self.p99_ms.push(at(0.99));
    }
}
