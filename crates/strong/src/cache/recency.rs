//! [`Recency`]: the time of the latest use of a shard's most recently used keys.
//!
//! The table has two generations. Uses enter the young one, which replaces the old one when it is full.
//! The table is active only while censuses arrive, so other shards pay one atomic load for each use.
//! Every replica also keeps a [`Timeline`] of its writes, because it may lead a cache later.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringwood_env::UnixMillis;
use xxhash_rust::xxh3::xxh3_64;

use super::timeline::Timeline;
use crate::id_map::IdMap;
use crate::model::Revision;

/// The bounds on the keys in one generation. The largest one takes 4.5 MiB.
const GENERATION_MIN: usize = 1000;
const GENERATION_MAX: usize = 450_000;
/// The table is dropped after this many milliseconds without a census.
const IDLE_MS_MAX: u64 = 60_000;
/// A new table knows the busiest keys after this many milliseconds.
const WARM_UP_MS: u64 = 1000;
/// The least time between two marks of the timeline, in milliseconds.
const MARK_INTERVAL_MS: u64 = 100;

/// The uses of one copy of a shard. Its lane, its jobs and its direct readers share the table.
#[derive(Debug, Default)]
pub(crate) struct Recency {
    is_active: AtomicBool,
    table: Mutex<Table>,
    timeline: Mutex<Timeline>,
    marked_at: AtomicU64,
}

#[derive(Debug, Default)]
struct Table {
    young: Generation,
    old: Generation,
    capacity: usize,
    started_at: UnixMillis,
    renewed_at: UnixMillis,
}

#[derive(Debug, Default)]
struct Generation {
    started_at: UnixMillis,
    /// The milliseconds since `started_at`, by the hash of the key.
    uses: IdMap<u32, u32>,
}

impl Recency {
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    /// Starts or continues to note the uses of a shard with this many `keys`. Returns whether the table
    /// has warmed up.
    pub(crate) fn renew(&self, now: UnixMillis, keys: u64) -> bool {
        let mut table = self.lock();
        if !self.is_active.swap(true, Relaxed) {
            (table.started_at, table.young.started_at) = (now, now);
        }
        let keys = usize::try_from(keys).unwrap_or(usize::MAX);
        table.capacity = keys.clamp(GENERATION_MIN, GENERATION_MAX);
        table.renewed_at = now;
        now.abs_diff(table.started_at) >= WARM_UP_MS
    }

    /// Drops the table.
    pub(crate) fn stop(&self) {
        let mut table = self.lock();
        self.is_active.store(false, Relaxed);
        *table = Table::default();
    }

    /// Notes a use of `key`, if the table is active.
    #[inline]
    pub(crate) fn touch(&self, key: &[u8], now: impl FnOnce() -> UnixMillis) {
        if self.is_active() && !self.insert(key, now()) {
            self.stop();
        }
    }

    /// Returns the time of the latest use of `key`, or 0 if it is unknown.
    pub(crate) fn used_at(&self, key: &[u8]) -> UnixMillis {
        let (hash, table) = (hash(key), self.lock());
        let find = |one: &Generation| Some(one.started_at + u64::from(*one.uses.get(&hash)?));
        find(&table.young).or_else(|| find(&table.old)).unwrap_or(0)
    }

    /// Notes that the revisions after `last` are applied from `now` on.
    #[inline]
    pub(crate) fn mark(&self, last: Revision, now: UnixMillis) {
        if now.abs_diff(self.marked_at.load(Relaxed)) >= MARK_INTERVAL_MS {
            self.marked_at.store(now, Relaxed);
            self.timeline().mark(last, now);
        }
    }

    pub(crate) fn timeline(&self) -> MutexGuard<'_, Timeline> {
        self.timeline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the table is still needed.
    #[inline(never)]
    fn insert(&self, key: &[u8], now: UnixMillis) -> bool {
        let (hash, mut guard) = (hash(key), self.lock());
        let table = &mut *guard;
        let offset = match u32::try_from(now.saturating_sub(table.young.started_at)) {
            Ok(offset) if table.young.uses.len() < table.capacity => offset,
            _ => {
                std::mem::swap(&mut table.young, &mut table.old);
                table.young.uses.clear();
                table.young.started_at = now;
                0
            }
        };
        table.young.uses.insert(hash, offset);
        now.saturating_sub(table.renewed_at) < IDLE_MS_MAX
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A collision only makes a key seem more recent than it is.
fn hash(key: &[u8]) -> u32 {
    (xxh3_64(key) >> 32) as u32
}
