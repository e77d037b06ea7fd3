//! Releases the log and the disk reserve of a store at rest.
//!
//! A segment is released when the memtables that it backs are flushed, and normally only more
//! writes cause that. After a burst, the log would keep its large segments and its spare. A trickle
//! of synced writes also makes it grow, because each one takes a page. Once writes have subsided,
//! the store therefore moves to a small segment and flushes.
//!
//! Every flush brings a compaction of the base level closer. The log must therefore be large in
//! relation to the tables that the flush adds to.

use std::sync::Arc;

use ringwood_env::Clock;

use crate::error::Result;
use crate::store::Store;
use crate::store::keyspaces::OpenKeyspace;
use crate::util::locks::lock;
use crate::wal::FIRST_LEN;

/// The log is released when it reaches the size of the affected tables divided by this.
const TABLE_PARTS: u64 = 16;
/// The bounds of that size, in segments of the initial size: 1 MiB and 16 MiB by default.
const SEGMENTS_MIN: u64 = 4;
const SEGMENTS_MAX: u64 = 64;

impl Store {
    /// Whether [`release_unused_space`](Self::release_unused_space) has anything to release.
    pub(crate) fn has_unused_space(&self) -> bool {
        let reserve = &self.limits.reserve;
        self.log_is_unused() || reserve.is_oversized(self.store_len(), self.in_memory_len())
    }

    /// Releases the log if the store is at rest, and fits the reserve to the store's size.
    pub(crate) fn release_unused_space(&self) -> Result<()> {
        if self.log_is_unused() {
            tracing::debug!(
                bytes = self.live_log_len(),
                "releasing the log of a store at rest"
            );
            self.shrink_segments();
            self.restart_log()?;
            // The rotation sized the next segment by the old log, which is about to be released.
            self.shrink_segments();
        }
        self.fit_reserve();
        Ok(())
    }

    fn log_is_unused(&self) -> bool {
        if !lock(&self.log.segments).is_at_rest(self.clock.monotonic()) {
            return false;
        }
        let keyspaces = self.contents.keyspaces.all();
        // A flush that is pending may keep failing, and more sealed memtables would stall writes.
        if keyspaces.values().any(|one| !one.view().sealed.is_empty()) {
            return false;
        }
        let is_affected = |one: &&Arc<OpenKeyspace>| one.view().has_unflushed();
        let affected = keyspaces.values().filter(is_affected);
        let tables_len: u64 = affected.map(|one| one.view().version.weight()).sum();
        let unit = FIRST_LEN.min(self.options.log_segment_len);
        let len_min = (tables_len / TABLE_PARTS).clamp(SEGMENTS_MIN * unit, SEGMENTS_MAX * unit);
        self.live_log_len() >= len_min
    }
}
