//! The methods that slow the background work of an open store.

use super::Db;

impl Db {
    /// Limits the combined write rate of flushes, compactions and ingestions, in bytes per second.
    ///
    /// `None` removes the limit, and 0 is treated as 1. The new limit also applies to jobs that are
    /// already waiting.
    pub fn set_background_rate(&self, bytes_per_second: Option<u64>) {
        self.inner.store.limits.rate.set_rate(bytes_per_second);
    }

    /// Lets each compaction and ingestion run for `percent` of its time, and pause for the rest.
    ///
    /// Flushes ignore the share, and compactions do not pause while writes are being slowed. An ingestion
    /// runs for at least half of its time.
    ///
    /// Default: 100. A value outside 10 to 100 is treated as the nearer bound.
    pub fn set_compaction_share(&self, percent: u8) {
        self.inner.store.limits.rate.set_share(percent);
    }

    /// Sets whether flushes and compactions pause when they compete with other threads for a core.
    ///
    /// A job then takes about an eighth of a contended core instead of half, which keeps requests
    /// from queueing behind it. It runs at full speed on an idle core, and while writes are being
    /// slowed. The setting has an effect only on Linux.
    ///
    /// Default: `false`.
    pub fn set_background_gives_way(&self, gives_way: bool) {
        self.inner.store.limits.rate.set_gives_way(gives_way);
    }
}
