//! Measures the performance targets of the client protocols.
//!
//! Each part starts its own servers, and compares contenders that take turns in every round.
//! `redis` compares the Redis protocol with Valkey and Kvrocks, and `routing` compares the SDK's
//! routing policies. This module compares gRPC with HTTP.

mod redis;
mod routing;

use std::num::{NonZeroU64, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use ringwood_bench_report::cluster::{ClientsRun, RINGWOOD, Row, Run, Sample};
use ringwood_bench_report::{Results, keep, machine};

use super::generator::{self, Pace};
use super::requests::{Operation, Requests};
use super::system::System;
use crate::cluster::Program;

const CONNECTIONS: usize = 50;
const KEYS: u64 = 50_000;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The parts to run.
    #[arg(long, value_delimiter = ',', default_value = "redis,grpc,routing")]
    parts: Vec<Part>,
    /// The number of rounds.
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
    /// The duration of one load on one system.
    #[arg(long, default_value = "3")]
    seconds: NonZeroU64,
    #[command(flatten)]
    programs: redis::Programs,
    /// Record the results in `benchmarks/` below this directory. By default they are only printed.
    #[arg(long)]
    docs: Option<PathBuf>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// The Redis protocol on one node, beside Valkey and Kvrocks.
    Redis,
    /// gRPC beside HTTP, on one node.
    Grpc,
    /// The SDK on six nodes, with and without routing by the ring.
    Routing,
}

/// One load on one system.
struct Contender<'a> {
    load: String,
    system: &'a System,
    /// Runs the load once, for about this long.
    run: Box<dyn Fn(Duration) -> Result<Sample> + 'a>,
}

/// Runs the benchmark. Prints progress on standard error, and the results on standard output.
pub(crate) fn measure(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<()> {
    let mut rows = Vec::new();
    for part in &arguments.parts {
        rows.extend(match part {
            Part::Redis => redis::measure(arguments, binary, directory)?,
            Part::Grpc => measure_grpc(arguments, binary, directory)?,
            Part::Routing => routing::measure(arguments, binary, directory)?,
        });
    }
    let run = ClientsRun(Run {
        machine: machine(),
        rounds: arguments.rounds.get(),
        seconds: arguments.seconds.get(),
        connections: CONNECTIONS,
        keys: KEYS,
        builds: vec![RINGWOOD.into()],
        rows,
    });
    match &arguments.docs {
        Some(docs) => keep(docs, &run)?,
        None => println!("{}", run.page()),
    }
    Ok(())
}

fn measure_grpc(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<Vec<Row>> {
    let system = &System::start(RINGWOOD, Program::Single, binary, 1, directory, &[])?;
    system.fill(KEYS)?;
    let contender = |(load, operation): (&str, Operation)| Contender {
        load: load.into(),
        system,
        run: Box::new(move |duration| {
            let requests = Requests::random(operation, KEYS, 1);
            let pace = Pace::Saturate(duration);
            system.sample(1, || {
                generator::run(&system.cluster, CONNECTIONS, requests, pace)
            })
        }),
    };
    let puts = [
        ("http-put", Operation::Put),
        ("grpc-put", Operation::GrpcPut),
    ];
    let gets = [
        ("http-get", Operation::Get),
        ("grpc-get", Operation::GrpcGet),
    ];
    let mut rows = arguments.compare(&puts.map(contender))?;
    rows.extend(arguments.compare(&gets.map(contender))?);
    Ok(rows)
}

impl Arguments {
    /// Runs every contender once in each round, in an order that rotates.
    fn compare(&self, contenders: &[Contender<'_>]) -> Result<Vec<Row>> {
        let row = |contender: &Contender<'_>| Row {
            load: contender.load.clone(),
            system: contender.system.name.clone(),
            nodes: contender.system.nodes,
            rounds: Vec::new(),
        };
        let mut rows: Vec<_> = contenders.iter().map(row).collect();
        for round in 0..self.rounds.get() {
            for turn in 0..contenders.len() {
                let at = (round + turn) % contenders.len();
                let Contender { load, system, run } = &contenders[at];
                eprint!("round {}, {load}, ", round + 1);
                let sample = run(Duration::from_secs(self.seconds.get()));
                let sample = sample.with_context(|| format!("{load} on {system}"))?;
                ensure!(sample.failed == 0, "requests of {load} failed on {system}");
                rows[at].rounds.push(sample);
            }
        }
        Ok(rows)
    }
}
