//! The method of [`Db`] that reports when the disk was slow.

use std::ops::Range;
use std::time::Duration;

use ringwood_env::Clock;

use super::Db;

impl Db {
    /// Lists the synced group commits that took 10 ms or more and ended `within` this time, newest
    /// first. Each range runs from the time since the commit's end to the time since its start.
    ///
    /// The store remembers 1,024 of them, and includes one that is still running. This performs no
    /// I/O, and works while the disk hangs.
    #[must_use]
    pub fn slow_syncs(&self, within: Duration) -> Vec<Range<Duration>> {
        let store = &self.inner.store;
        store
            .counters
            .slow_writes
            .ages(store.clock.monotonic(), within)
    }
}
