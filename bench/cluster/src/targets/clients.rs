//! Compares gRPC with HTTP and, in `routing`, the SDK's routing policies.
//!
//! Each part starts its own servers, and compares contenders that take turns in every round.

mod routing;

use std::path::Path;

use anyhow::Result;
use clap::ValueEnum;
use ringwood_bench_report::cluster::{ClientsRun, RINGWOOD, Row};

use super::generator::{self, Pace};
use super::requests::{Operation, Requests};
use super::rounds::{Contender, Rounds};
use super::system::System;
use crate::cluster::Program;

const CONNECTIONS: usize = 50;
const KEYS: u64 = 50_000;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The parts to run.
    #[arg(long, value_delimiter = ',', default_value = "grpc,routing")]
    parts: Vec<Part>,
    #[command(flatten)]
    rounds: Rounds,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// gRPC beside HTTP, on one node.
    Grpc,
    /// The SDK on six nodes, with and without routing by the ring.
    Routing,
}

/// Runs the benchmark. Prints progress on standard error, and the results on standard output.
pub(crate) fn measure(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<()> {
    let (rounds, mut rows) = (&arguments.rounds, Vec::new());
    for part in &arguments.parts {
        rows.extend(match part {
            Part::Grpc => measure_grpc(rounds, binary, directory)?,
            Part::Routing => routing::measure(rounds, binary, directory)?,
        });
    }
    rounds.report(&ClientsRun(rounds.results(CONNECTIONS, KEYS, rows)))
}

fn measure_grpc(rounds: &Rounds, binary: &Path, directory: &Path) -> Result<Vec<Row>> {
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
    let mut rows = rounds.compare(&puts.map(contender))?;
    rows.extend(rounds.compare(&gets.map(contender))?);
    Ok(rows)
}
