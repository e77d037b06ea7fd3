//! The rounds of a benchmark: their number and length, and where their results go.

use std::num::{NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ringwood_bench_report::cluster::{Row, Run, Sample};
use ringwood_bench_report::{Results, commit, keep, machine};

use super::system::System;

#[derive(clap::Args)]
pub(crate) struct Rounds {
    /// The number of rounds.
    #[arg(long = "rounds", default_value = "3")]
    pub(super) count: NonZeroUsize,
    /// The duration of one load on one system in a round.
    #[arg(long, default_value = "2")]
    seconds: NonZeroU64,
    /// Record the results in `benchmarks/` below this directory. By default they are only printed.
    #[arg(long)]
    docs: Option<PathBuf>,
}

/// One load on one system.
pub(super) struct Contender<'a> {
    pub(super) load: String,
    pub(super) system: &'a System,
    /// Runs the load once, for about this long.
    pub(super) run: Box<dyn Fn(Duration) -> Result<Sample> + 'a>,
}

impl Rounds {
    /// Runs every contender once in each round, in an order that rotates.
    pub(super) fn compare(&self, contenders: &[Contender<'_>]) -> Result<Vec<Row>> {
        let row = |contender: &Contender<'_>| Row {
            load: contender.load.clone(),
            system: contender.system.name.clone(),
            nodes: contender.system.nodes,
            rounds: Vec::new(),
        };
        let mut rows: Vec<_> = contenders.iter().map(row).collect();
        for round in 0..self.count.get() {
            for turn in 0..contenders.len() {
                let at = (round + turn) % contenders.len();
                let Contender { load, system, run } = &contenders[at];
                eprint!("round {}, {load}, ", round + 1);
                let sample = run(self.duration());
                let sample = sample.with_context(|| format!("{load} on {system}"))?;
                ensure!(sample.failed == 0, "requests of {load} failed on {system}");
                rows[at].rounds.push(sample);
            }
        }
        Ok(rows)
    }

    pub(super) fn duration(&self) -> Duration {
        Duration::from_secs(self.seconds.get())
    }

    /// Adds the conditions of the measurement to its rows.
    pub(super) fn results(&self, connections: usize, keys: u64, rows: Vec<Row>) -> Run {
        Run {
            commit: commit(),
            machine: machine(),
            versions: Vec::new(),
            rounds: self.count.get(),
            seconds: self.seconds.get(),
            connections,
            keys,
            rows,
        }
    }

    pub(super) fn report(&self, results: &impl Results) -> Result<()> {
        match &self.docs {
            Some(docs) => keep(docs, results)?,
            None => println!("{}", results.page()),
        }
        Ok(())
    }
}
