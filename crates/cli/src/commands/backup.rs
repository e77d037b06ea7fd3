//! The `backup` and `restore` commands.
//!
//! The cluster runs each backup, verification, prune and restore as a job. A command only starts
//! the job and follows it, so the job survives the command.
//!
//! `job` starts and follows jobs, and `progress` displays them meanwhile. `describe` and `rows`
//! format responses as text. `prune`, `restore`, `schedule` and `rescue` each implement one command.

mod job;
pub(super) mod progress;
mod prune;
mod rescue;
mod restore;
pub(super) mod rows;
mod schedule;

use anyhow::Result;
use clap::{Args, Subcommand};
pub(super) use ringwood_admin::describe::backup as describe;
use ringwood_api::json::{BackupBody, VerifyBackupBody};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::{self, Format};

use crate::config::target::Target;

pub(crate) use restore::Restore;

use job::{AllowPlain, Detach, Throttle};

/// Back up a whole cluster to an object store or a shared directory.
///
/// URL is the backup target: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or
/// file:///PATH. The nodes access it with the credentials in their own environment. The option
/// --url selects the server, as in every command. To restore a backup, see `ringwood restore`.
#[derive(Subcommand, Debug)]
pub(crate) enum Backup {
    Create(Create),
    /// List the backups in a target, and the windows that its recovery points cover.
    #[command(visible_alias = "ls")]
    List {
        /// Backup target, such as s3://bucket/prefix or file:///mnt/backups.
        #[arg(value_name = "URL")]
        target: String,
    },
    Verify(Verify),
    Prune(prune::Prune),
    /// Show the running job, the recent jobs and the schedule.
    Status {
        /// Wait until the latest job has ended, and fail unless it has succeeded.
        #[arg(short, long)]
        wait: bool,
    },
    /// Cancel the running backup, verification, prune or restore.
    Cancel,
    Schedule(schedule::Schedule),
    Rescue(rescue::Rescue),
}

/// Back up all namespaces and the cluster settings.
///
/// The backup holds every write that a quorum acknowledged before it began. If the target has an
/// earlier backup of this cluster, only the changes are read and uploaded. The cluster keeps serving.
#[derive(Args, Debug)]
pub(crate) struct Create {
    /// Backup target, such as s3://bucket/prefix or file:///mnt/backups.
    #[arg(value_name = "URL")]
    target: String,
    /// Upload all data, and share no object with earlier backups.
    #[arg(long)]
    full: bool,
    #[command(flatten)]
    plain: AllowPlain,
    #[command(flatten)]
    throttle: Throttle,
    #[command(flatten)]
    detach: Detach,
}

/// Download a backup and check all its objects.
#[derive(Args, Debug)]
pub(crate) struct Verify {
    /// Backup target, such as s3://bucket/prefix or file:///mnt/backups.
    #[arg(value_name = "URL")]
    target: String,
    /// Backup to check, with its recovery points. The default is the latest backup, and all points.
    id: Option<String>,
    #[command(flatten)]
    throttle: Throttle,
    #[command(flatten)]
    detach: Detach,
}

impl Backup {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// If a request fails, or a job that the command follows does not succeed.
    pub(crate) fn run(self, target: &Target, format: Format) -> Result<Outcome> {
        let client = || anyhow::Ok(job::with_patience(&target.client()?));
        match self {
            Self::Create(create) => create.run(&client()?, format)?,
            Self::List { target: url } => list(&client()?, &url, format)?,
            Self::Verify(verify) => verify.run(&client()?, format)?,
            Self::Prune(prune) => return prune.run(&client()?, format),
            Self::Status { wait } => status(&client()?, wait, format)?,
            Self::Cancel => cancel(&client()?, format)?,
            Self::Schedule(schedule) => schedule.run(&client()?, format)?,
            Self::Rescue(rescue) => rescue.run(format)?,
        }
        Ok(Outcome::Done)
    }
}

impl Create {
    fn run(self, client: &Client, format: Format) -> Result<()> {
        let body = BackupBody {
            url: self.target,
            full: self.full,
            allow_plain: self.plain.allow_plain,
            rate: self.throttle.bytes_per_second(),
        };
        job::warn_of_omitted_leases(client, format);
        job::run(client, client.admin().back_up(&body), self.detach, format)
    }
}

impl Verify {
    fn run(self, client: &Client, format: Format) -> Result<()> {
        let body = VerifyBackupBody {
            url: self.target,
            id: self.id,
            rate: self.throttle.bytes_per_second(),
        };
        let start = client.admin().verify_backup(&body);
        job::run(client, start, self.detach, format)
    }
}

fn list(client: &Client, url: &str, format: Format) -> Result<()> {
    let list = job::send(client.admin().backups(url))?;
    if list.backups.is_empty() && list.windows.is_empty() && format == Format::Table {
        output::info(format, "the target holds no backups");
        return Ok(());
    }
    output::show(format, &list, |list| rows::backups(&list.backups))?;
    if !list.windows.is_empty() && format == Format::Table {
        output::text(format_args!("\n"))?;
        output::show(format, &list, |list| rows::windows(&list.windows))?;
    }
    for backup in &list.backups {
        if let Some(problem) = &backup.problem {
            let warning = format!("backup {}: {problem}", backup.id);
            output::warn(format, &output::single_line(&warning));
        }
    }
    Ok(())
}

fn status(client: &Client, wait: bool, format: Format) -> Result<()> {
    let show = |status: &job::Status| output::show(format, status, |status| rows::status(status));
    let status = job::status(client)?;
    match status.jobs.first().filter(|_| wait) {
        None => Ok(show(&status)?),
        Some(latest) => {
            let ended = job::follow(client, latest, format)?;
            show(&ended.status)?;
            ended.require_success()
        }
    }
}

fn cancel(client: &Client, format: Format) -> Result<()> {
    let job = job::send(client.admin().cancel_job())?;
    let text = format!("{}. {}", describe::job(&job), describe::consequence(&job));
    job::print(format, &job, &text)
}
