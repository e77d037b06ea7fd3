//! `cargo xtask consensus`: runs the Raft simulations and the exhaustive search at length.

use std::path::Path;

use anyhow::{Context, Result};

/// `cargo xtask consensus`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of simulation runs, each with 60 s of faults and 30 s of recovery.
    #[arg(long, default_value_t = 10_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Maximum number of states to visit in each exhaustive search.
    #[arg(long, default_value_t = 10_000_000)]
    states: u64,
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let mut command = crate::cargo::command(root);
    command
        .args(["test", "--release", "--package", "ringwood-protocol"])
        .args([
            "--features",
            "plant",
            "--test",
            "protocol",
            "raft::",
            "--",
            "--nocapture",
            "--include-ignored",
        ])
        .env("RINGWOOD_CONSENSUS_SEEDS", arguments.seeds.to_string())
        .env("RINGWOOD_CONSENSUS_FIRST", arguments.first.to_string())
        .env("RINGWOOD_CONSENSUS_STATES", arguments.states.to_string());
    crate::process::run(&mut command).context("a promise was broken; the report is above")
}
