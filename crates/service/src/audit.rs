//! The audit log: one hash-chained JSON line for each operation.
//!
//! An operation calls [`AuditLog::begin`] before it starts, adds its keys to the [`Entry`], and
//! finishes the entry with its outcome. The request's thread only formats the fields and copies them
//! into a bounded queue. One writer thread numbers, hashes and writes the lines in batches, so a
//! request never waits for the disk. `docs/deployment/audit.md` describes the lines.
//!
//! | Module | Subject |
//! |---|---|
//! | `entry`, `json` | The fields of an operation, and their encoding |
//! | `queue`, `writer` | The hand-over to the writer thread; batches, events and failures |
//! | `chain` | The frame of a line: its number, time and hash |
//! | `sink`, `files` | Pipes and devices; regular files, with recovery and rotation |
//! | [`verify`] | Checks a log |
//!
//! # Invariants
//! - **audit-1** A line is printable ASCII of bounded size, whatever the keys contain.
//! - **audit-2** A line's hash covers the line and the hash of its predecessor, also across
//!   restarts, failed writes and rotation.
//! - **audit-3** While the process runs, every finished entry is either written or counted in a
//!   `gap` line. With [`OnFailure::Refuse`], the entry of an operation that ran is always written.
//!   Lines that the disk loses after their write, as in a failed sync, are left to verification.

// The log is the operator's file, not stored data. Other programs rename and truncate it, so it
// needs append mode and inode numbers, which `env::Disk` does not offer.
#![allow(clippy::disallowed_methods)]

mod chain;
mod config;
mod entry;
mod files;
mod json;
mod queue;
mod sink;
#[cfg(test)]
mod tests;
pub mod verify;
mod writer;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ringwood_api::error::Code;

pub use chain::{Hash, Link};
pub use config::{AuditConfig, Class, Level, OnFailure};
pub use entry::{Entry, Request};

use crate::error::{Result, ServiceError};
use crate::telemetry::Page;
use files::LogFiles;
use queue::Queue;
use sink::{Position, Sink, Stream};
use writer::Writer;

/// The memory for lines that wait for the writer, in bytes.
const QUEUE_CAPACITY: usize = 32 << 20;
/// How long [`AuditLog::close`] waits for a disk or a pipe that does not respond.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A handle to an open audit log. Dropping the last clone closes the log.
#[derive(Clone, Debug)]
pub struct AuditLog(Arc<Handle>);

#[derive(Debug)]
struct Handle {
    level: Level,
    queue: Arc<Queue>,
}

/// The reason why an audit log could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot open the audit log {}: {cause}", path.display())]
pub struct OpenError {
    path: PathBuf,
    cause: io::Error,
}

impl AuditLog {
    /// Opens or creates the log, continues its chain, and starts the writer thread.
    ///
    /// # Errors
    /// If the file cannot be opened, is in use by another process, or is not an audit log.
    pub fn open(config: &AuditConfig) -> Result<Self, OpenError> {
        let open = || match Stream::open(&config.path)? {
            Some(stream) => Self::start(config, stream, Position::default(), QUEUE_CAPACITY),
            None => {
                let (files, position) = LogFiles::open(config)?;
                Self::start(config, files, position, QUEUE_CAPACITY)
            }
        };
        open().map_err(|cause| OpenError {
            path: config.path.clone(),
            cause,
        })
    }

    fn start(
        config: &AuditConfig,
        sink: impl Sink,
        position: Position,
        capacity: usize,
    ) -> io::Result<Self> {
        let queue = Arc::new(Queue::new(capacity, config.on_failure));
        Writer::spawn(config, Arc::clone(&queue), sink, position)?;
        let level = config.level;
        Ok(Self(Arc::new(Handle { level, queue })))
    }

    /// Starts the entry of an operation that is about to run. Returns `None` if the configured level
    /// leaves the operation out.
    ///
    /// # Errors
    /// `AUDIT_LOG_UNAVAILABLE` if the log cannot be written and [`OnFailure::Refuse`] is set. The
    /// operation must not run. Monitoring is exempt, so that an operator can see the failure.
    pub fn begin(&self, request: &Request<'_>) -> Result<Option<Entry>> {
        let Handle { level, queue } = &*self.0;
        if !level.includes(request.class) {
            return Ok(None);
        }
        let is_guaranteed =
            queue.on_failure() == OnFailure::Refuse && request.class != Class::Monitoring;
        if is_guaranteed && !queue.admit() {
            let detail = "this node cannot write its audit log, so it did not run the request; \
                          use another node, and see this node's log for the cause";
            return Err(ServiceError::new(Code::AuditLogUnavailable, detail));
        }
        Ok(Some(Entry::new(Arc::clone(queue), request, is_guaranteed)))
    }

    /// Starts the entry of a request that was denied access. Every level includes these, but they
    /// are dropped while the log is failing, whatever [`OnFailure`] is set.
    #[must_use]
    pub fn begin_refusal(&self, request: &Request<'_>) -> Entry {
        Entry::new(Arc::clone(&self.0.queue), request, false)
    }

    /// Writes the queued lines and a `stop` line, and syncs the file. Later entries are lost.
    pub fn close(&self) {
        self.0.close();
    }

    /// Appends the metrics of a node's log to `page`. Without a log, they are all 0.
    pub fn render(log: Option<&Self>, page: &mut Page) {
        let stats = log.map(|log| log.0.queue.stats()).unwrap_or_default();
        page.single(
            "ringwood_audit_log_lines_total",
            "counter",
            "Operations written to the audit log.",
            stats.written,
        );
        page.single(
            "ringwood_audit_log_dropped_total",
            "counter",
            "Operations missing from the audit log, because it was unwritable or too slow.",
            stats.lost.dropped,
        );
        page.single(
            "ringwood_audit_log_refused_total",
            "counter",
            "Requests refused because the audit log was unwritable or too slow.",
            stats.lost.refused,
        );
        page.single(
            "ringwood_audit_log_failing",
            "gauge",
            "1 if the latest write to the audit log failed, otherwise 0.",
            u8::from(stats.is_failing),
        );
        page.single(
            "ringwood_audit_log_refusing",
            "gauge",
            "1 while requests are refused because the audit log is unwritable or too slow, otherwise 0.",
            u8::from(stats.is_refusing),
        );
        page.single(
            "ringwood_audit_log_queue_bytes",
            "gauge",
            "Size of the lines that wait for the writer of the audit log.",
            stats.queued_bytes,
        );
    }
}

impl Handle {
    fn close(&self) {
        if !self.queue.close(CLOSE_TIMEOUT) {
            tracing::error!("the audit log did not respond; its last lines are lost");
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.close();
    }
}
