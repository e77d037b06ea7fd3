//! The `backup prune` command, which removes old backups from a target.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use clap::{ArgGroup, Args};
use ringwood_api::json::{JobReply, PruneBody};
use ringwood_cli_core::client::{Client, Reply};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::confirm;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::units::{Seconds, with_unit};

use super::describe;
use super::job::{self, Detach, Throttle};

/// Remove old backups, and delete the objects that no other backup needs.
///
/// A backup stays if --keep or --keep-within keeps it. Both apply to the backups of each cluster
/// separately, and always keep its latest one. A backup that is known to be damaged does not count,
/// and one that a restore needs stays. The job first downloads and verifies a remaining backup, and
/// removes nothing if only damaged ones would remain. On a terminal, the command lists the backups
/// and asks for confirmation.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("retention").required(true).multiple(true))]
pub(crate) struct Prune {
    /// Backup target, such as s3://bucket/prefix or file:///mnt/backups.
    #[arg(value_name = "URL")]
    target: String,
    /// Keep this many of the latest backups.
    #[arg(long, value_name = "COUNT", group = "retention")]
    keep: Option<u32>,
    /// Keep the backups that are younger than this, such as 30d.
    #[arg(long, value_name = "AGE", group = "retention", value_parser = with_unit::<Seconds>)]
    keep_within: Option<Seconds>,
    /// Remove this backup, whatever its age and state. Can be repeated.
    #[arg(long = "id", value_name = "ID", group = "retention")]
    ids: Vec<String>,
    /// Let --id name the base of recovery points, which removes those points too.
    #[arg(long)]
    with_points: bool,
    /// List the backups that would be removed, and remove nothing.
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    throttle: Throttle,
    #[command(flatten)]
    detach: Detach,
}

impl Prune {
    /// Starts the prune, and follows it unless `--detach` is given.
    pub(super) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let body = PruneBody {
            url: self.target,
            keep: self.keep,
            keep_within: self.keep_within.map(|Seconds(seconds)| seconds),
            ids: self.ids,
            with_points: self.with_points,
            dry_run: false,
            rate: self.throttle.bytes_per_second(),
        };
        if self.dry_run {
            let planned = preview(client, &body)?;
            match format {
                Format::Json => output::json(&mut std::io::stdout(), &planned)?,
                Format::Table => output::text(format_args!(
                    "{}; nothing was changed\n",
                    describe_removal(&planned, &body)
                ))?,
            }
            explain_kept_bases(client, &body, format);
            return Ok(Outcome::Done);
        }
        if !self.yes && confirm::is_possible() && !is_confirmed(client, &body)? {
            output::info(format, "nothing was removed");
            return Ok(Outcome::Error);
        }
        job::run(client, client.admin().prune(&body), self.detach, format)?;
        Ok(Outcome::Done)
    }
}

/// Says why `--keep` and `--keep-within` spare the bases of recovery points, if the target has any.
fn explain_kept_bases(client: &Client, body: &PruneBody, format: Format) {
    if format == Format::Json || (body.keep.is_none() && body.keep_within.is_none()) {
        return;
    }
    let Ok(list) = job::send(client.admin().backups(&body.url)) else {
        return;
    };
    let bases = list.windows.iter().flat_map(|window| &window.backups);
    let bases = BTreeSet::from_iter(bases.filter(|id| !body.ids.contains(id)));
    if !bases.is_empty() {
        let text = format!(
            "the limits do not apply to {} on which recovery points build; `--id ID --with-points` \
             removes such a backup with its points",
            describe::count(bases.len() as u64, "backup")
        );
        output::info(format, text);
    }
}

/// Asks the operator about the backups that the prune would remove, if there are any.
fn is_confirmed(client: &Client, body: &PruneBody) -> Result<bool> {
    let shown = preview(client, body)?;
    if shown.backups_to_remove.is_empty() {
        return Ok(true);
    }
    let effect = describe_removal(&shown, body);
    if !confirm::ask(&format!("{effect}. Continue?"), &effect)? {
        return Ok(false);
    }
    // While the question was open, backups have aged, and a schedule may have added one.
    let current = preview(client, body)?;
    ensure!(
        (current.backups_to_remove.iter()).all(|id| shown.backups_to_remove.contains(id)),
        "the prune would now remove further backups, so nothing was removed; run the command again"
    );
    Ok(true)
}

fn preview(client: &Client, body: &PruneBody) -> Result<Reply<JobReply>> {
    let dry_run = PruneBody {
        dry_run: true,
        ..body.clone()
    };
    job::send(client.admin().prune(&dry_run))
}

/// Lists the backups that a dry run has selected, one on each line, and then counts them.
fn describe_removal(planned: &JobReply, body: &PruneBody) -> String {
    let ids = &planned.backups_to_remove;
    let lines = String::from_iter(ids.iter().map(|id| output::single_line(id) + "\n"));
    let count = describe::count(ids.len() as u64, "backup");
    let points = match body.with_points && !ids.is_empty() {
        true => ", with any recovery points that build on them",
        false => "",
    };
    format!("{lines}the prune would remove {count}{points}")
}
