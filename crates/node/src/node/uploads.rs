//! The uploads of large values that this node is receiving, and the counters for large values.
//!
//! Reclamation asks this table whether an upload is still running. The answer only decides when an
//! upload is closed, so a wrong answer can fail the upload but never damages a value.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringwood_env::Counter;
use ringwood_types::NamespaceId;

use crate::storage::large::UploadId;

/// The most ended uploads that are queued. A later pass finds the others by their records.
const ENDED_MAX: usize = 4096;

/// The state of large values on one node.
#[derive(Debug, Default)]
pub(crate) struct Uploads {
    table: Mutex<Table>,
    pub(crate) chunks_written: Counter,
    pub(crate) chunks_read: Counter,
    pub(crate) chunks_deleted: Counter,
    pub(crate) values_reclaimed: Counter,
    pub(crate) uploads_reclaimed: Counter,
    /// The values and uploads that the last pass could not reclaim yet.
    pub(crate) pending: AtomicU64,
}

#[derive(Debug, Default)]
struct Table {
    active: BTreeSet<UploadId>,
    ended: VecDeque<(NamespaceId, UploadId)>,
}

impl Uploads {
    pub(crate) fn begin(&self, upload: UploadId) {
        self.table().active.insert(upload);
    }

    /// Records that an upload has succeeded or failed, and queues it to be closed.
    pub(crate) fn end(&self, namespace: NamespaceId, upload: UploadId) {
        let mut table = self.table();
        table.active.remove(&upload);
        if table.ended.len() < ENDED_MAX {
            table.ended.push_back((namespace, upload));
        }
    }

    pub(crate) fn is_active(&self, upload: UploadId) -> bool {
        self.table().active.contains(&upload)
    }

    pub(crate) fn active_count(&self) -> usize {
        self.table().active.len()
    }

    pub(crate) fn take_ended(&self) -> VecDeque<(NamespaceId, UploadId)> {
        std::mem::take(&mut self.table().ended)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
