//! The `backup schedule` command, which sets, shows and removes the schedule of regular backups.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use ringwood_api::json::{BackupStatus, ScheduleBody, ScheduleReply};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::UsageError;
use ringwood_cli_core::ui::confirm;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::units::{Seconds, Span, with_unit};

use super::job::{self, AllowPlain, Detach, Status, Throttle};
use super::{describe, rows};

const FIRST_POINT_TIMEOUT: Duration = Duration::from_secs(30);

/// Set, show or remove the schedule of recovery points or regular backups.
///
/// With --keep-for, each period adds a recovery point for `ringwood restore --to`. The cluster stores
/// one schedule, and a new one replaces it. The command asks for confirmation if the new schedule ends the
/// points or keeps less in the same target, and before it accepts that the target has lost its earlier
/// backups. The first backup starts at once, and the command follows it.
/// Without arguments, the command prints the current schedule.
#[derive(Args, Debug)]
#[command(
    mut_arg("rate", |rate| rate.requires("target")),
    mut_arg("allow_plain", |plain| plain.requires("target")),
    mut_arg("detach", |detach| detach.requires("target"))
)]
pub(crate) struct Schedule {
    /// Backup target, such as s3://bucket/prefix or file:///mnt/backups.
    #[arg(value_name = "URL", requires = "every")]
    target: Option<String>,
    /// Time between two recovery points or backups, such as 10s or 6h. The minimum is 100ms for
    /// points, and 1s for backups.
    #[arg(long, value_name = "TIME", requires = "target", value_parser = with_unit::<Span>)]
    every: Option<Span>,
    /// Take recovery points, and keep them for this long, such as 7d.
    #[arg(long, value_name = "AGE", requires = "target", conflicts_with = "keep", value_parser = with_unit::<Seconds>)]
    keep_for: Option<Seconds>,
    /// Verify each backup, and then prune the target to this many backups. The default keeps all.
    #[arg(long, value_name = "COUNT", requires = "target")]
    keep: Option<u32>,
    #[command(flatten)]
    plain: AllowPlain,
    #[command(flatten)]
    throttle: Throttle,
    #[command(flatten)]
    detach: Detach,
    /// Skip the confirmation prompt when the new schedule ends the recovery points, keeps less or accepts a loss.
    #[arg(short, long)]
    yes: bool,
    /// Remove the schedule. Existing backups stay, and a running one continues.
    #[arg(long, conflicts_with_all = ["target", "every", "keep_for", "keep", "allow_plain", "rate", "detach"])]
    off: bool,
}

impl Schedule {
    /// Applies the change, if there is one, and prints the schedule.
    pub(super) fn run(self, client: &Client, format: Format) -> Result<()> {
        let show = |status: &Status| output::show(format, status, |status| rows::schedule(status));
        let (Some(url), Some(Span(every))) = (self.target, self.every) else {
            let status = match self.off {
                true => job::send(client.admin().unschedule())?,
                false => job::status(client)?,
            };
            return Ok(show(&status)?);
        };
        let is_in_seconds = every.is_multiple_of(1000);
        if !is_in_seconds && self.keep_for.is_none() {
            let error = UsageError::new("--every is not a whole number of seconds");
            let help = "only recovery points, with --keep-for, can have such a period";
            return Err(error.with_help(help).into());
        }
        let body = ScheduleBody {
            url,
            every: if is_in_seconds { every / 1000 } else { 0 },
            every_ms: (!is_in_seconds).then_some(every),
            keep: self.keep,
            allow_plain: self.plain.allow_plain,
            keep_for: self.keep_for.map(|Seconds(seconds)| seconds),
            rate: self.throttle.bytes_per_second(),
        };
        let before = job::status(client)?;
        if let Some(current) = before.schedule.as_ref().filter(|_| !self.yes) {
            confirm_replacement(current, &body, before.lost_history.is_some())?;
        }
        let status = job::send(client.admin().schedule(&body))?;
        report_replaced(&before, format);
        job::warn_of_omitted_leases(client, format);
        // If another job is running, the first backup waits for it, and there is nothing to follow.
        let first = status.jobs.first();
        let first = first.filter(|job| job.scheduled && describe::is_running(job));
        match first.filter(|_| !self.detach.detach) {
            None => Ok(show(&status)?),
            Some(first) => {
                output::note(
                    format,
                    "the schedule is set, and its first backup is running",
                );
                let ended = job::follow(client, first, format)?;
                if describe::has_succeeded(ended.job()) && body.keep_for.is_some() {
                    return Ok(show(&await_first_point(client, first.started_at)?)?);
                }
                show(&ended.status)?;
                ended.require_success()
            }
        }
    }
}

/// Asks the operator whether `new` may replace the `current` schedule, if it ends the recovery points,
/// deletes anything that the current one keeps, or continues in a target whose history `is_lost`.
fn confirm_replacement(current: &ScheduleReply, new: &ScheduleBody, is_lost: bool) -> Result<()> {
    let is_same_target = current.url.trim_end_matches('/') == new.url.trim_end_matches('/');
    let loss = match (current.keep_for, new.keep_for, new.keep) {
        _ if is_same_target && is_lost => "accept that the target has lost its backups".to_owned(),
        (Some(_), None, _) => "end its recovery points".to_owned(),
        (Some(before), Some(age), _) if is_same_target && age < before => format!(
            "delete its recovery points that are older than {}",
            Span(age.saturating_mul(1000))
        ),
        (None, None, Some(keep))
            if is_same_target && current.keep.is_none_or(|before| keep < before) =>
        {
            format!("delete its backups, except the latest {keep}")
        }
        _ => return Ok(()),
    };
    let effect = format!(
        "a cluster has one schedule, so this would {loss} (the current schedule: {})",
        output::single_line(&rows::describe_schedule(current))
    );
    let refused = format!("{effect}; nothing was changed");
    let is_confirmed = confirm::ask(&format!("{effect}. Continue?"), &refused)?;
    ensure!(is_confirmed, "nothing was changed");
    Ok(())
}

/// Names the schedule that has been replaced, and the loss that has been accepted with it.
fn report_replaced(before: &BackupStatus, format: Format) {
    if let Some(schedule) = &before.schedule {
        let text = format!(
            "replaced the schedule: {}",
            rows::describe_schedule(schedule)
        );
        output::info(format, output::single_line(&text));
    }
    if let Some(lost) = &before.lost_history {
        let text = format!("accepted that {} has lost backup {}", lost.url, lost.backup);
        output::warn(format, &output::single_line(&text));
    }
}

/// Waits briefly for a point after the base, so that the present time can be restored when the command ends.
fn await_first_point(client: &Client, base_cut: u64) -> Result<Status> {
    let began = Instant::now();
    loop {
        let status = job::status(client)?;
        let points = status.points.as_ref();
        let is_waiting = points.is_some_and(|points| points.newest_at <= Some(base_cut));
        if !is_waiting || began.elapsed() > FIRST_POINT_TIMEOUT {
            return Ok(status);
        }
        sleep(job::POLL_INTERVAL);
    }
}
