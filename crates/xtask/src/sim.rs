//! `cargo xtask sim`: runs the deterministic cluster simulator in a release build.

use std::path::Path;

use anyhow::{Context, Result, ensure};

/// `cargo xtask sim`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of consecutive seeds to run. Each run injects faults and then checks recovery.
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// Simulated seconds of fault injection in each run, instead of the default for its kind.
    #[arg(long)]
    seconds: Option<u64>,
    /// Initial number of nodes, instead of the number drawn from the seed.
    #[arg(long, value_parser = clap::value_parser!(u8).range(3..))]
    nodes: Option<u8>,
    /// Also take, prune and restore backups, on five nodes.
    #[arg(long)]
    backups: bool,
    /// Run the clients of a strong namespace instead.
    #[arg(long, conflicts_with = "backups")]
    strong: bool,
    /// Check the progress of a strong namespace under partial faults, of all kinds or of this one.
    #[arg(long, value_name = "FAULT", conflicts_with_all = ["backups", "strong", "large", "regions", "tokens"])]
    progress: Option<Option<String>>,
    /// Run clients of large values instead.
    #[arg(long, conflicts_with_all = ["backups", "strong", "tokens"])]
    large: bool,
    /// Spread the nodes over two regions, with WAN delay and cuts.
    #[arg(long, conflicts_with_all = ["backups", "nodes"])]
    regions: bool,
    /// Also create and revoke tokens.
    #[arg(long, conflicts_with = "strong")]
    tokens: bool,
    /// Print the configuration, the events and the report of each run.
    #[arg(long)]
    explain: bool,
    /// Limit the requests and partitions printed to those of the key with this number.
    #[arg(long, requires = "explain")]
    key: Option<u64>,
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
        .args(["--seed", &arguments.seed.to_string()])
        .args(["--count", &arguments.count.to_string()]);
    if let Some(seconds) = arguments.seconds {
        command.args(["--seconds", &seconds.to_string()]);
    }
    if let Some(nodes) = arguments.nodes {
        command.args(["--nodes", &nodes.to_string()]);
    }
    if arguments.backups {
        command.arg("--backups");
    }
    if arguments.strong {
        command.arg("--strong");
    }
    if let Some(fault) = &arguments.progress {
        command.arg("--progress").args(fault);
    }
    if arguments.large {
        command.arg("--large");
    }
    if arguments.regions {
        command.arg("--regions");
    }
    if arguments.tokens {
        command.arg("--tokens");
    }
    if arguments.explain {
        command.arg("--explain");
    }
    if let Some(key) = arguments.key {
        command.args(["--key", &key.to_string()]);
    }
    let status = command.status().context("cargo does not start")?;
    ensure!(
        status.success(),
        "a promise was broken; `--seed` runs the same world again"
    );
    Ok(())
}
