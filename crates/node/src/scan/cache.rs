//! A cache of open scans between two pages ("warm" scans).
//!
//! The cache is only an optimization, because a cursor alone identifies the next page. It saves one
//! seek per partition. A cached scan is reused only if nothing was written in between. Serving
//! later pages from the first page's snapshot would be possible, but then the guarantee to clients
//! would depend on whether the scan stayed cached, and thus on the node's load.
//!
//! A cached scan holds memory, and its snapshot prevents deleted data from being freed. The cache
//! is therefore limited in size, and evicts scans that are idle or old.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_env::UnixMillis;

use crate::cursor::Position;

use super::item::Projection;
use super::merge::Merge;

/// The maximum age of a scan that is in steady use, as a multiple of the idle timeout.
const MAX_AGE_FACTOR: u64 = 6;

/// The open scans that wait for their next page.
pub(crate) struct ScanCache {
    table: Mutex<Table>,
    len_max: usize,
    time: UnixMillis,
}

#[derive(Default)]
struct Table {
    scans: HashMap<u64, Slot>,
    len: usize,
    last_id: u64,
}

struct Slot {
    merge: Merge,
    len: usize,
    /// The position of the scan.
    at: Position,
    cached_at: UnixMillis,
}

impl ScanCache {
    /// Creates a cache of up to `len_max` bytes with the idle timeout `time`.
    pub(crate) fn new(len_max: usize, time: Duration) -> Self {
        Self {
            table: Mutex::default(),
            len_max,
            time: u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
        }
    }

    /// Caches a scan that has reached `at`. Returns the position with the scan's new cache id.
    pub(crate) fn insert(&self, merge: Merge, mut at: Position, now: UnixMillis) -> Position {
        let len = merge.memory_used();
        let mut table = self.lock();
        table.last_id += 1;
        at.warm = table.last_id;
        if len > self.len_max {
            return at;
        }
        let removed = table.evict_to(self.len_max - len);
        table.len += len;
        let slot = Slot {
            merge,
            len,
            at: at.clone(),
            cached_at: now,
        };
        table.scans.insert(at.warm, slot);
        drop(table);
        drop(removed);
        at
    }

    /// Removes and returns the scan at position `at`, if it is still cached.
    pub(crate) fn take(&self, at: &Position, shown: Projection, now: UnixMillis) -> Option<Merge> {
        let slot = self.lock().remove(at.warm)?;
        // Ids restart with the process, so a cursor's id may belong to an unrelated scan.
        let same = slot.at == *at && slot.merge.shown() == shown;
        (same && !self.is_expired(&slot, now)).then_some(slot.merge)
    }

    /// Evicts idle and old scans.
    pub(crate) fn sweep(&self, now: UnixMillis) {
        let mut table = self.lock();
        let expired: Vec<u64> = table
            .scans
            .iter()
            .filter(|(_, slot)| self.is_expired(slot, now))
            .map(|(id, _)| *id)
            .collect();
        let removed: Vec<_> = expired.into_iter().map(|id| table.remove(id)).collect();
        drop(table);
        drop(removed); // release the snapshots outside the lock
    }

    pub(crate) fn clear(&self) {
        let removed = std::mem::take(&mut *self.lock());
        drop(removed);
    }

    /// Returns the number of cached scans and their size in bytes.
    pub(crate) fn usage(&self) -> (u64, u64) {
        let table = self.lock();
        (table.scans.len() as u64, table.len as u64)
    }

    fn is_expired(&self, slot: &Slot, now: UnixMillis) -> bool {
        now.saturating_sub(slot.cached_at) > self.time
            || now.saturating_sub(slot.merge.started_at())
                > self.time.saturating_mul(MAX_AGE_FACTOR)
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn remove(&mut self, id: u64) -> Option<Slot> {
        let slot = self.scans.remove(&id)?;
        self.len -= slot.len;
        Some(slot)
    }

    /// Evicts the least recently cached scans until at most `len_max` bytes remain.
    fn evict_to(&mut self, len_max: usize) -> Vec<Slot> {
        let mut removed = Vec::new();
        while self.len > len_max {
            let oldest = *self.scans.keys().min().expect("bytes are held by scans");
            removed.extend(self.remove(oldest));
        }
        removed
    }
}

impl fmt::Debug for ScanCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scans, len) = self.usage();
        f.debug_struct("ScanCache")
            .field("scans", &scans)
            .field("len", &len)
            .finish_non_exhaustive()
    }
}
