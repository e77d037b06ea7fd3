//! Ringwood side by side with RocksDB and fjall: one command, alternating rounds, honest tables.
//!
//! Every engine runs every part of a table in a process of its own, so that caches, allocators and resident
//! memory do not leak from one to the next; rounds go round the engines, so that a busy minute of the
//! machine hits all of them. Figures are medians over rounds, and ratios to RocksDB of the same run.

mod amplification;
mod deep;
mod engine;
mod memory;
mod rows;
mod setup;
mod workload;

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, Parser, Subcommand, ValueEnum};
use ringwood_bench_report::engines::{About, Run, Table};

use crate::engine::EngineName;
use crate::rows::{Part, Trial};
use crate::setup::Setup;

#[derive(Parser)]
#[command(about = "Ringwood side by side with RocksDB and fjall")]
struct Arguments {
    #[command(subcommand)]
    command: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Runs the rows on every engine in turn and writes JSON, a page and plots.
    Engines(Comparison),
    /// Loads, compacts, scans, reads and overwrites five million pairs within 512 MiB and prints the peak RSS.
    Memory(memory::Trial),
    /// Measures the writes, space and reads of a tree as deep as a terabyte's, in a scale model.
    Deep(deep::Arguments),
    /// One part on one engine, in this process: what `engines` starts, and what to profile.
    Part {
        part: Part,
        #[command(flatten)]
        trial: TrialArguments,
    },
    /// Writes to an engine until it is killed. Not for hand use.
    #[command(hide = true)]
    WriteUntilKilled(TrialArguments),
}

#[derive(Args)]
struct Comparison {
    /// Rounds; figures are their medians.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Tables to measure; the others keep their figures.
    #[arg(long, value_parser = Setup::named, value_delimiter = ',', default_value = "everything-fits,equal-cache")]
    tables: Vec<Setup>,
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "life,in-order,durable,reopen"
    )]
    parts: Vec<Part>,
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "ringwood,rocksdb,blobdb,fjall"
    )]
    engines: Vec<EngineName>,
    /// Milliseconds for each row that has no end of its own.
    #[arg(long, default_value_t = 2000)]
    millis: u64,
    /// Where databases are made, and removed afterwards.
    #[arg(long, default_value = "target")]
    scratch: PathBuf,
    /// The directory of the documents: results go to `benchmarks/` in it.
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs"))]
    docs: PathBuf,
}

#[derive(Args)]
struct TrialArguments {
    engine: EngineName,
    #[arg(value_parser = Setup::named)]
    table: Setup,
    directory: PathBuf,
    /// Milliseconds for each row that has no end of its own.
    #[arg(long, default_value_t = 2000)]
    millis: u64,
}

fn main() -> Result<()> {
    match Arguments::parse().command {
        Action::Engines(comparison) => comparison
            .tables
            .iter()
            .try_for_each(|setup| comparison.measure(*setup)),
        Action::Memory(trial) => trial.run(),
        Action::Deep(arguments) => deep::run(&arguments),
        Action::Part { part, trial } => trial.trial().run(part),
        Action::WriteUntilKilled(trial) => trial.trial().write_until_killed(),
    }
}

impl TrialArguments {
    fn trial(&self) -> Trial<'_> {
        Trial {
            engine: self.engine,
            setup: self.table,
            time: Duration::from_millis(self.millis),
            directory: &self.directory,
        }
    }
}

impl Comparison {
    /// Measures one table, and keeps it among the others.
    fn measure(&self, setup: Setup) -> Result<()> {
        let mut table = Table::begin(
            setup.name,
            format!("{setup}, {} ms a row", self.millis),
            self.rounds,
        );
        for part in &self.parts {
            for round in 0..self.rounds {
                // Each round begins with another engine.
                for engine in self
                    .engines
                    .iter()
                    .cycle()
                    .skip(round)
                    .take(self.engines.len())
                {
                    eprintln!("{}: {part:?}, round {}, {engine}", setup.name, round + 1);
                    for line in self.in_child(*part, *engine, setup)?.lines() {
                        let (about, figure): (About, f64) = serde_json::from_str(line)?;
                        table.add(about, &engine.to_string(), figure);
                    }
                }
            }
        }
        let mut run = match std::fs::read(self.docs.join("benchmarks/engines.json")) {
            Ok(kept) => serde_json::from_slice(&kept)?,
            Err(_) => Run::default(),
        };
        run.put(table);
        ringwood_bench_report::keep(&self.docs, &run)
    }

    fn in_child(&self, part: Part, engine: EngineName, setup: Setup) -> Result<String> {
        let directory = self
            .scratch
            .join(format!("engines-scratch-{}", std::process::id()));
        std::fs::create_dir_all(&directory)?;
        let name = part.to_possible_value().expect("none is hidden");
        let output = Command::new(std::env::current_exe()?)
            .args(["part", name.get_name(), &engine.to_string(), setup.name])
            .arg(&directory)
            .args(["--millis", &self.millis.to_string()])
            .stderr(Stdio::inherit())
            .output()?;
        std::fs::remove_dir_all(&directory)?;
        ensure!(
            output.status.success(),
            "{engine} failed in {part:?}: {}",
            output.status
        );
        Ok(String::from_utf8(output.stdout)?)
    }
}
