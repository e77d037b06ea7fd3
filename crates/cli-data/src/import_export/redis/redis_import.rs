//! The `import redis` command, which acts as a replica of a running Redis or Valkey.
//!
//! It loads the source's snapshot, applies the commands that follow, and compares both sides while the
//! source is still in use. A broken replication stream starts all of that again from the stored position.
//!
//! | Module | Contents |
//! |---|---|
//! | `status` | The state of the source |
//! | `guard` | Keeps the source from relying on the import as a replica |
//! | `link` | Receives the replication stream |
//! | `lag` | The time by which the copy is behind |
//! | `standbys` | The terms in which the import writes, while other clients cannot |
//! | `takeover` | Makes a database a standby, and empties it |
//! | `target` | The databases in Ringwood, and the position that each has reached |
//! | `replica` | Loads the snapshot and applies the commands |
//! | `bulk` | Collects the small keys of the snapshot into transactions |
//! | `compare` | Compares keys at one offset of the stream, and copies those that differ |
//! | `settings` | Finds the settings of the source that Ringwood lacks |
//!
//! # Invariants
//!
//! - `follow-1`: a database stores its position in the transaction that applies the commands, so no
//!   command is applied twice.
//! - `follow-2`: a database that has keys but no position is changed only with `--replace`.
//! - `follow-3`: the import never acknowledges an offset that the source has.
//! - `follow-4`: only a source that has every write of the copy may change it, except with `--start-over`.
//! - `follow-5`: the import changes a database only while that is its standby, and a run takes each database
//!   at most once. It therefore never erases or overwrites a write that a client has made meanwhile.

mod bulk;
mod compare;
mod guard;
mod lag;
mod link;
mod replica;
mod settings;
mod standbys;
mod status;
mod takeover;
mod target;

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{env, io, mem, thread};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use ringwood_cli_core::client::{Client, ClientError, ErrorExt};
use ringwood_cli_core::interrupt::Interrupts;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::ui::{confirm, human};
use serde::Serialize;

use self::compare::Comparison;
use self::replica::Replica;
use self::standbys::Standbys;
pub use self::standbys::end_redis_import;
use super::rdb_import::{DatabaseArgs, Importer};
use super::redis_connection::Endpoint;
use crate::import_export::remote::{Broken, TlsFiles, UNVERIFIED};

/// The time between two lines of progress, and between two attempts to connect.
const INTERVAL: Duration = Duration::from_secs(1);

/// Copy a running Redis or Valkey, as its replica, and compare both sides.
///
/// Databases map to namespaces as in `import rdb`. The node needs a Redis listener. Until the import
/// ends, each database is a standby, which refuses the writes of other clients. After an interruption,
/// the same command resumes, also with the URL of a replica of the source.
#[derive(Args)]
pub struct ImportRedis {
    /// The source, such as `redis://USER:PASSWORD@HOST:6379`, or `rediss://HOST` for TLS. The password may
    /// be in `REDISCLI_AUTH` instead.
    #[arg(value_name = "SOURCE_URL")]
    source: String,
    /// Keep applying the source's writes. To switch, stop the writers and press Ctrl-C.
    #[arg(long)]
    follow: bool,
    /// Delete the keys that the databases in Ringwood already have.
    #[arg(long)]
    replace: bool,
    /// Delete the copy of an unfinished import, even if the source no longer has that data.
    #[arg(long)]
    start_over: bool,
    /// Do not ask or warn if the snapshot leaves an RDB file on a source without persistence.
    #[arg(long)]
    allow_source_file: bool,
    /// File with the CAs that verify the source, instead of the system's, or with the source's own
    /// certificate.
    #[arg(long, value_name = "FILE")]
    source_ca_cert: Option<PathBuf>,
    /// Accept any certificate of the source.
    #[arg(long, conflicts_with = "source_ca_cert")]
    source_insecure: bool,
    /// File with a client certificate. With TLS, Redis and Valkey demand one by default.
    #[arg(long, value_name = "FILE", requires = "source_key")]
    source_cert: Option<PathBuf>,
    /// File with the key of --source-cert.
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
    /// Address of Ringwood's Redis listener, if it is not on the host of --url.
    #[arg(long, value_name = "HOST:PORT")]
    listener: Option<String>,
    #[command(flatten)]
    options: DatabaseArgs,
}

// The URL may contain a password.
impl std::fmt::Debug for ImportRedis {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("ImportRedis").finish_non_exhaustive()
    }
}

/// The figures of one run. The serialized form is a line of the command's JSON output.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize)]
struct Progress {
    /// Whether a comparison of all keys has ended since the latest connection.
    equal: bool,
    /// The size of the commands that have arrived and are not applied yet.
    lag_bytes: u64,
    commands: u64,
    compared: u64,
    /// The number of keys that differed, and were copied again or deleted.
    recopied: u64,
    snapshots: u64,
}

/// The state that outlasts a connection.
struct Job<'a> {
    args: &'a ImportRedis,
    client: &'a Client,
    source: Endpoint,
    importer: Importer<'a>,
    standbys: Standbys<'a>,
    progress: Progress,
    format: Format,
    /// Ends the attempts to connect.
    patience: Retry,
    has_connected: bool,
    /// `--start-over` applies only to the copy that existed before this run.
    may_start_over: bool,
    /// Whether the operator knows that a snapshot leaves a file on the source.
    knows_of_source_file: bool,
    /// Unset until the first snapshot is loaded. Before that, a signal simply ends the process.
    interrupts: Option<Interrupts>,
}

impl ImportRedis {
    /// Runs the import until both sides are equal or, with `--follow`, until a signal arrives.
    ///
    /// # Errors
    /// If either side refuses the import or stays unavailable, or the stream is damaged.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let source = self.endpoint()?;
        if self.source_insecure {
            output::warn(format, UNVERIFIED);
        }
        let importer = Importer::new(client, &self.options, format)?;
        let mut job = Job {
            args: &self,
            client,
            standbys: Standbys::new(client, Retry::new(&self.options.retry), source.url()),
            source,
            importer,
            progress: Progress::default(),
            format,
            patience: Retry::new(&self.options.retry),
            has_connected: false,
            may_start_over: self.start_over,
            knows_of_source_file: self.allow_source_file,
            interrupts: None,
        };
        let retries = job.run().map_err(|error| job.explain(error))?;
        let mut summary = job.importer.summary;
        summary.verified = job.progress.compared;
        summary.merge_skipped();
        summary.finish(format, retries)
    }

    fn endpoint(&self) -> Result<Endpoint> {
        let files = TlsFiles::read(
            [&self.source_ca_cert, &self.source_cert, &self.source_key],
            self.source_insecure,
        )?;
        let mut source = Endpoint::parse(&self.source, &files)?;
        if !source.has_tls() && !files.is_empty() {
            bail!(UsageError::new(
                "a certificate needs a URL that starts with rediss://"
            ));
        }
        source.password = source
            .password
            .or_else(|| env::var("REDISCLI_AUTH").ok().map(Into::into));
        Ok(source)
    }
}

impl Job<'_> {
    /// Returns the number of times that it had to connect again.
    fn run(&mut self) -> Result<u64> {
        let (began, mut retries) = (Instant::now(), 0);
        while let Err(error) = Replica::start(self).and_then(follow) {
            if mem::take(&mut self.progress.equal) {
                self.report()?;
            }
            self.pause_after(error, began)?;
            self.check_interrupts()?;
            retries += 1;
        }
        let remedy = "the copy is complete, but not all databases accept writes yet";
        self.standbys.release().context(remedy)?;
        Ok(retries)
    }

    /// Returns the cause of the `error` that has ended the run, and warns about the remaining standbys.
    fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        let (error, remaining) = self.standbys.explain(error);
        if !remaining.is_empty() {
            let warning = format!(
                "these namespaces refuse writes until the import ends, or until `ringwood namespace \
                 promote NAME`: {}",
                remaining.join(", ")
            );
            output::warn(self.format, &warning);
        }
        error
    }

    /// Waits for the next attempt. Returns `error` if it is permanent, or has lasted too long.
    fn pause_after(&self, error: anyhow::Error, began: Instant) -> Result<()> {
        let is_temporary = error.is::<Broken>()
            || error
                .downcast_ref()
                .is_some_and(ClientError::is_worth_waiting);
        if !is_temporary || !self.has_connected || self.patience.is_over(began) {
            return Err(error);
        }
        output::warn(self.format, &format!("{error:#}; connecting again"));
        thread::sleep(INTERVAL);
        Ok(())
    }

    /// Asks at a terminal whether the snapshot may leave a file on the source, and otherwise warns.
    fn announce_source_file(&mut self) -> Result<()> {
        const EFFECT: &str = "the source has no persistence, but keeps the snapshot as an RDB file, and \
            would load that old data after a restart";
        const REMEDY: &str = "`CONFIG SET repl-diskless-sync yes` there avoids the file";
        // Nobody may be watching an import that has connected again.
        if confirm::is_possible() && !self.has_connected {
            let question = format!("Note that {EFFECT}. {REMEDY}. Continue?");
            ensure!(confirm::ask(&question, EFFECT)?, "nothing was imported");
        } else {
            let warning = format!("{EFFECT}; delete that file after the import. {REMEDY}");
            output::warn(self.format, &warning);
        }
        self.knows_of_source_file = true;
        Ok(())
    }

    fn is_interrupted(&self) -> bool {
        self.interrupts
            .as_ref()
            .is_some_and(|signals| signals.wait(Duration::ZERO))
    }

    fn check_interrupts(&self) -> Result<()> {
        match self.is_interrupted() {
            true => bail!("stopped before both sides were equal; the same command resumes"),
            false => Ok(()),
        }
    }

    fn report(&self) -> Result<()> {
        let Progress {
            equal,
            lag_bytes,
            commands,
            compared,
            recopied,
            ..
        } = self.progress;
        if self.format == Format::Json {
            return Ok(output::json(&mut io::stdout(), &self.progress)?);
        }
        let summary = &self.importer.summary;
        let state = match (equal, summary.skipped) {
            (false, _) => "comparing",
            (true, _) if summary.has_unaccepted_loss() => "not equal, because functions differ",
            (true, 0) => "equal",
            (true, _) => "equal except for skipped keys",
        };
        let ([commands, compared, recopied], lag) = (
            [commands, compared, recopied].map(human::count),
            human::bytes(lag_bytes),
        );
        let line = format!(
            "{state}: lag {lag}, {commands} commands, {compared} keys compared, {recopied} copied again"
        );
        output::info(self.format, line);
        Ok(())
    }
}

/// Applies commands and compares keys until the import ends.
fn follow(mut replica: Replica<'_, '_>) -> Result<()> {
    let followed = apply_and_compare(&mut replica);
    if followed.as_ref().is_err_and(anyhow::Error::is::<Broken>) {
        replica.drain();
    }
    followed?;
    replica.job.report()
}

fn apply_and_compare(replica: &mut Replica<'_, '_>) -> Result<()> {
    replica.job.importer.summary.hide_progress();
    if replica.job.interrupts.is_none() {
        replica.job.interrupts = Some(Interrupts::listen()?);
        if replica.job.args.follow {
            replica.report_settings()?;
        }
    }
    let (mut comparison, mut shown, mut shown_at) = (Comparison::default(), None, Instant::now());
    loop {
        replica.apply_batch(u64::MAX)?;
        replica.report_lag()?;
        let is_idle = replica.is_close() && !comparison.step(replica)?;
        let job = &*replica.job;
        job.patience.note_progress();
        if shown != Some(job.progress) && shown_at.elapsed() >= INTERVAL {
            job.report()?;
            (shown, shown_at) = (Some(job.progress), Instant::now());
        }
        if !job.progress.equal {
            job.check_interrupts()?;
        } else if !job.args.follow || job.is_interrupted() {
            return finish(replica, comparison);
        }
        if is_idle {
            replica.wait();
        }
    }
}

/// Applies the last commands, and compares the last suspects.
fn finish(replica: &mut Replica<'_, '_>, mut comparison: Comparison) -> Result<()> {
    let status = replica.catch_up()?;
    if replica.job.args.follow {
        replica.has_seen_write = false;
        replica.await_primary(status.offset()?)?;
        thread::sleep(INTERVAL);
        replica.catch_up()?;
        // The writes of a writable replica's own clients are not in its stream.
        replica.suspects.are_all |= status.is("slave_read_only", "0");
        while !replica.has_seen_write && comparison.step(replica)? {}
        if replica.has_seen_write {
            bail!("stopped while the source still gets writes; the same command resumes");
        }
    } else {
        replica.await_primary(replica.first_offset)?;
        if !comparison.settle(replica)? {
            replica.job.progress.equal = false;
            output::warn(
                replica.job.format,
                "recently written keys may differ; use --follow for a source that is in use",
            );
        }
    }
    replica.report_settings()
}
