//! `cargo xtask sim`: runs the deterministic cluster simulator in a release build.

use std::path::Path;

use anyhow::{Context, Result};

/// `cargo xtask sim`.
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Arguments {
    /// The simulator's options. `cargo xtask sim --help` lists them.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    options: Vec<String>,
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let mut command = crate::cargo::command(root);
    command
        .args([
            "run",
            "--quiet",
            "--release",
            "--package",
            "ringwood-sim",
            "--",
        ])
        .args(&arguments.options);
    crate::process::run(&mut command).context("the simulator failed; `--seed` repeats a run")
}
