//! Restarts a member with a damaged store as an empty node, or explains why that is not possible.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Error, Result, anyhow};
use ringwood_node::OpenError;
use ringwood_service::runtime::{JoinError, Rebuild};

const REMEDY: &str = "To rebuild it by hand, keep the data directory and start the node with an empty one, \
    the same name and --join. If the other nodes lack its data, see docs/operations/damage.md";

/// Returns the reason why the configuration rules out a rebuild, if there is one.
pub(super) fn refusal(is_enabled: bool, engine: &ringwood_lsm::Options) -> Option<&'static str> {
    if engine.encryption().is_none() && engine.path.join("KEYRING").exists() {
        return Some("its store is encrypted, and it has no key for a new one");
    }
    (!is_enabled).then_some("cluster.auto_rebuild is off")
}

/// Succeeds if a start has failed because of damage, and the cluster agrees to a rebuild.
pub(super) async fn confirm(
    rebuild: &Rebuild,
    refusal: Option<&str>,
    failure: Error,
) -> Result<()> {
    if !open_error(&failure).is_some_and(OpenError::is_damage) {
        return Err(failure);
    }
    let verdict = if let Some(why) = refusal {
        Err(why.to_owned())
    } else {
        tracing::error!(
            "{failure:#}; asking the cluster whether this node's data exists elsewhere"
        );
        rebuild.confirm().await
    };
    verdict.map_err(|why| {
        anyhow!("{failure:#}\nThe node does not rebuild itself, because {why}. {REMEDY}")
    })
}

/// Sets the closed store aside, and runs the same command again in this process. Returns only on failure.
pub(super) fn restart(rebuild: &Rebuild) -> Result<!> {
    let kept = rebuild
        .set_aside()
        .context("cannot set the damaged store aside")?;
    tracing::warn!(
        "the damaged store is now in {}; restarting, so that the other nodes rebuild this one",
        kept.display()
    );
    // After an upgrade has replaced the binary, only this link still leads to the running release.
    let program = env::current_exe()
        .ok()
        .filter(|path| fs::metadata(path).is_ok());
    let mut command = Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut arguments = env::args_os();
    let error = command
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .exec();
    Err(error).context("cannot restart; start the node again, and it is rebuilt")
}

/// Returns the store's own error behind a failed start.
pub(super) fn open_error(error: &Error) -> Option<&OpenError> {
    match error.downcast_ref() {
        Some(JoinError::Open(error)) => Some(error),
        _ => error.downcast_ref(),
    }
}
