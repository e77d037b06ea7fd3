//! The steps of `ringwood recover` that add a stopped node to a recovery plan, and apply that plan.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};
use ringwood_cli_core::outcome::{Outcome, UsageError, unreadable};
use ringwood_cli_core::ui::confirm;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_node::{OfflineMember, RecoveryPlan};
use serde_json::json;

use super::path;

/// An upper bound on the size of a plan, in bytes. No more is read of a file that is named by mistake.
const PLAN_LEN_MAX: u64 = 256 << 20;

/// The options that recover several nodes together.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("step").args(["add_to", "apply"])))]
pub(super) struct PlanOptions {
    /// Limit the plan to the survivors of this region, and give up all other regions.
    #[arg(long, value_name = "NAME", requires = "step", value_parser = NonEmptyStringValueParser::new())]
    region: Option<String>,
    /// Add this node to the recovery plan in FILE, or create the file. The node is not changed.
    /// Copy the file to the next survivor afterwards.
    #[arg(long, value_name = "FILE", value_parser = path())]
    add_to: Option<PathBuf>,
    /// Make this node a member of the new cluster that the finished plan in FILE describes.
    #[arg(long, value_name = "FILE", value_parser = path())]
    apply: Option<PathBuf>,
    /// The lost nodes, separated by commas. --apply refuses a plan that lacks any other node. With
    /// --region, name only the nodes of that region.
    #[arg(
        long,
        value_name = "NODES",
        value_delimiter = ',',
        requires = "apply",
        conflicts_with = "add_to"
    )]
    without: Vec<String>,
}

impl PlanOptions {
    pub(super) const fn are_given(&self) -> bool {
        self.add_to.is_some() || self.apply.is_some()
    }

    /// Runs the requested step. `yes` skips the confirmation.
    pub(super) fn run(self, node: OfflineMember, yes: bool, format: Format) -> Result<Outcome> {
        let region = self.region.as_deref();
        match (self.add_to, self.apply) {
            (Some(file), _) => add(&node, region, &file, format),
            (None, file) => {
                let file = file.unwrap_or_default();
                apply(node, region, &file, &self.without, yes, format)
            }
        }
    }
}

fn add(node: &OfflineMember, region: Option<&str>, file: &Path, format: Format) -> Result<Outcome> {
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
                "before any --apply, add those that survive among {}, and name the rest with --without",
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
    region: Option<&str>,
    file: &Path,
    without: &[String],
    yes: bool,
    format: Format,
) -> Result<Outcome> {
    let bytes = read(file).map_err(|error| unreadable(file, error))?;
    let plan = decode(file, &bytes)?;
    // An unfinished plan may lack the children of a split, which the node would report instead.
    check_finished(&plan.missing(), without)?;
    node.check_recovery(region, &plan)?;
    let name = node.name().to_owned();
    if !accepts(&cost(&plan), yes, format)? {
        return Ok(Outcome::Error);
    }
    let cluster = node.recover_region(region, &plan)?.to_string();
    let done = json!({
        "status": "recovered",
        "cluster": cluster,
        "survivors": plan.survivors(),
        "partitions_missing": plan.partitions_missing(),
        "shards_missing": plan.shards_missing(),
    });
    output::show(format, &done, |_| {
        let message = format!(
            "{name} is a member of the new cluster {cluster}; apply the same file on the other \
             survivors, start all of them as before, and run `ringwood cluster accept-loss`"
        );
        vec![vec!["recovered".into(), message]]
    })?;
    Ok(Outcome::Done)
}

/// Describes the data that the cluster of `plan` loses.
fn cost(plan: &RecoveryPlan) -> String {
    let coverage = match (plan.partitions_missing(), plan.shards_missing()) {
        (0, 0) => "They have a copy of every partition and shard".to_owned(),
        (partitions, shards) => format!(
            "They have no copy of {partitions} partitions and {shards} shards, whose keys are lost"
        ),
    };
    let lost = match [plan.missing(), plan.abandoned()].concat().join(", ") {
        names if names.is_empty() => names,
        names => {
            format!(". Never start these nodes with their old data directories again: {names}")
        }
    };
    format!(
        "this recovery makes {} a new cluster. {coverage}. Writes that have not reached them are \
         lost, including acknowledged ones, and transactions across shards may be left partial{lost}",
        plan.survivors().join(", ")
    )
}

/// Shows the `cost` of a recovery, and returns whether the operator accepts it. `yes` skips the
/// question, but the cost still appears as a warning.
pub(super) fn accepts(cost: &str, yes: bool, format: Format) -> Result<bool> {
    if yes {
        output::warn(format, cost);
        return Ok(true);
    }
    let refusal = format!("{cost}; nothing was changed");
    let is_accepted = confirm::ask(&format!("{cost}. Continue?"), &refusal)?;
    if !is_accepted {
        output::info(format, "nothing was changed");
    }
    Ok(is_accepted)
}

/// Checks that the nodes that the plan lacks are exactly those that `--without` declares lost.
///
/// Each version of a plan describes another cluster, and applying it cannot be undone. Without this
/// check, running `--add-to` and `--apply` on each node in turn would split the survivors into
/// separate clusters.
fn check_finished(missing: &[&str], without: &[String]) -> Result<(), UsageError> {
    if let Some(name) = (without.iter()).find(|name| !missing.contains(&name.as_str())) {
        let what = format!(
            "--without names {name:?}, which is in the plan or cannot be added to it; \
             nothing was changed"
        );
        return Err(UsageError::new(what).with_help(match missing {
            [] => "the plan has every node, so omit --without".to_owned(),
            _ => format!("the plan lacks {}", missing.join(", ")),
        }));
    }
    let mut forgotten = missing.to_vec();
    forgotten.retain(|name| without.iter().all(|lost| lost != name));
    if forgotten.is_empty() {
        return Ok(());
    }
    let what = format!(
        "the plan lacks {}, and a node cannot be added after the plan has been applied; nothing \
         was changed",
        forgotten.join(", ")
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
        for (without, expected) in [(&[][..], "lacks n2, n3, and"), (&["n3"], "lacks n2, and")] {
            let error = check(&["n2", "n3"], without).unwrap_err();
            assert!(error.contains(expected), "{error}");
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
