//! Builds the binaries for the drill, and starts it. The drill is the Python package in
//! `.ci/drill.d`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{binary, release};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    binary: binary::Choice,
    /// The binary of the previous release, for the upgrades. A whole drill builds it by default.
    #[arg(long)]
    previous: Option<PathBuf>,
    /// The first seed. A seed chooses the order of the events, and the nodes that they affect.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// The number of seeds that run side by side.
    #[arg(long, default_value_t = 1)]
    jobs: u64,
    /// Run only the events of CI.
    #[arg(long, conflicts_with = "events")]
    short: bool,
    /// Run these events in the given order, separated by commas. An unknown name lists them all.
    #[arg(long)]
    events: Option<String>,
    /// Run only these applications, separated by commas. An unknown name lists them all.
    #[arg(long)]
    applications: Option<String>,
    /// A factor for the time limits and the intervals between requests, for a slow machine.
    #[arg(long, default_value_t = 1.0)]
    patience: f64,
    /// Write the longest pauses into docs/operations/pauses.md.
    #[arg(long, conflicts_with_all = ["short", "events", "applications"])]
    record: bool,
}

pub(crate) fn run(root: &Path, arguments: Arguments) -> Result<()> {
    let mut command = Command::new(root.join(".ci/drill.d/run"));
    let is_whole = !arguments.short && arguments.events.is_none();
    if let Some(previous) = arguments.previous {
        command.arg("--previous").arg(previous);
    } else if is_whole {
        let previous = release::build(root, &release::previous(root)?)?;
        command.arg("--previous").arg(previous);
    }
    let applications = arguments.applications;
    command
        .arg("--binary")
        .arg(arguments.binary.path(root)?)
        .arg(format!("--seed={}", arguments.seed))
        .arg(format!("--seeds={}", arguments.seeds))
        .arg(format!("--jobs={}", arguments.jobs))
        .arg(format!("--patience={}", arguments.patience))
        .args(arguments.events.map(|names| format!("--events={names}")))
        .args(applications.map(|names| format!("--applications={names}")))
        .args(arguments.short.then_some("--short"))
        .args(arguments.record.then_some("--record"));
    let status = command.status().context("the drill does not start")?;
    ensure!(status.success(), "the drill failed");
    Ok(())
}
