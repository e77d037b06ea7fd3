//! Verifies and compacts the store, and takes checkpoints while the node keeps serving.
//!
//! These operations can take hours, so the request deadline does not apply. Their load is bounded
//! instead by running only one of them at a time.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_api::json::{CheckpointReply, CompactReply, Damage, TornTail, VerifyReply};
use ringwood_lsm as lsm;
use ringwood_node::NodeError;
use ringwood_service::admission::Deadline;
use ringwood_service::internals::Backend;
use ringwood_service::{RequestContext, Result, ServiceError};
use tokio::sync::Mutex;

/// Longer than it takes to read any disk once. The work continues if the client disconnects.
const TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// An upper bound of the engine keys, which all start with a short id or tag.
const AFTER_ALL_KEYS: &[u8] = &[0xff; 32];

/// The lock that the running maintenance operation holds.
#[derive(Default)]
pub(crate) struct MaintenanceSlot(Arc<Mutex<()>>);

/// The operations that verify, compact and copy this node's store.
#[derive(Clone, Copy)]
pub struct Maintenance<'a> {
    backend: &'a Backend,
    slot: &'a MaintenanceSlot,
}

impl<'a> Maintenance<'a> {
    pub(crate) fn new(backend: &'a Backend, slot: &'a MaintenanceSlot) -> Self {
        Self { backend, slot }
    }

    /// Writes a consistent copy of the store to the directory `to` on this machine.
    ///
    /// # Errors
    /// `PATH_INVALID`, `TARGET_EXISTS`, a disk error, or `OVERLOADED` during other maintenance.
    pub async fn checkpoint(
        self,
        _context: &RequestContext<'_>,
        to: PathBuf,
    ) -> Result<CheckpointReply> {
        if !to.is_absolute() {
            let detail = "the checkpoint target must be an absolute path on the server's machine";
            return Err(ServiceError::new(Code::PathInvalid, detail));
        }
        let (node, target) = (self.backend.node.clone(), to.clone());
        self.run_exclusively(move || Ok(node.engine().checkpoint(&target)?))
            .await?;
        Ok(CheckpointReply {
            status: "copied".to_owned(),
            to,
        })
    }

    /// Reads the whole store and verifies every checksum.
    ///
    /// # Errors
    /// A disk error, or `OVERLOADED` during other maintenance. Corruption is part of the reply.
    pub async fn verify(self, _context: &RequestContext<'_>) -> Result<VerifyReply> {
        let node = self.backend.node.clone();
        let report = self
            .run_exclusively(move || Ok(node.engine().verify()?))
            .await?;
        Ok(verify_reply(&report))
    }

    /// Rewrites the whole store without its overwritten, deleted and expired data. The tombstones of
    /// replicated keys stay until tombstone GC has purged them.
    ///
    /// # Errors
    /// A disk error, or `OVERLOADED` during other maintenance.
    pub async fn compact(self, _context: &RequestContext<'_>) -> Result<CompactReply> {
        let node = self.backend.node.clone();
        let mut reply = CompactReply {
            node: node.identity().node.to_string(),
            ..CompactReply::default()
        };
        self.run_exclusively(move || {
            let engine = node.engine();
            engine.flush()?;
            for name in engine.keyspaces() {
                let keyspace = engine.keyspace(&name)?;
                reply.bytes_before += keyspace.approximate_len(&[], AFTER_ALL_KEYS)?;
                keyspace.compact()?;
                reply.bytes_after += keyspace.approximate_len(&[], AFTER_ALL_KEYS)?;
            }
            Ok(reply)
        })
        .await
    }

    async fn run_exclusively<T: Send + 'static>(
        self,
        work: impl FnOnce() -> Result<T, NodeError> + Send + 'static,
    ) -> Result<T> {
        let guard = Arc::clone(&self.slot.0).try_lock_owned().map_err(|_| {
            let detail = "a checkpoint, a verification or a manual compaction is already running; \
                 only one can run at a time";
            ServiceError::new(Code::Overloaded, detail)
        })?;
        let work = move || {
            let _guard = guard;
            work()
        };
        self.backend
            .run_blocking(&Deadline::after(TIMEOUT), work)
            .await
    }
}

/// Converts the engine's verification report to its API form.
#[must_use]
pub fn verify_reply(report: &lsm::VerifyReport) -> VerifyReply {
    let status = if report.is_clean() {
        "clean"
    } else {
        "damaged"
    };
    VerifyReply {
        status: status.to_owned(),
        files: report.files,
        bytes: report.bytes,
        table_entries: report.table_entries,
        log_entries: report.log_entries,
        torn_tail: report.torn_tail.as_ref().map(|torn| TornTail {
            file: torn.file.clone(),
            offset: torn.offset,
            skipped_bytes: torn.skipped_bytes,
        }),
        healed: report.healed.iter().map(damage).collect(),
        problems: report.problems.iter().map(damage).collect(),
    }
}

/// Converts the engine's description of corrupt bytes to its API form.
#[must_use]
pub fn damage(corruption: &lsm::Corruption) -> Damage {
    Damage {
        file: corruption.file.clone(),
        offset: corruption.offset,
        what: corruption.kind.to_string(),
    }
}
