//! Background flushes, size measurements and compactions that the node requests from the engine.
//!
//! Storage quotas are based on the size of a namespace's SSTables, and deleted data counts until it
//! has been flushed and compacted. These methods measure that size and reclaim the space, so that a
//! full namespace accepts writes again after deletes. They also free the memtables of an idle node.

mod sample;

use std::ops::{Bound, Range};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{ReadOptions, SeqNo};
use ringwood_types::{NamespaceId, Object};

use super::partition_store::PartitionStore;
use super::stored_key::namespace_range;
use crate::namespace::{LiveData, Namespace};

pub use sample::SizeSample;

/// An idle node does not flush less than this many bytes, to avoid creating many small SSTables.
const IDLE_FLUSH_MIN_BYTES: usize = 4 << 20;
/// Minimum time between two flushes to reclaim space, since deletes may arrive continuously.
const SPACE_FLUSH_INTERVAL: Duration = Duration::from_secs(10);

impl PartitionStore {
    /// Flushes the memtables of an idle node, unless they are small.
    pub(crate) fn flush_idle(&self) {
        let keyspaces = self.db.statistics().keyspaces;
        let held: usize = keyspaces.iter().map(|one| one.memtable_bytes).sum();
        if held < IDLE_FLUSH_MIN_BYTES {
            return;
        }
        match self.db.flush() {
            Ok(()) => tracing::debug!(bytes = held, "flushed the memtables of an idle node"),
            Err(error) => tracing::warn!(%error, "cannot flush the memtables"),
        }
    }

    /// Estimates the bytes of a namespace in the engine's SSTables.
    pub(crate) fn tables_len(&self, namespace: NamespaceId) -> ringwood_lsm::Result<u64> {
        let Range { start, end } = namespace_range(namespace);
        self.data.approximate_len(&start, &end)
    }

    /// Updates the size estimates of `namespaces` from the engine's SSTables.
    pub(crate) fn measure(&self, namespaces: &[Arc<Namespace>]) {
        for namespace in namespaces {
            let flushes = self.data.flushes();
            let are_memtables_empty = self.data.is_flushed(SeqNo::MAX);
            match self.tables_len(namespace.id()) {
                // The size may or may not include a concurrent flush, so keep the last estimate.
                Ok(_) if self.data.flushes() != flushes => {}
                Ok(bytes) => {
                    namespace.bytes.measure(bytes, flushes);
                    // Empty memtables are never flushed, so a failed write would stay counted.
                    if are_memtables_empty {
                        namespace.bytes.set_counted(bytes);
                    }
                }
                Err(error) => {
                    let name = namespace.name();
                    tracing::warn!(namespace = name, %error, "cannot estimate the size of the namespace");
                }
            }
        }
    }

    /// Scans a namespace for the size of its live records, if that is due. `time` is monotonic.
    pub(crate) fn count_live(&self, namespace: &Namespace, time: Duration) {
        let Some(limit) = namespace.policy().bytes_max else {
            return namespace.bytes.discard_live_count();
        };
        // Begin below the quota, so that puts continue during the scan.
        let is_near_quota = namespace.quota_bytes() >= limit - limit / 4;
        let now = self.majority.for_deletion(self.db.now());
        namespace
            .bytes
            .count_live(is_near_quota, time, now, |bytes_max| {
                self.scan_live(namespace.id(), now, bytes_max).unwrap_or_else(|error| {
                tracing::debug!(namespace = namespace.name(), %error, "cannot count the live data");
                LiveData { bytes: bytes_max, until: now }
            })
            });
    }

    fn scan_live(
        &self,
        namespace: NamespaceId,
        now: UnixMillis,
        bytes_max: u64,
    ) -> ringwood_lsm::Result<LiveData> {
        let Range { start, end } = namespace_range(namespace);
        let range = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
        let options = ReadOptions {
            fill_cache: false,
            show_expired: true,
            ..ReadOptions::default()
        };
        let mut iter = self.data.range(range, &options)?;
        iter.seek_to_first()?;
        let mut live = LiveData {
            bytes: 0,
            until: u64::MAX,
        };
        while iter.valid() && live.bytes < bytes_max {
            let object = Object::decode(&Bytes::from_owner(iter.pin_value()), iter.deadline());
            let object = object.unwrap_or_default();
            let alive = object.siblings().iter().filter(|one| !one.is_dead(now));
            if let Some(until) = alive.map(|one| one.deadline.unwrap_or(u64::MAX)).max() {
                live.bytes += (iter.key().len() + iter.value().len()) as u64;
                live.until = live.until.min(until);
            }
            iter.next()?;
        }
        Ok(live)
    }

    /// Flushes the memtables if that can reclaim space: a namespace has reached its quota, or a
    /// namespace or partition was dropped. `now` is monotonic time.
    pub(crate) fn flush_to_reclaim_space(&self, namespaces: &[Arc<Namespace>], now: Duration) {
        // The estimate counts every unflushed put. Deletes reduce it only after a flush.
        let is_over_quota = |one: &Arc<Namespace>| {
            let limit = one.policy().bytes_max;
            limit
                .is_some_and(|limit| one.bytes.has_unflushed_writes() && one.quota_bytes() >= limit)
        };
        let last_space_flush = self.last_space_flush.lock();
        let mut last_space_flush = last_space_flush.unwrap_or_else(PoisonError::into_inner);
        let is_due = last_space_flush.is_none_or(|last| now >= last + SPACE_FLUSH_INTERVAL);
        if is_due
            && (namespaces.iter().any(is_over_quota) || self.data.has_unflushed_range_deletes())
        {
            *last_space_flush = Some(now);
            if let Err(error) = self.db.flush() {
                tracing::warn!(%error, "cannot flush the memtables");
            }
        }
    }

    /// Compacts the key range of a namespace, which rewrites all of its data. Returns `true` on
    /// success.
    pub(crate) fn compact(&self, namespace: &Namespace) -> bool {
        let Range { start, end } = namespace_range(namespace.id());
        let name = namespace.name();
        let merged = self.data.compact_range(&start, &end);
        match &merged {
            Ok(()) => tracing::info!(
                namespace = name,
                "compacted a namespace that was at or near its storage quota"
            ),
            Err(error) => tracing::warn!(namespace = name, %error, "cannot compact the namespace"),
        }
        merged.is_ok()
    }
}
