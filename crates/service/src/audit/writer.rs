//! The thread that numbers, hashes and writes the queued entries.
//!
//! The writer also logs events about the log itself:
//!
//! | Event | Written |
//! |---|---|
//! | `start`, `stop` | When the log is opened and closed |
//! | `continue` | At the top of a new file, with the hash of the previous line |
//! | `gap` | After lines were dropped or requests were refused, with their numbers |
//!
//! The chain advances only when a write succeeds. After a failure the writer keeps trying, at least
//! with a `gap` line, and the first success ends the failure.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use ringwood_env::{Clock, SystemClock};

use super::chain::Encoder;
use super::config::{AuditConfig, Level, OnFailure};
use super::json;
use super::queue::{Batch, Lost, Queue};
use super::sink::{Position, Sink};

/// The pause between batches, which bounds the rate of system calls and wake-ups.
const BATCH_INTERVAL: Duration = Duration::from_millis(5);
/// The pause after a failed write.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How often the file is synced, and how often an idle writer checks that it is still in place.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// The size, in bytes, from which the lines of a batch are split into several writes.
const WRITE_LEN: usize = 128 << 10;

/// The state of the writer thread.
pub(super) struct Writer<S> {
    queue: Arc<Queue>,
    sink: S,
    encoder: Encoder,
    path: PathBuf,
    level: Level,
    /// The state of the log at the start, until the `start` line is written.
    opening: Option<Position>,
    batch: Batch,
    /// The number of entries of `batch` that are written or dropped.
    done: usize,
    /// The losses that `gap` lines have reported.
    reported: Lost,
    /// The time of the oldest write that is not synced.
    unsynced_since: Option<Instant>,
    lines: Vec<u8>,
}

impl<S: Sink> Writer<S> {
    /// Writes the `start` line and starts the thread. A log that is unwritable from the beginning is
    /// a failure like any other, so that a node can start on a full disk.
    pub(super) fn spawn(
        config: &AuditConfig,
        queue: Arc<Queue>,
        sink: S,
        position: Position,
    ) -> io::Result<()> {
        let mut writer = Self {
            queue,
            sink,
            encoder: Encoder::new(position.last),
            path: config.path.clone(),
            level: config.level,
            opening: Some(position),
            batch: Batch::default(),
            done: 0,
            reported: Lost::default(),
            unsynced_since: None,
            lines: Vec::new(),
        };
        writer.flush();
        let thread = thread::Builder::new().name("audit-log".to_owned());
        thread.spawn(move || writer.run()).map(drop)
    }

    fn run(mut self) {
        while !self.queue.is_closing() {
            let timeout = match self.queue.stats().is_failing {
                true => Duration::ZERO,
                false => SYNC_INTERVAL,
            };
            self.refill(timeout);
            thread::sleep(match self.flush() {
                true => BATCH_INTERVAL,
                false => RETRY_INTERVAL,
            });
        }
        if let Err(error) = self.stop() {
            let path = self.path.display();
            tracing::error!("cannot write the audit log {path}: {error}; its last lines are lost");
        }
        // Release the lock on the files before `close` returns.
        drop(self.sink);
        self.queue.set_closed();
    }

    /// Takes the next batch from the queue, unless the present one still has entries to write.
    fn refill(&mut self, timeout: Duration) {
        if self.done == self.batch.len() {
            self.queue.take(&mut self.batch, timeout);
            self.done = 0;
        }
    }

    /// Writes the batch, syncs the file if that is due, and returns whether both succeeded.
    fn flush(&mut self) -> bool {
        let result = self.write_batch().and_then(|()| self.sync_if_due());
        let (path, on_failure) = (self.path.display(), self.queue.on_failure());
        let mut dropped = 0;
        if result.is_err() && on_failure == OnFailure::Drop {
            dropped = self.batch.len() - std::mem::replace(&mut self.done, self.batch.len());
        }
        let mut was_failing = false;
        self.queue.report(|stats| {
            stats.lost.dropped += dropped as u64;
            was_failing = std::mem::replace(&mut stats.is_failing, result.is_err());
        });
        match &result {
            Err(error) if !was_failing => {
                let consequence = match on_failure {
                    OnFailure::Drop => "operations are served without being logged",
                    OnFailure::Refuse => "requests are refused",
                };
                tracing::error!(
                    "cannot write the audit log {path}: {error}; {consequence} until it is writable"
                );
            }
            Ok(()) if was_failing => tracing::info!("the audit log {path} is writable again"),
            _ => {}
        }
        result.is_ok()
    }

    fn write_batch(&mut self) -> io::Result<()> {
        loop {
            let is_new_file = self.sink.prepare(self.encoder.last)?;
            let (before, stats) = (self.encoder.last, self.queue.stats());
            self.lines.clear();
            self.encode_header(is_new_file);
            if stats.lost != self.reported || stats.is_failing {
                let dropped = stats.lost.dropped - self.reported.dropped;
                self.encode_gap(dropped, stats.lost.refused - self.reported.refused);
            }
            let mut next = self.done;
            while self.lines.len() < WRITE_LEN
                && let Some((time, fields)) = self.batch.get(next)
            {
                self.encoder.append(&mut self.lines, time, fields);
                next += 1;
            }
            if self.lines.is_empty() {
                return Ok(());
            }
            let appended = self.sink.append(&self.lines, self.encoder.last);
            appended.inspect_err(|_| self.encoder.last = before)?;
            let written = (next - self.done) as u64;
            self.queue.report(|stats| stats.written += written);
            (self.opening, self.reported, self.done) = (None, stats.lost, next);
            self.unsynced_since.get_or_insert_with(Instant::now);
            if self.done == self.batch.len() {
                return Ok(());
            }
        }
    }

    /// Encodes the `start` or `continue` line, if one is due.
    fn encode_header(&mut self, is_new_file: bool) {
        if self.opening.is_none() && !is_new_file {
            return;
        }
        let mut fields = Vec::new();
        json::name_field(
            &mut fields,
            "prev",
            Some(&self.encoder.last.hash.to_string()),
        );
        let Some(position) = self.opening else {
            return self.encode_event("continue", &fields);
        };
        json::name_field(&mut fields, "version", Some(env!("CARGO_PKG_VERSION")));
        json::name_field(&mut fields, "level", Some(self.level.as_str()));
        json::plain_field(&mut fields, "after_crash", position.after_crash);
        self.encode_event("start", &fields);
        if position.missing > 0 {
            self.encode_gap(position.missing, 0);
        }
    }

    fn encode_gap(&mut self, dropped: u64, refused: u64) {
        let mut fields = Vec::new();
        json::plain_field(&mut fields, "dropped", dropped);
        json::plain_field(&mut fields, "refused", refused);
        self.encode_event("gap", &fields);
    }

    fn encode_event(&mut self, event: &str, details: &[u8]) {
        let mut fields = Vec::new();
        json::name_field(&mut fields, "event", Some(event));
        fields.extend_from_slice(details);
        (self.encoder).append(&mut self.lines, SystemClock.wall(), &fields);
    }

    fn sync_if_due(&mut self) -> io::Result<()> {
        let due = (self.unsynced_since).take_if(|since| since.elapsed() >= SYNC_INTERVAL);
        due.map_or(Ok(()), |_| self.sink.sync())
    }

    /// Writes the rest of the present batch, the last batch and the `stop` line.
    fn stop(&mut self) -> io::Result<()> {
        if self.done < self.batch.len() {
            self.write_batch()?;
            self.queue.report(|stats| stats.is_failing = false);
        }
        self.refill(Duration::ZERO);
        self.write_batch()?;
        self.lines.clear();
        self.encode_event("stop", &[]);
        self.sink.append(&self.lines, self.encoder.last)?;
        self.sink.sync()
    }
}
