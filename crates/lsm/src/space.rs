//! Disk space accounting and full-disk handling.
//!
//! On a full disk the store rejects puts but keeps working, and deletes must eventually free space.
//! In an LSM tree a delete first needs space: for the log, a flush and a compaction. Two rules
//! provide it. [`DiskAllowance`] caps the size of segments, memtables and tables relative to the
//! disk, so that each can be rewritten next to the original. [`SpaceMonitor`] rejects puts while
//! there is still space for flushing the memtables and running a compaction.
//!
//! # Invariants
//! - `space-1`: puts are rejected while free space is less than the sum of
//!   [`DiskAllowance::kept_free`], the unflushed data and the shortfall of the reserve.
//! - `space-2`: while puts are rejected, no space is kept for performance, memtables are flushed so
//!   that their log can be released, and only compactions that free space are run, however little.
//!   A compaction that unexpectedly did not fit gives way to others.
//! - `space-3`: when space is low, a compaction's output fits and leaves space for logging and
//!   flushing deletes. If other programs or an unreported quota take even that space, deletes use
//!   the [`reserve`]. Once that is exhausted they are rejected, so no delete waits forever.

pub(crate) mod reserve;

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ringwood_env::{Disk, LatchedDisk};

use crate::files::SEGMENT_LEN_MIN;
use crate::options::Options;
use crate::util::locks::lock;

/// Divisors of the disk's capacity: the limits for the log, a segment, a memtable and a table, and
/// the space that is kept free.
const LOG_PARTS: u64 = 8;
const SEGMENT_PARTS: u64 = 32;
const MEMTABLE_PARTS: u64 = 64;
const TABLE_PARTS: u64 = 128;
const KEPT_FREE_PARTS: u64 = 8;
/// Lower bounds for the memtable and table limits, however small the disk is.
const MEMTABLE_LEN_LEAST: u64 = 1 << 20;
const TABLE_LEN_LEAST: u64 = 512 << 10;
/// Upper bound for the space kept free, however large the disk is. It fits several ordinary
/// compactions. The merge of a whole column starts only if it fits beside this space.
const KEPT_FREE_MOST: u64 = 4 << 30;

/// The interval between probes of a quota that rejected a write. A probe is slow.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Space is low when less than this multiple of the required space is free.
const TIGHT: u64 = 2;

/// Size limits for a store's files, derived from the capacity of its disk.
#[derive(Debug)]
pub(crate) struct DiskAllowance {
    /// The store's size plus the free space, in bytes, or `u64::MAX` if unknown.
    capacity: AtomicU64,
    /// The free space that a quota withheld at the last measurement.
    withheld: AtomicU64,
}

impl DiskAllowance {
    /// Measures the capacity. It is not measured again while the store is open, unless a quota is
    /// detected.
    pub(crate) fn of(disk: &LatchedDisk, directory: &Path) -> Self {
        let allowance = Self {
            capacity: AtomicU64::new(0),
            withheld: AtomicU64::new(0),
        };
        allowance.measure(disk, directory);
        allowance
    }

    /// Measures again if a quota has rejected a write or has been raised. The file system does not
    /// report quotas in advance.
    pub(crate) fn follow_quota(&self, disk: &LatchedDisk, directory: &Path) {
        if disk.withheld() != self.withheld.load(Ordering::Relaxed) {
            self.measure(disk, directory);
        }
    }

    fn measure(&self, disk: &LatchedDisk, directory: &Path) {
        self.withheld.store(disk.withheld(), Ordering::Relaxed);
        let own = disk
            .read_dir(directory)
            .map_or(0, |files| files.iter().map(|file| file.len).sum());
        let capacity = disk
            .available_space(directory)
            .map_or(u64::MAX, |free| free.saturating_add(own));
        self.capacity.store(capacity, Ordering::Relaxed);
    }

    fn capacity(&self) -> u64 {
        self.capacity.load(Ordering::Relaxed)
    }

    /// The maximum size of a log segment, unless a single group needs more.
    pub(crate) fn segment_len_max(&self, options: &Options) -> u64 {
        let part = (self.capacity() / SEGMENT_PARTS).max(SEGMENT_LEN_MIN);
        // Round to a power of two, so that obsolete segments are likely to fit for recycling.
        let power = 1 << part.ilog2();
        options.log_segment_len.min(power)
    }

    /// The size at which a memtable is full.
    pub(crate) fn memtable_len(&self, options: &Options) -> usize {
        let part = (self.capacity() / MEMTABLE_PARTS).max(MEMTABLE_LEN_LEAST);
        usize::try_from(part).map_or(options.memtable_len(), |part| {
            options.memtable_len().min(part)
        })
    }

    /// The log size that triggers a flush.
    pub(crate) fn log_len_max(&self, options: &Options) -> u64 {
        let least = 2 * self.segment_len_max(options);
        options
            .log_len_max()
            .min((self.capacity() / LOG_PARTS).max(least))
    }

    /// The target table size, given the size that the keyspace is configured with.
    pub(crate) fn table_len(&self, wanted: u64) -> u64 {
        wanted.min((self.capacity() / TABLE_PARTS).max(TABLE_LEN_LEAST))
    }

    /// The part of the free space that is set aside for deletes while puts are rejected. It bounds
    /// the log that deletes may write, and compactions leave this much for the log and flushes.
    pub(crate) fn kept_for_deletes(&self) -> u64 {
        self.kept_free() / 4
    }

    /// Bytes kept free for compactions.
    pub(crate) fn kept_free(&self) -> u64 {
        (self.capacity() / KEPT_FREE_PARTS).min(KEPT_FREE_MOST)
    }
}

/// The last known state of the free disk space.
#[derive(Debug, Default)]
pub(crate) struct SpaceMonitor {
    full: AtomicBool,
    low: AtomicBool,
    blocks_flushes: AtomicBool,
    /// The monotonic time of the last quota probe.
    asked: Mutex<Option<Duration>>,
}

impl SpaceMonitor {
    /// Whether the disk counts as full, so that puts are rejected.
    pub(crate) fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// Whether the disk is nearly full, so that reclaiming deleted data has priority.
    pub(crate) fn is_low(&self) -> bool {
        self.low.load(Ordering::Relaxed)
    }

    /// Records that the disk is full.
    pub(crate) fn note_full(&self) {
        self.low.store(true, Ordering::Relaxed);
        if !self.full.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "the disk is full; only reads and deletes are accepted until space is free"
            );
        }
    }

    /// Whether the last flush failed for lack of space.
    pub(crate) fn blocks_flushes(&self) -> bool {
        self.blocks_flushes.load(Ordering::Relaxed)
    }

    pub(crate) fn note_flush(&self, found_room: bool) {
        self.blocks_flushes.store(!found_room, Ordering::Relaxed);
    }

    /// Whether a quota probe is due.
    pub(crate) fn may_probe(&self, now: Duration) -> bool {
        let mut asked = lock(&self.asked);
        let may = asked.is_none_or(|last| now >= last + PROBE_INTERVAL);
        if may {
            *asked = Some(now);
        }
        may
    }

    /// Checks whether `wanted` bytes are free, and updates the state.
    pub(crate) fn look(&self, disk: &dyn Disk, directory: &Path, wanted: u64) -> bool {
        // If free space is unknown, assume that there is enough. A failed write will correct that.
        let free = disk.available_space(directory).unwrap_or(u64::MAX);
        let enough = free >= wanted;
        self.low.store(free / TIGHT < wanted, Ordering::Relaxed);
        if !enough {
            self.note_full();
        } else if self.full.swap(false, Ordering::Relaxed) {
            tracing::info!("the disk has free space again; writes resume");
        }
        enough
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowance(capacity: u64) -> DiskAllowance {
        DiskAllowance {
            capacity: capacity.into(),
            withheld: 0.into(),
        }
    }

    #[test]
    fn large_disk_uses_the_configured_sizes() {
        let options = Options::new("");
        for capacity in [u64::MAX, 1 << 40, 64 << 30] {
            let allowance = allowance(capacity);
            assert_eq!(allowance.segment_len_max(&options), options.log_segment_len);
            assert_eq!(allowance.memtable_len(&options), options.memtable_len());
            assert_eq!(allowance.log_len_max(&options), options.log_len_max());
            assert_eq!(allowance.table_len(64 << 20), 64 << 20);
            assert_eq!(allowance.kept_free(), 4 << 30);
        }
    }

    #[test]
    fn small_disk_leaves_most_of_its_space_for_data() {
        let options = Options::new("");
        for capacity in [48 << 20, 160 << 20, 1200 << 20, 16 << 30] {
            let allowance = allowance(capacity);
            let memtables = 3 * allowance.memtable_len(&options) as u64;
            let work = allowance.log_len_max(&options) + memtables + allowance.kept_free();
            assert!(work <= capacity * 3 / 8, "{work} of {capacity}");
        }
        assert!(allowance(0).segment_len_max(&options) >= SEGMENT_LEN_MIN);
    }
}
