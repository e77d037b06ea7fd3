//! Starts a job of the cluster, and follows it until it ends.
//!
//! Any node reports the job, so the command polls whichever server responds. The job does not
//! depend on the command: an interruption or a lost server ends only the polling.

use std::io;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use clap::Args;
use ringwood_api::error::Code;
use ringwood_api::json::{BackupStatus, JobReply};
use ringwood_cli_core::client::{Call, Client, ClientError, ErrorExt, Reply};
use ringwood_cli_core::interrupt::Interrupts;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::units::ByteRate;
use ringwood_client::blocking::Wait as _;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::describe;
use super::progress::Progress;

/// The time limit of a request that waits for the target and for the checks of all nodes.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit of one poll. It also bounds the delay of Ctrl-C.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long polling continues while no server reports the job. It covers a restart.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// The first peer protocol whose backups have leases.
const LEASES_PROTOCOL: u16 = 18;

const HOW_TO_FOLLOW: &str =
    "Follow it with `ringwood backup status --wait`, or stop it with `ringwood backup cancel`";

/// The jobs and the schedule, as a server reports them.
pub(super) type Status = Reply<BackupStatus>;

/// The `--detach` flag.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct Detach {
    /// Return as soon as the job has started. `backup status --wait` follows it later.
    #[arg(short, long)]
    pub(super) detach: bool,
}

/// The `--allow-plain` flag.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct AllowPlain {
    /// Without a backup key, write plain backups even if the data directories are encrypted.
    #[arg(long)]
    pub(super) allow_plain: bool,
}

/// The `--rate` option.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct Throttle {
    /// Bytes of keys and values that each node may process per second. The minimum is 64KiB. The
    /// default, 0, sets no limit.
    #[arg(long, value_name = "SIZE")]
    rate: Option<ByteRate>,
}

impl Throttle {
    /// Returns the `rate` of a request.
    pub(super) fn bytes_per_second(self) -> Option<u64> {
        self.rate.map(ByteRate::or_unlimited)
    }
}

/// The first status in which a followed job had ended.
pub(super) struct Ended {
    pub(super) status: Status,
    /// The position of the job in `status`.
    index: usize,
}

impl Ended {
    pub(super) fn job(&self) -> &JobReply {
        &self.status.jobs[self.index]
    }

    /// Fails with the cause and its consequence, unless the job has succeeded.
    pub(super) fn require_success(&self) -> Result<()> {
        let job = self.job();
        if describe::has_succeeded(job) {
            return Ok(());
        }
        let message = format!("{}. {}", describe::job(job), describe::consequence(job));
        bail!(output::single_line(&message))
    }
}

/// Returns a client that waits long enough for the start of a job.
pub(super) fn with_patience(client: &Client) -> Client {
    client.with_timeout(START_TIMEOUT)
}

/// Starts a job, follows it unless `detach` is set, and prints the result.
pub(super) fn run(
    client: &Client,
    start: Call<JobReply>,
    Detach { detach }: Detach,
    format: Format,
) -> Result<()> {
    let not_started = |error: ClientError| match error.had_no_effect() {
        true => explain(error),
        false => explain(error).context("the job may have started (see `ringwood backup status`)"),
    };
    let started = start.with_json().wait().map_err(not_started)?;
    if let Some(line) = restored_time(&started) {
        output::info(format, line);
    }
    for line in effects(&started) {
        output::info(format, line);
    }
    if detach {
        let text = format!("{} has started. {HOW_TO_FOLLOW}.", describe::name(&started));
        return print(format, &started, &text);
    }
    let ended = follow(client, &started, format)?;
    // In a table, the error alone describes a failed job.
    if format == Format::Json || describe::has_succeeded(ended.job()) {
        let json = &ended.status.json["jobs"][ended.index];
        print(format, json, &describe::job(ended.job()))?;
    }
    ended.require_success()
}

/// Returns a line with the time of the backup or the point that a restore writes. That state has no later
/// write, and every write that a quorum acknowledged before its cut. The line gives the cut as a duration,
/// because `--to` with the cut would select an earlier state.
pub(super) fn restored_time(job: &JobReply) -> Option<String> {
    let (cut, end) = (job.restores_from?, job.restores_to?);
    let seconds = end.saturating_sub(cut).div_ceil(1000).max(1);
    let length = human::duration(Duration::from_secs(seconds));
    Some(format!(
        "the restore returns to the state of {}, and may lack the writes of its last {length}",
        human::exact_time(end)
    ))
}

/// Returns a line for each setting that differs between the backup of a restore and the cluster, and one
/// for the expired keys that a dry run has counted.
pub(super) fn effects(job: &JobReply) -> impl Iterator<Item = String> {
    let changed = job.settings_changed.iter().map(|one| ("changes", one));
    let kept = job.settings_kept.iter().map(|one| ("keeps", one));
    let expired = describe::expired_keys(job)
        .map(|keys| format!("the restore leaves out {keys} whose expiry time has passed"));
    let uncounted =
        "the dry run has read only a part of the backup; the rest may have expired keys";
    let is_partial = job.estimated && job.state == "planned";
    let expired = expired.or_else(|| is_partial.then(|| uncounted.to_owned()));
    changed
        .chain(kept)
        .map(|(verb, one)| format!("the restore {verb} {}", output::single_line(one)))
        .chain(expired)
}

/// Warns if the cluster has strong namespaces, but cannot back up their leases before its upgrade is finished.
pub(super) fn warn_of_omitted_leases(client: &Client, format: Format) {
    let client = client.with_timeout(POLL_TIMEOUT);
    if let Ok(cluster) = client.admin().cluster().wait()
        && cluster.shards.count > 0
        && (1..LEASES_PROTOCOL).contains(&cluster.peer_protocol)
    {
        let warning = "backups omit leases and their keys until the upgrade to 0.20.0 is finished; \
                       upgrade every node, and run `ringwood cluster upgrade finish`";
        output::warn(format, warning);
    }
}

fn warn_of_late_writes(job: &JobReply, format: Format) {
    for name in &job.late_writes {
        let warning = format!(
            "any keys that clients wrote just as the restore replaced an empty namespace are now in \
             namespace {name:?}; copy the ones that you need, and drop it"
        );
        output::warn(format, &warning);
    }
}

/// Fetches the jobs and the schedule.
pub(super) fn status(client: &Client) -> Result<Status> {
    send(client.admin().backup_status())
}

/// Sends a request about backups, and explains its error.
pub(super) fn send<T: DeserializeOwned + 'static>(call: Call<T>) -> Result<Reply<T>> {
    call.with_json().wait().map_err(explain)
}

/// Displays the progress of a job until it has ended.
///
/// # Errors
/// If the user interrupts the command, or no server reports the job for [`SILENCE_MAX`].
pub(super) fn follow(client: &Client, job: &JobReply, format: Format) -> Result<Ended> {
    let (client, name) = (client.with_timeout(POLL_TIMEOUT), describe::name(job));
    // The start time tells the job from one with the same number in another cluster.
    let is_job = |one: &JobReply| (one.number, one.started_at) == (job.number, job.started_at);
    let interrupts = Interrupts::listen()?;
    let mut progress = Progress::new(format);
    let mut last_seen = Instant::now();
    loop {
        let missing = match client.admin().backup_status().with_json().wait() {
            Ok(status) => match status.jobs.iter().position(is_job) {
                Some(index) if !describe::is_running(&status.jobs[index]) => {
                    drop(progress);
                    warn_of_late_writes(&status.jobs[index], format);
                    return Ok(Ended { status, index });
                }
                Some(index) => {
                    progress.show(&status.jobs[index]);
                    last_seen = Instant::now();
                    None
                }
                // A node lists a new job only after it has applied the change.
                None => Some(anyhow!("{} does not list the job", client.base())),
            },
            Err(error) if error.is_worth_waiting() => {
                progress.warn(&format!("{error}; still waiting for {name}"));
                Some(error.into())
            }
            Err(error) => return Err(lost_track(error.into(), &name)),
        };
        if let Some(error) = missing.filter(|_| last_seen.elapsed() > SILENCE_MAX) {
            return Err(lost_track(error, &name));
        }
        if interrupts.wait(POLL_INTERVAL) {
            bail!("interrupted; {name} continues in the cluster. {HOW_TO_FOLLOW}");
        }
    }
}

fn lost_track(error: anyhow::Error, name: &str) -> anyhow::Error {
    error.context(format!(
        "cannot follow {name}, which may still be running (see `ringwood backup status`)"
    ))
}

/// Adds the meaning that the failure of a request has for a backup command.
fn explain(error: ClientError) -> anyhow::Error {
    // Release 0.19.0 has no dry run for a prune.
    if error.is(Code::JsonInvalid) && error.detail().contains("unknown field `dry_run`") {
        return anyhow!(
            "this server's version has no dry run for this command; upgrade it first, or pass --yes \
             to run the command itself"
        );
    }
    error.into()
}

/// Prints a result as JSON, or as one line of text.
pub(super) fn print(format: Format, json: &impl Serialize, text: &str) -> Result<()> {
    match format {
        Format::Json => output::json(&mut io::stdout(), json)?,
        Format::Table => output::text(format_args!("{}\n", output::single_line(text)))?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_names_the_end_and_the_length_of_fast_and_slow_backups() {
        let line = |cut| {
            restored_time(&JobReply {
                restores_from: Some(cut),
                restores_to: Some(7_200_500),
                ..JobReply::default()
            })
        };
        assert_eq!(
            line(7_200_000).unwrap(),
            "the restore returns to the state of 1970-01-01T02:00:00.500Z, and may lack the writes \
             of its last 1 s"
        );
        assert_eq!(
            line(500).unwrap(),
            "the restore returns to the state of 1970-01-01T02:00:00.500Z, and may lack the writes \
             of its last 2 h 0 min"
        );
    }
}
