//! The `backup schedule` command, which sets, shows and removes the schedule of regular backups.

use anyhow::Result;
use clap::Args;
use ringwood_api::json::ScheduleBody;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::units::Seconds;

use super::job::{self, Detach, Status, Throttle};
use super::{describe, rows};

/// Set, show or remove the schedule of regular backups.
///
/// The cluster stores one schedule, and a new one replaces it. The first backup starts at once, and
/// the command follows it. Without arguments, the command prints the current schedule.
#[derive(Args, Debug)]
#[command(
    mut_arg("rate", |rate| rate.requires("target")),
    mut_arg("detach", |detach| detach.requires("target"))
)]
pub(crate) struct Schedule {
    /// Backup target, such as s3://bucket/prefix or file:///mnt/backups.
    #[arg(value_name = "URL", requires = "every")]
    target: Option<String>,
    /// Time between two backups, such as 6h or 1d.
    #[arg(long, value_name = "TIME", requires = "target")]
    every: Option<Seconds>,
    /// Verify each backup, and then prune the target to this many backups. The default keeps all.
    #[arg(long, value_name = "COUNT", requires = "target")]
    keep: Option<u32>,
    #[command(flatten)]
    throttle: Throttle,
    #[command(flatten)]
    detach: Detach,
    /// Remove the schedule. Existing backups stay, and a running one continues.
    #[arg(long, conflicts_with_all = ["target", "every", "keep", "rate", "detach"])]
    off: bool,
}

impl Schedule {
    /// Applies the change, if there is one, and prints the schedule.
    pub(super) fn run(self, client: &Client, format: Format) -> Result<()> {
        let show = |status: &Status| output::show(format, status, |status| rows::schedule(status));
        let (Some(url), Some(Seconds(every))) = (self.target, self.every) else {
            let status = match self.off {
                true => job::send(client.admin().unschedule())?,
                false => job::status(client)?,
            };
            return Ok(show(&status)?);
        };
        let body = ScheduleBody {
            url,
            every,
            keep: self.keep,
            rate: self.throttle.bytes_per_second(),
        };
        let status = job::send(client.admin().schedule(&body))?;
        // If another job is running, the first backup waits for it, and there is nothing to follow.
        let first = status.jobs.first();
        let first = first.filter(|job| job.scheduled && describe::is_running(job));
        if let Some(first) = first {
            job::warn_if_plain(client, first, format);
        }
        match first.filter(|_| !self.detach.detach) {
            None => Ok(show(&status)?),
            Some(first) => {
                output::note(
                    format,
                    "the schedule is set, and its first backup is running",
                );
                let ended = job::follow(client, first, format)?;
                show(&ended.status)?;
                ended.require_success()
            }
        }
    }
}
