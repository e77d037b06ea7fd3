//! `ringwood recover --region`: adds a stopped node to a recovery plan, or applies that plan.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::{ArgGroup, Args};
use ringwood_node::{OfflineMember, RecoveryPlan};
use serde_json::json;

use super::path;
use crate::outcome::{Outcome, unreadable};
use crate::ui::confirm;
use crate::ui::output::{self, Format};

/// An upper bound on the size of a plan, in bytes. No more is read of a file that is named by mistake.
const PLAN_LEN_MAX: u64 = 256 << 20;

/// The options that recover a whole region.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("step").args(["add_to", "apply"]).requires("region")))]
pub(super) struct RegionOptions {
    /// Keep all surviving nodes of this region with their data, and give up the other regions.
    /// Run the command with --add-to on every survivor, and then with --apply on every survivor.
    #[arg(long, value_name = "NAME", requires = "step")]
    region: Option<String>,
    /// Add this node to the recovery plan in FILE, or create the file. The node is not changed.
    /// Copy the file to the next survivor afterwards.
    #[arg(long, value_name = "FILE", value_parser = path())]
    add_to: Option<PathBuf>,
    /// Make this node a member of the new cluster that the finished plan in FILE describes.
    #[arg(long, value_name = "FILE", value_parser = path())]
    apply: Option<PathBuf>,
}

impl RegionOptions {
    pub(super) const fn are_given(&self) -> bool {
        self.region.is_some()
    }

    /// Runs the requested step. `yes` skips the confirmation.
    pub(super) fn run(self, node: OfflineMember, yes: bool, format: Format) -> Result<Outcome> {
        let region = self.region.unwrap_or_default();
        match (self.add_to, self.apply) {
            (Some(file), _) => add(&node, &region, &file, format),
            (None, file) => apply(node, &region, &file.unwrap_or_default(), yes, format),
        }
    }
}

fn add(node: &OfflineMember, region: &str, file: &Path, format: Format) -> Result<Outcome> {
    let earlier = match read(file) {
        Ok(bytes) => Some(decode(file, &bytes)?),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(unreadable(file, error)),
    };
    let plan = node.add_to_recovery(region, earlier)?;
    save(file, &plan.to_bytes()).with_context(|| format!("cannot write {}", file.display()))?;
    let (survivors, missing) = (plan.survivors(), plan.missing());
    let done = json!({"status": "added", "survivors": survivors, "missing": missing});
    output::show(format, &done, |_| {
        let next = match missing.is_empty() {
            true => "copy the file to every survivor and run the command there with --apply".into(),
            false => format!("add those that survive among {}", missing.join(", ")),
        };
        let message = format!("the plan has {}; {next}", survivors.join(", "));
        vec![vec!["added".into(), message]]
    })?;
    Ok(Outcome::Done)
}

fn apply(
    node: OfflineMember,
    region: &str,
    file: &Path,
    yes: bool,
    format: Format,
) -> Result<Outcome> {
    let bytes = read(file).map_err(|error| unreadable(file, error))?;
    let plan = decode(file, &bytes)?;
    node.check_recovery(region, &plan)?;
    let name = node.name().to_owned();
    let lost = [plan.missing(), plan.abandoned()].concat().join(", ");
    let cost = format!(
        "{} would form a new cluster. Writes that have not reached them would be lost, including \
         acknowledged ones, and transactions across shards may be left partial. Never start these \
         nodes with their old data directories again: {lost}",
        plan.survivors().join(", ")
    );
    let (question, refusal) = (
        format!("{cost}. Continue?"),
        format!("{cost}; nothing was changed"),
    );
    if !yes && !confirm::ask(&question, &refusal)? {
        output::info(format, "nothing was changed");
        return Ok(Outcome::Error);
    }
    let cluster = node.recover_region(region, &plan)?.to_string();
    let done = json!({"status": "recovered", "cluster": cluster, "survivors": plan.survivors()});
    output::show(format, &done, |_| {
        let message = format!(
            "{name} is a member of the new cluster {cluster}; apply the same file on the other \
             survivors, then start all of them as before. If the cluster has strong namespaces, \
             run `ringwood cluster accept-loss` afterwards"
        );
        vec![vec!["recovered".into(), message]]
    })?;
    Ok(Outcome::Done)
}

fn read(file: &Path) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(file)?
        .take(PLAN_LEN_MAX)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn decode(file: &Path, bytes: &[u8]) -> Result<RecoveryPlan> {
    RecoveryPlan::from_bytes(bytes).with_context(|| format!("cannot read {}", file.display()))
}

/// Replaces the file atomically. Only its owner can read it, because the plan contains secrets.
fn save(file: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let mut temporary = file.as_os_str().to_owned();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let mut options = OpenOptions::new();
    let mut new = (options.write(true).create_new(true).mode(0o600)).open(&temporary)?;
    let saved = (new.write_all(bytes))
        .and_then(|()| new.sync_all())
        .and_then(|()| fs::rename(&temporary, file));
    if saved.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    saved
}
