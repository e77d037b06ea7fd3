//! [`Monitor`], which prints the status of a mirror and ends one that makes no progress.
//!
//! A request to a frozen server blocks until its own timeout, which can exceed `--give-up-after`. The
//! mirror therefore runs on a second thread. While it is blocked, the first thread prints the rising lag,
//! and finally ends the command. The stored position is valid at any time.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use std::{io, panic, thread};

use anyhow::Result;
use ringwood_api::error::Code;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, Format};
use serde::Serialize;

use crate::import_export::term::refusal;

/// The shortest time between two lines of one phase.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between two lines.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The mirror counts as blocked if it reports nothing for this long. An idle one reports every second.
const BLOCKED_AFTER: Duration = Duration::from_secs(3);
/// The wait beyond `--give-up-after`. It lets a request that fails quickly report its own error.
const GRACE: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(250);

/// The figures of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Status {
    pub(super) phase: Phase,
    pub(super) copied: u64,
    pub(super) deleted: u64,
    pub(super) compared: u64,
    /// The keys with a lease that the latest walk has left out.
    pub(super) leased: u64,
    /// The lag of the latest page that the destination has acknowledged, and when that page arrived.
    #[serde(skip)]
    pub(super) lag: Option<(Duration, Instant)>,
    /// The result of the last comparison.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) equal: Option<bool>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Phase {
    #[default]
    Copying,
    Following,
    Comparing,
    Done,
}

/// A line of the command's output.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
struct Line {
    #[serde(flatten)]
    status: Status,
    /// The destination has every write that was acknowledged more than this long ago.
    #[serde(skip_serializing_if = "Option::is_none")]
    lag_seconds: Option<u64>,
}

/// A [`Line`] of `--all`.
#[derive(Serialize)]
struct NamedLine<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<&'a str>,
    #[serde(flatten)]
    line: Line,
}

pub(crate) struct Monitor {
    format: Format,
    /// The name with which each line begins, if the command mirrors several namespaces.
    namespace: Option<String>,
    /// The retries of both sides.
    pub(crate) retry: Arc<Retry>,
    latest: Mutex<Latest>,
}

#[derive(Default)]
struct Latest {
    reported: Option<(Instant, Status)>,
    printed: Option<(Instant, Line)>,
}

impl Monitor {
    /// Returns a monitor that prints only what it is told, and ends no request.
    pub(crate) fn new(format: Format, give_up_after: Duration) -> Arc<Self> {
        Self::for_namespace(format, give_up_after, None)
    }

    /// Like [`Self::new`], for one of several namespaces.
    pub(crate) fn for_namespace(
        format: Format,
        give_up_after: Duration,
        name: Option<&str>,
    ) -> Arc<Self> {
        Arc::new(Self {
            format,
            namespace: name.map(str::to_owned),
            retry: Arc::new(Retry::for_at_most(give_up_after)),
            latest: Mutex::default(),
        })
    }

    /// Runs `mirror` on another thread, and returns its result.
    ///
    /// # Errors
    /// Also if no request succeeds for `give_up_after`. The thread then ends with the process.
    pub(crate) fn run(
        format: Format,
        give_up_after: Duration,
        mirror: impl FnOnce(&Arc<Self>) -> Result<Outcome> + Send + 'static,
    ) -> Result<Outcome> {
        let monitor = Self::new(format, give_up_after);
        let shared = Arc::clone(&monitor);
        let (running, ended) = mpsc::channel::<()>();
        let worker = thread::spawn(move || {
            let _running = running;
            mirror(&shared)
        });
        let mut progress = monitor.retry.last_progress();
        let mut waited = Duration::ZERO;
        // Counting ticks leaves out the time for which this process is suspended or blocked on its output.
        while ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
            let latest = monitor.retry.last_progress();
            waited = if latest == progress {
                waited + TICK
            } else {
                Duration::ZERO
            };
            progress = latest;
            monitor
                .check(waited)
                .inspect_err(|_| monitor.retry.stop())?;
        }
        worker
            .join()
            .unwrap_or_else(|cause| panic::resume_unwind(cause))
    }

    /// Records the status, and prints it if a line is due.
    pub(super) fn report(&self, status: Status) -> Result<()> {
        let mut latest = self.lock();
        latest.reported = Some((Instant::now(), status));
        self.print_if_due(&mut latest, status)
    }

    pub(super) fn info(&self, text: &str) {
        output::info(self.format, self.named(text));
    }

    pub(super) fn warn(&self, text: &str) {
        output::warn(self.format, &self.named(text));
    }

    fn named(&self, text: &str) -> String {
        match &self.namespace {
            Some(name) => format!("{name}: {text}"),
            None => text.to_owned(),
        }
    }

    /// Reports for a blocked mirror, and fails if it has `waited` too long for a response.
    fn check(&self, waited: Duration) -> Result<()> {
        let mut latest = self.lock();
        if let Some((at, status)) = latest.reported
            && at.elapsed() >= BLOCKED_AFTER
        {
            self.print_if_due(&mut latest, status)?;
        }
        if waited < self.retry.give_up_after().saturating_add(GRACE) {
            return Ok(());
        }
        let seconds = waited.as_secs();
        Err(refusal(
            Code::Unavailable,
            format!(
                "the source or the destination has been unavailable for {seconds} s, so the mirror stops"
            ),
            "check both with `ringwood status`; the same command then resumes",
        ))
    }

    /// A line is due if the phase has changed, once a second if a figure has, and as a heartbeat.
    fn print_if_due(&self, latest: &mut Latest, mut status: Status) -> Result<()> {
        let lag = status.lag.take().map(|(lag, at)| lag + at.elapsed());
        let line = Line {
            status,
            lag_seconds: lag.map(|lag| lag.as_secs()),
        };
        if let Some((at, last)) = latest.printed
            && last.status.phase == status.phase
            && at.elapsed()
                < if last == line {
                    HEARTBEAT_INTERVAL
                } else {
                    REPORT_INTERVAL
                }
        {
            return Ok(());
        }
        latest.printed = Some((Instant::now(), line));
        let namespace = self.namespace.as_deref();
        match self.format {
            Format::Json => output::json(&mut io::stdout().lock(), &NamedLine { namespace, line })?,
            Format::Table => self.info(&line.text()),
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Latest> {
        self.latest.lock().expect("the lock is not poisoned")
    }
}

impl Line {
    fn text(self) -> String {
        let status = self.status;
        let [copied, deleted, compared] =
            [status.copied, status.deleted, status.compared].map(human::count);
        let written = format!("{copied} copied, {deleted} deleted");
        match (status.phase, self.lag_seconds) {
            (Phase::Copying, _) => format!("copying: {written}"),
            (Phase::Following, None) => format!("following: {written}, catching up"),
            (Phase::Following, Some(lag)) => format!("following: {written}, lag {lag} s"),
            (Phase::Comparing, _) => format!("comparing: {compared} keys"),
            (Phase::Done, _) if status.equal == Some(true) => {
                let subject = match status.leased {
                    0 => "both sides",
                    _ => "the keys without a lease",
                };
                format!("{subject} are equal: {written}, {compared} compared")
            }
            (Phase::Done, _) => format!("the sides differed: {written}, {compared} compared"),
        }
    }
}
