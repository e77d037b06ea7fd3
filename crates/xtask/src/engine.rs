//! Long runs of the storage engine's tests: `cargo xtask crash`, `flip`, `power` and `threads`.
//!
//! Each task sets the size of the run through environment variables and shows the test output.

use std::path::Path;

use anyhow::{Context, Result};

/// Unlike `--release`, this profile keeps the debug assertions.
const OPTIMISED: &str = "--profile=full";

/// `cargo xtask crash`.
#[derive(clap::Args)]
pub(crate) struct Crash {
    /// Number of crash schedules to run.
    #[arg(long, default_value_t = 20_000)]
    schedules: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Number of steps in the model test.
    #[arg(long, default_value_t = 1_000_000)]
    steps: u64,
}

/// `cargo xtask flip`.
#[derive(clap::Args)]
pub(crate) struct Flip {
    /// Distance between corrupted bytes; 1 corrupts every byte.
    #[arg(long, default_value_t = 1)]
    stride: usize,
}

/// `cargo xtask power`.
#[derive(clap::Args)]
pub(crate) struct Power {
    /// Number of stores to test, each with several power failures.
    #[arg(long, default_value_t = 600)]
    stores: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    first: u64,
}

/// `cargo xtask threads`.
#[derive(clap::Args)]
pub(crate) struct Threads {
    /// Duration in seconds.
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    first: u64,
}

pub(crate) fn crash(root: &Path, arguments: &Crash) -> Result<()> {
    let flags = [OPTIMISED, "--features=plant", "--test=injected_bugs"];
    let modules = ["crash::", "model::", "plants::", "orders::"];
    let variables = [
        ("RINGWOOD_CRASH_SCHEDULES", arguments.schedules.to_string()),
        ("RINGWOOD_CRASH_FIRST", arguments.first.to_string()),
        ("RINGWOOD_MODEL_STEPS", arguments.steps.to_string()),
    ];
    test(root, &flags, &modules, &variables)
}

pub(crate) fn flip(root: &Path, arguments: &Flip) -> Result<()> {
    let variables = [("RINGWOOD_FLIP_STRIDE", arguments.stride.to_string())];
    test(root, &["--release"], &["damage::"], &variables)
}

pub(crate) fn power(root: &Path, arguments: &Power) -> Result<()> {
    let variables = [
        ("RINGWOOD_POWER_STORES", arguments.stores.to_string()),
        ("RINGWOOD_POWER_FIRST", arguments.first.to_string()),
    ];
    test(root, &[OPTIMISED], &["power::"], &variables)
}

pub(crate) fn threads(root: &Path, arguments: &Threads) -> Result<()> {
    let variables = [
        ("RINGWOOD_THREADS_SECONDS", arguments.seconds.to_string()),
        ("RINGWOOD_THREADS_FIRST", arguments.first.to_string()),
    ];
    test(root, &["--release"], &["threads::"], &variables)
}

/// Runs the integration tests in `modules`, with further cargo `flags` and environment `variables`.
fn test(root: &Path, flags: &[&str], modules: &[&str], variables: &[(&str, String)]) -> Result<()> {
    let mut command = crate::cargo::command(root);
    command
        .args(["test", "--package", "ringwood-lsm", "--test", "engine"])
        .args(flags)
        .args(["--", "--nocapture", "--include-ignored"])
        .args(modules)
        .envs(variables.iter().map(|(name, value)| (name, value)));
    crate::process::run(&mut command).context("a promise was broken; the report is above")
}
