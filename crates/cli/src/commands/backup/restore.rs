//! The `restore` command, which writes a backup into the running cluster.

use anyhow::Result;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use ringwood_api::json::{JobReply, RestoreBody};
use ringwood_cli_core::client::{Call, Client};
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::ui::confirm;
use ringwood_cli_core::ui::output::{self, Format};

use super::describe;
use super::job::{self, Detach, Throttle};

const REVOKES_TOKENS: &str =
    "without --keep-tokens revokes any token that is limited to a replaced namespace";

/// Restore a backup or a recovery point into the running cluster.
///
/// The cluster may have any size. By default, all namespaces and the cluster settings are restored.
/// With -n NAME, only that namespace is restored. If RINGWOOD_NAMESPACE is set, the command requires
/// -n. Clients see the restored keys only when all are written. Without --overwrite, the restore
/// fails if a namespace has data or gets a write meanwhile. It lists the settings that it changes.
#[derive(Args, Debug)]
pub(crate) struct Restore {
    /// Backup target, such as s3://bucket/prefix or file:///mnt/backups.
    #[arg(value_name = "URL")]
    target: String,
    /// Backup to restore, from `backup list`. The default is the latest backup or recovery point. If that
    /// is incomplete or damaged, the command fails and names the one before it.
    #[arg(long)]
    id: Option<String>,
    /// Restore the latest recovery point or backup that holds no write from after this time: a duration
    /// ago such as 10m, or a date and time such as 2027-01-31T09:30:00Z.
    #[arg(long, value_name = "TIME", conflicts_with_all = ["id", "abandon"])]
    to: Option<String>,
    #[command(flatten)]
    only: TypedNamespace,
    /// Restore the namespace given by -n under this name.
    #[arg(long = "as", value_name = "NEW")]
    new_name: Option<String>,
    /// Replace the data that the restored namespaces have now. Clients use the current data until the
    /// restore switches to the new data in one step, and a failure before that changes nothing. Asks for
    /// confirmation on a terminal and requires --yes otherwise.
    #[arg(long)]
    overwrite: bool,
    /// Keep the tokens that are limited to a replaced namespace. Otherwise they are revoked, except in
    /// `default` and in empty eventual namespaces.
    #[arg(long, requires = "overwrite")]
    keep_tokens: bool,
    /// Delete the current data first, if the disks cannot hold both. Clients see empty namespaces until the
    /// restore succeeds.
    #[arg(long, requires = "overwrite")]
    in_place: bool,
    /// Continue an unfinished restore. Within an hour, repeating the command without
    /// --overwrite does the same. A restore whose keys are already visible needs this option, and may
    /// overwrite the keys that clients have written since.
    #[arg(long, conflicts_with = "overwrite")]
    resume: bool,
    /// Give up the unfinished restores from this target, and restore nothing. Their
    /// namespaces stay as they are, and the schedule may prune their backups.
    #[arg(long, conflicts_with_all = ["id", "new_name", "overwrite", "resume"])]
    abandon: bool,
    /// Also apply the cluster settings that are lower in the backup, such as fewer replicas, and the
    /// policies that acknowledge writes sooner. Also replace the TTL and the limits of an empty namespace.
    #[arg(long)]
    lower_settings: bool,
    /// Check the request, list its namespaces and settings, and count its expired keys, but restore nothing.
    #[arg(long, conflicts_with = "abandon")]
    dry_run: bool,
    /// Number of generations that strong namespaces skip, so that no fencing token is issued twice.
    /// The default is 33, or 16 in the cluster that took the backup. Raise it if the backup was already
    /// restored into another cluster.
    #[arg(long, value_name = "N")]
    generation_margin: Option<u16>,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    throttle: Throttle,
    #[command(flatten)]
    detach: Detach,
}

impl Restore {
    /// Starts the restore, and follows it unless `--detach` is given.
    ///
    /// # Errors
    /// If the cluster refuses the restore, or the job does not succeed.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        if self.new_name.is_some() && self.only.0.is_none() {
            let error = UsageError::new("--as needs the namespace that gets the new name");
            let help = "add -n NAME to the command";
            return Err(error.with_help(help).into());
        }
        let mut body = RestoreBody {
            url: self.target.clone(),
            id: self.id.clone(),
            to: self.to.clone(),
            namespace: self.only.0.clone(),
            new_name: self.new_name.clone(),
            overwrite: self.overwrite,
            keep_tokens: self.keep_tokens,
            in_place: self.in_place,
            resume: self.resume,
            abandon: self.abandon,
            lower_settings: self.lower_settings,
            dry_run: self.dry_run,
            generation_margin: self.generation_margin,
            rate: self.throttle.bytes_per_second(),
        };
        let client = job::with_patience(client);
        if self.overwrite && !self.yes && !self.dry_run {
            preview(&client, &mut body, format)?;
            if !self.confirm()? {
                output::info(format, "nothing was restored");
                return Ok(Outcome::Error);
            }
        }
        let call = client.admin().restore(&body);
        if self.abandon {
            abandon(&client, call, format)?;
        } else if self.dry_run {
            let planned = job::send(call)?;
            if let Some(line) = job::restored_time(&planned).filter(|_| format == Format::Table) {
                output::text(format_args!("{line}\n"))?;
            }
            let id = planned.backup.as_deref().unwrap_or_default();
            let names = planned.namespaces.join(", ");
            job::print(
                format,
                &planned,
                &format!("backup {id} can be restored into {names}; nothing was changed"),
            )?;
            for line in job::effects(&planned).filter(|_| format == Format::Table) {
                output::text(format_args!("{line}\n"))?;
            }
            if self.overwrite && !self.keep_tokens && format == Format::Table {
                output::text(format_args!("the restore {REVOKES_TOKENS}\n"))?;
            }
        } else {
            job::run(&client, call, self.detach, format)?;
        }
        Ok(Outcome::Done)
    }

    fn confirm(&self) -> Result<bool> {
        let replaced = match self.new_name.as_ref().or(self.only.0.as_ref()) {
            Some(name) => format!("namespace {name:?}"),
            None => "every namespace that is also in the backup".to_owned(),
        };
        let mut cost = format!("--overwrite deletes all current keys of {replaced}");
        if self.in_place {
            cost += " before it restores any";
        }
        if !self.keep_tokens {
            cost = format!("{cost}, and {REVOKES_TOKENS}");
        }
        confirm::ask(
            &format!("{cost}. Continue?"),
            &format!("{cost}; nothing was restored"),
        )
    }
}

/// Prints the point and the settings that the restore would apply, and replaces a time in `body` by that
/// point's id. The user then confirms exactly the point that is restored, however long the answer takes.
fn preview(client: &Client, body: &mut RestoreBody, format: Format) -> Result<()> {
    if body.to.is_none() && !confirm::is_possible() {
        return Ok(());
    }
    let dry_run = RestoreBody {
        dry_run: true,
        ..body.clone()
    };
    let planned = job::send(client.admin().restore(&dry_run))?;
    let time = job::restored_time(&planned);
    for line in time.into_iter().chain(job::effects(&planned)) {
        output::info(format, line);
    }
    if body.to.take().is_some() {
        body.id.clone_from(&planned.backup);
    }
    Ok(())
}

/// The global option `--namespace`, if it is on the command line.
#[derive(Debug)]
struct TypedNamespace(Option<String>);

impl FromArgMatches for TypedNamespace {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_typed = matches.value_source("namespace") == Some(ValueSource::CommandLine);
        let name = matches.get_one::<String>("namespace");
        Ok(Self(name.filter(|_| is_typed).cloned()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

// The option is already defined on the root command.
impl Args for TypedNamespace {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// Abandons the unfinished restores, and names each of them. The reply has only the latest one.
fn abandon(client: &Client, call: Call<JobReply>, format: Format) -> Result<()> {
    let before = job::status(client)?;
    let latest = job::send(call)?;
    let mut names = vec![describe::name(&latest)];
    if let Ok(after) = job::status(client) {
        for earlier in before.jobs.iter().filter(|one| one.unfinished) {
            let remains = |one: &JobReply| one.number == earlier.number && one.unfinished;
            if earlier.number != latest.number && !after.jobs.iter().any(remains) {
                names.push(describe::name(earlier));
            }
        }
    }
    let verb = if names.len() == 1 { "was" } else { "were" };
    job::print(
        format,
        &latest,
        &format!("{} {verb} abandoned", names.join(" and ")),
    )
}
