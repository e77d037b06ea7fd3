//! The `backup rescue` command, which makes a backup from data directories without a server.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;
use ringwood_admin::backup::{Rescued, rescue};
use ringwood_cli_core::client::ClientError;
use ringwood_cli_core::outcome::{UsageError, unreadable};
use ringwood_cli_core::privacy;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_lsm::Options;
use serde_json::json;

use super::job::AllowPlain;
use super::progress::Progress;
use super::{describe, job, rows};
use crate::config::encryption::{KeyOption, read_option};
use crate::config::paths;
use crate::owner_guard::OwnerGuard;

/// The memory budget of each directory. All are open at once, and each is read only once.
const MEMORY_BUDGET: usize = 32 << 20;

/// Make a backup from the data directories of a stopped cluster.
///
/// Give one directory for each node: a checkpoint, or the disk of a stopped node. The command needs
/// no server, and accesses the target with the credentials in its own environment. Restore the
/// result into a new cluster with `ringwood restore`.
#[derive(Args, Debug)]
pub(crate) struct Rescue {
    /// Backup target, such as s3://bucket/prefix or file:///mnt/backups.
    #[arg(value_name = "URL")]
    target: String,
    /// Data directories or checkpoints, at most one of each node.
    #[arg(value_name = "DIR", required = true)]
    directories: Vec<PathBuf>,
    /// Continue if a partition or a shard has no replica in the directories. Its keys are lost,
    /// and so is each large value that lacks a chunk.
    #[arg(long)]
    allow_missing: bool,
    #[command(flatten)]
    key: KeyOption,
    /// File with the key that encrypts the backup.
    #[arg(long, env = "RINGWOOD_BACKUP_KEY_FILE", value_name = "FILE")]
    backup_key_file: Option<OsString>,
    #[command(flatten)]
    plain: AllowPlain,
}

impl Rescue {
    /// Writes the backup, and warns about the partitions that may be incomplete.
    pub(super) fn run(self, format: Format) -> Result<()> {
        privacy::limit_new_files_to_group();
        let master_keys = self.key.read(format)?;
        let backup_keys = read_option(self.backup_key_file.as_ref(), format)?.map(|(_, keys)| keys);
        let directories = (self.directories.iter()).map(|path| master_keys.unlock(options(path)?));
        let directories: Vec<Options> = directories.collect::<Result<_>>()?;
        let _owners = Vec::from_iter(directories.iter().map(|one| OwnerGuard::new(&one.path)));
        let is_encrypted = directories.iter().any(|one| one.encryption().is_some());
        if is_encrypted && backup_keys.is_none() && !self.plain.allow_plain {
            let message =
                "a data directory is encrypted, but there is no backup key, so nothing was rescued";
            let help = "name a key with --backup-key-file, or pass --allow-plain";
            return Err(UsageError::new(message).with_help(help).into());
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let mut progress = Progress::new(format);
        // The closure owns the display, so the bar is gone before the result is printed.
        let show = move |done, all| {
            progress.update(done, all, &format!("uploaded {done} of {all} partitions"));
        };
        let rescued = runtime
            .block_on(rescue(
                &directories,
                &self.target,
                backup_keys.as_ref(),
                self.allow_missing,
                &mut { show },
            ))
            .map_err(|error| ClientError::new(error.code(), error.detail()))?;
        report(&rescued, format)
    }
}

fn options(path: &Path) -> Result<Options> {
    let path = paths::expand(path);
    fs::read_dir(&path).map_err(|error| unreadable(&path, error))?;
    Ok(Options {
        memory_budget: MEMORY_BUDGET,
        ..Options::new(path)
    })
}

fn report(rescued: &Rescued, format: Format) -> Result<()> {
    let Rescued {
        backup,
        partitions,
        missing,
        below_quorum,
        shards_missing,
        shards_below_quorum,
        large_values_missing,
        is_identity_lost,
    } = rescued;
    if *is_identity_lost {
        let warning = "the directory has lost its identity. A namespace whose name is lost is called \
                       rescued-N and has a default policy. The directory of a cluster member may \
                       lack keys and contain deleted ones";
        output::warn(format, warning);
    }
    if *missing > 0 {
        let warning = format!(
            "{missing} of {partitions} partitions have no replica in these directories, so the \
             backup has none of their keys"
        );
        output::warn(format, &warning);
    }
    if *below_quorum > 0 {
        let warning = format!(
            "{below_quorum} of {partitions} partitions have fewer replicas in these directories \
             than a read quorum, so the backup may lack acknowledged writes and contain deleted \
             keys. If the directories of other nodes exist, repeat the rescue with them"
        );
        output::warn(format, &warning);
    }
    for (count, copies, consequence) in [
        (shards_missing, "no copy", "lacks their keys"),
        (
            shards_below_quorum,
            "too few copies",
            "may lack acknowledged writes",
        ),
    ] {
        if *count > 0 {
            let warning = format!(
                "{count} shards of strong namespaces have {copies} in these directories, so the \
                 backup {consequence} and may contain partial transactions"
            );
            output::warn(format, &warning);
        }
    }
    if *large_values_missing > 0 {
        let warning = format!(
            "{large_values_missing} large values lack a chunk in these directories, so the backup \
             does not have them"
        );
        output::warn(format, &warning);
    }
    let json = json!({
        "backup": backup,
        "partitions": partitions,
        "partitions_missing": missing,
        "partitions_below_quorum": below_quorum,
        "shards_missing": shards_missing,
        "shards_below_quorum": shards_below_quorum,
        "large_values_missing": large_values_missing,
        "identity_lost": is_identity_lost,
    });
    let (keys, bytes) = rows::totals(backup);
    let (keys, bytes) = (describe::count(keys, "key"), human::bytes(bytes));
    let text = format!("backup {} holds {keys} ({bytes})", backup.id);
    job::print(format, &json, &text)
}
