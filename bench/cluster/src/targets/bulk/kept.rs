//! Keeps a loaded cluster for later runs.
//!
//! Besides the nodes' data, the directory has three small files. `input` describes the data,
//! `addresses` lists the nodes' ports, and `stage` records how far the jobs have come.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ringwood_testkit::{ports, wait};

use super::input::Input;
use super::jobs::Job;
use crate::cluster::{Cluster, Program};
use crate::targets::MAIN_NODES;
use crate::targets::system::System;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// No load has finished.
    Empty,
    Loaded,
    /// A restore did not finish, so only the backup has all the data.
    Restoring,
}

/// Prepares a new directory, or checks that an existing one has the requested data.
pub(super) fn open(directory: &Path, mode: &str, input: Input<'_>) -> Result<Stage> {
    let requested = format!("{} {mode} values of {} bytes", input.keys, input.value_len);
    fs::create_dir_all(directory)?;
    if fs::read_dir(directory)?.next().is_none() {
        // These ports are below the ephemeral range, so they are probably free in a later run too.
        let addresses = (0..2 * MAIN_NODES).map(|_| ports::free_address());
        let addresses = serde_json::to_vec(&addresses.collect::<Result<Vec<_>>>()?)?;
        fs::write(directory.join("addresses"), addresses)?;
        fs::write(directory.join("input"), &requested)?;
        fs::write(directory.join("stage"), "empty")?;
    }
    let stored = fs::read_to_string(directory.join("input"))
        .context("--keep needs an empty directory, or that of an earlier run")?;
    ensure!(
        stored == requested,
        "the kept cluster has {stored}, not {requested}"
    );
    Ok(match fs::read_to_string(directory.join("stage"))?.trim() {
        "empty" => Stage::Empty,
        "loaded" => Stage::Loaded,
        "restoring" => Stage::Restoring,
        _ => bail!("the kept cluster has a fourth node; delete its directory and load it again"),
    })
}

/// Starts the nodes. If an earlier run was interrupted during a rebuild, this waits for its end.
pub(super) fn start(
    name: &str,
    binary: &Path,
    directory: &Path,
    flags: &[&str],
    timeout: Duration,
) -> Result<System> {
    let addresses = serde_json::from_slice(&fs::read(directory.join("addresses"))?)?;
    let mut cluster = Cluster::at(Program::Ringwood, addresses);
    for _ in 0..MAIN_NODES {
        cluster.spawn_next(binary, directory, flags)?;
    }
    wait::until(timeout, Duration::ZERO, "the nodes are in sync", || {
        let is_in_sync = cluster.until_whole().is_ok();
        for node in 0..MAIN_NODES {
            let failure = || {
                format!(
                    "n{node} did not start; its log is in {}",
                    directory.display()
                )
            };
            cluster.http(node, timeout).with_context(failure)?;
        }
        Ok(is_in_sync)
    })?;
    System::adopt(name, MAIN_NODES, cluster, directory.into(), None)
}

pub(super) fn record_start(directory: &Path, job: Job) -> Result<()> {
    let stage = match job {
        Job::Restore => "restoring",
        Job::Add => "grown",
        _ => return Ok(()),
    };
    Ok(fs::write(directory.join("stage"), stage)?)
}

pub(super) fn record_end(directory: &Path, job: Job) -> Result<()> {
    if matches!(job, Job::Load | Job::Import | Job::Restore) {
        fs::write(directory.join("stage"), "loaded")?;
    }
    Ok(())
}
