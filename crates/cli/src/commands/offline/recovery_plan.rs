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
use crate::outcome::{Outcome, UsageError, unreadable};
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
    /// The nodes of the region that are lost, separated by commas. --apply refuses a plan that
    /// lacks any other node of the region.
    #[arg(
        long,
        value_name = "NODES",
        value_delimiter = ',',
        requires = "apply",
        conflicts_with = "add_to"
    )]
    without: Vec<String>,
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
            (None, file) => {
                let file = file.unwrap_or_default();
                apply(node, &region, &file, &self.without, yes, format)
            }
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
            false => format!(
                "before any --apply, add those that survive among {}",
                missing.join(", ")
            ),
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
    without: &[String],
    yes: bool,
    format: Format,
) -> Result<Outcome> {
    let bytes = read(file).map_err(|error| unreadable(file, error))?;
    let plan = decode(file, &bytes)?;
    node.check_recovery(region, &plan)?;
    check_finished(&plan.missing(), without)?;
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

/// Checks that the nodes that the plan lacks are exactly those that `--without` declares lost.
///
/// Each version of a plan describes another cluster, and applying it cannot be undone. Without this
/// check, running `--add-to` and `--apply` on each node in turn would split the survivors into
/// separate clusters.
fn check_finished(missing: &[&str], without: &[String]) -> Result<(), UsageError> {
    if let Some(name) = (without.iter()).find(|name| !missing.contains(&name.as_str())) {
        let what = format!(
            "--without names {name:?}, which is in the plan or is not a node of the region; \
             nothing was changed"
        );
        return Err(UsageError::new(what).with_help(match missing {
            [] => "the plan has every node of the region, so omit --without".to_owned(),
            _ => format!("the plan lacks {}", missing.join(", ")),
        }));
    }
    if (missing.iter()).all(|name| without.iter().any(|lost| lost == name)) {
        return Ok(());
    }
    let what = format!(
        "the plan lacks {}, and a node cannot be added after the plan has been applied; nothing \
         was changed",
        missing.join(", ")
    );
    Err(UsageError::new(what).with_help(
        "run --add-to on every survivor first, and name the nodes that are lost with --without",
    ))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn check(missing: &[&str], without: &[&str]) -> Result<(), String> {
        let without = Vec::from_iter(without.iter().map(|&name| name.to_owned()));
        check_finished(missing, &without).map_err(|error| error.to_string())
    }

    #[test]
    fn plan_is_applied_only_if_every_missing_node_is_declared_lost() {
        assert_eq!(check(&[], &[]), Ok(()));
        assert_eq!(check(&["n2", "n3"], &["n3", "n2"]), Ok(()));
        for without in [&[][..], &["n3"]] {
            let error = check(&["n2", "n3"], without).unwrap_err();
            assert!(error.contains("the plan lacks n2, n3"), "{error}");
        }
    }

    #[test]
    fn without_rejects_a_node_that_the_plan_does_not_lack() {
        for missing in [&[][..], &["n3"]] {
            let error = check(missing, &["n1", "n3"]).unwrap_err();
            assert!(error.contains("--without names \"n1\""), "{error}");
        }
    }
}
