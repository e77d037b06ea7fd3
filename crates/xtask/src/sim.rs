//! Whole clusters in simulated worlds, at length: as many as somebody likes.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// `cargo xtask sim`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Worlds to live through: faults first, and what it takes until all is whole again.
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// Simulated seconds of faults in each world.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// So many nodes to begin with, whatever the seed says.
    #[arg(long, value_parser = clap::value_parser!(u8).range(3..))]
    nodes: Option<u8>,
    /// Tell what each world was like, what happened in it, and what came of it.
    #[arg(long)]
    explain: bool,
    /// Tell only what happened to one key, by its number.
    #[arg(long, requires = "explain")]
    key: Option<u64>,
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let mut command = Command::new("cargo");
    command
        .args([
            "run",
            "--quiet",
            "--release",
            "--package",
            "ringwood-sim",
            "--",
        ])
        .args(["--seed", &arguments.seed.to_string()])
        .args(["--count", &arguments.count.to_string()]);
    command.args(["--seconds", &arguments.seconds.to_string()]);
    if let Some(nodes) = arguments.nodes {
        command.args(["--nodes", &nodes.to_string()]);
    }
    if arguments.explain {
        command.arg("--explain");
    }
    if let Some(key) = arguments.key {
        command.args(["--key", &key.to_string()]);
    }
    let status = command
        .current_dir(root)
        .status()
        .context("cargo does not start")?;
    ensure!(
        status.success(),
        "a promise was broken; `--seed` runs the same world again"
    );
    Ok(())
}
