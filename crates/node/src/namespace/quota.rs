//! Namespace quotas: a request rate limiter and an estimate of the stored bytes.
//!
//! Quotas apply to the whole cluster and are approximate. Each node polls its peers' usage in the
//! background (see `report`), and requests read only local atomics. For a namespace without quotas,
//! the only cost is a check of its policy.

mod live;

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

pub(crate) use live::LiveData;

const SECOND: u64 = 1_000_000_000;

/// The highest rate limit that a policy may specify, in requests per second.
pub(crate) const REQUESTS_PER_SECOND_MAX: u64 = 1_000_000_000;

const _: () = assert!(
    SECOND / REQUESTS_PER_SECOND_MAX > 0,
    "every request has a price"
);

/// A full namespace is compacted at once when `1 / COMPACTION_DIVISOR` of its quota has been
/// written since the last compaction. That much space may be reclaimable.
const COMPACTION_DIVISOR: u64 = 8;
/// A delete is a small write that may free much space. Any write therefore justifies a compaction,
/// as long as compactions stay below this average rate in bytes per second and are at least
/// `COMPACTION_INTERVAL_SECONDS` apart.
const COMPACTION_BYTES_PER_SECOND: u64 = 4 << 20;
const COMPACTION_INTERVAL_SECONDS: u64 = 10;
/// The pause after a failed compaction, which has probably filled the disk for all namespaces.
const BACKOFF_AFTER_FAILURE: Duration = Duration::from_secs(300);
/// How long a [`Shortage`] lasts. It covers the time in which a deleted value keeps its chunks.
const SHORTAGE_SECONDS: u64 = 300;

/// A token bucket that holds one second's worth of tokens and starts full.
#[derive(Debug, Default)]
pub(crate) struct TokenBucket {
    /// The time in nanoseconds up to which tokens have been spent. The time since then is the
    /// available credit.
    spent: AtomicU64,
}

impl TokenBucket {
    /// Takes `cost` tokens if at least one is available. `now` is monotonic time.
    ///
    /// The bucket may go into debt, so that a large batch is admitted and later requests pay for
    /// it.
    ///
    /// # Errors
    /// Returns the time until the next token is available. No tokens were taken.
    pub(crate) fn take(&self, per_second: u64, cost: u64, now: Duration) -> Result<(), Duration> {
        let now = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX / 2) + SECOND;
        let price = SECOND / per_second;
        let spend = |spent: u64| {
            let spent = spent.max(now - SECOND);
            (spent.saturating_add(price) <= now)
                .then(|| spent.saturating_add(price.saturating_mul(cost)))
        };
        match self.spent.try_update(Relaxed, Relaxed, spend) {
            Ok(_) => Ok(()),
            Err(spent) => Err(Duration::from_nanos(spent.saturating_add(price) - now)),
        }
    }
}

/// This node's share of a cluster-wide rate limit.
#[derive(Debug, Default)]
pub(crate) struct RateShare {
    /// Requests in the current measurement interval, including rejected ones.
    requests: AtomicU64,
    /// Start of the current interval, in monotonic milliseconds.
    since: AtomicU64,
    /// Requests per second in the previous interval.
    demand: AtomicU64,
    /// Requests per second that are allotted to other nodes.
    remote: AtomicU64,
}

impl RateShare {
    /// Counts a request and returns this node's share of `limit`.
    pub(crate) fn record_request(&self, limit: u64, cost: u64) -> u64 {
        self.requests.fetch_add(cost, Relaxed);
        limit.saturating_sub(self.remote.load(Relaxed)).max(1)
    }

    /// Ends the current measurement interval. `now` is monotonic time.
    pub(crate) fn measure(&self, now: Duration) {
        let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        let passed = now.saturating_sub(self.since.swap(now, Relaxed)).max(1);
        let requests = self.requests.swap(0, Relaxed).saturating_mul(1000);
        self.demand.store(requests.div_ceil(passed), Relaxed);
    }

    pub(crate) fn demand(&self) -> u64 {
        self.demand.load(Relaxed)
    }

    /// Divides `limit` by max-min fairness: each other node is allotted its demand, but no more
    /// than this node keeps.
    pub(crate) fn divide(&self, limit: u64, mut demands: Vec<u64>) {
        demands.sort_unstable();
        let mut left = limit;
        for (at, &demand) in demands.iter().enumerate() {
            let nodes = (demands.len() - at + 1) as u64;
            left -= demand.min(left / nodes);
        }
        self.remote.store(limit - left, Relaxed);
    }
}

/// An estimate of a namespace's size: the last measurement of its SSTables plus the bytes written
/// since, or the size of its `live` data if that is known to be smaller.
#[derive(Debug)]
pub(crate) struct SizeEstimate {
    measured: AtomicU64,
    put: AtomicU64,
    /// The size of one copy of the namespace across the cluster, minus the local size.
    remote: AtomicI64,
    /// Bytes written since the last compaction. Up to this many stored bytes may be obsolete.
    written: AtomicU64,
    /// Monotonic time of the last compaction in seconds, or the earliest retry after a failure.
    compacted_at: AtomicU64,
    /// The flush count of the data keyspace when `put` was last reset.
    since: AtomicU64,
    live: live::Bound,
}

impl Default for SizeEstimate {
    fn default() -> Self {
        Self {
            measured: AtomicU64::new(0),
            put: AtomicU64::new(0),
            remote: AtomicI64::new(0),
            // The amount written before start-up is unknown, so assume that a compaction is
            // worthwhile.
            written: AtomicU64::new(u64::MAX / 2),
            compacted_at: AtomicU64::new(0),
            since: AtomicU64::new(0),
            live: live::Bound::default(),
        }
    }
}

impl SizeEstimate {
    /// Returns the estimated size across the cluster, counting each key once.
    pub(crate) fn bytes(&self) -> u64 {
        self.local_bytes()
            .saturating_add_signed(self.remote.load(Relaxed))
    }

    pub(crate) fn set_in_cluster(&self, bytes: u64) {
        let more = bytes.checked_signed_diff(self.local_bytes());
        self.remote.store(more.unwrap_or(i64::MAX), Relaxed);
    }

    /// Returns the estimated size on this node.
    pub(crate) fn local_bytes(&self) -> u64 {
        self.stored_bytes().min(self.live.bytes())
    }

    /// Returns the estimated size on this node, including dead records.
    fn stored_bytes(&self) -> u64 {
        self.measured
            .load(Relaxed)
            .saturating_add(self.put.load(Relaxed))
    }

    /// Returns whether the estimate includes unflushed writes, which may already be obsolete.
    pub(crate) fn has_unflushed_writes(&self) -> bool {
        self.put.load(Relaxed) > 0
    }

    /// Records that a write shrinks a value by `by` bytes.
    pub(crate) fn record_shrink(&self, by: usize) {
        self.written.fetch_add(by as u64, Relaxed);
    }

    /// Returns the bytes written since the last compaction.
    pub(crate) fn written(&self) -> u64 {
        self.written.load(Relaxed)
    }

    /// Returns whether a namespace that has reached `limit` should be compacted. `now` is monotonic
    /// time.
    pub(crate) fn is_compaction_due(&self, limit: u64, now: Duration) -> bool {
        let (written, here) = (self.written(), self.stored_bytes());
        let Some(waited) = now.as_secs().checked_sub(self.compacted_at.load(Relaxed)) else {
            return false;
        };
        written > 0
            && (written >= limit.min(here) / COMPACTION_DIVISOR
                || waited >= (here / COMPACTION_BYTES_PER_SECOND).max(COMPACTION_INTERVAL_SECONDS))
    }

    /// Returns whether the last compaction is too recent for a namespace that still accepts puts.
    pub(crate) fn was_just_compacted(&self, now: Duration) -> bool {
        now.as_secs() < self.compacted_at.load(Relaxed) + COMPACTION_INTERVAL_SECONDS
    }

    /// Records a compaction that covered `written` bytes of writes.
    pub(crate) fn record_compaction(&self, written: u64, now: Duration) {
        self.compacted_at.store(now.as_secs(), Relaxed);
        self.written.fetch_sub(written, Relaxed);
    }

    pub(crate) fn record_failed_compaction(&self, now: Duration) {
        self.record_compaction(0, now + BACKOFF_AFTER_FAILURE);
    }

    /// Records a write of `bytes` bytes.
    pub(crate) fn add(&self, bytes: usize) {
        self.put.fetch_add(bytes as u64, Relaxed);
        self.live.add(bytes as u64);
        self.written.fetch_add(bytes as u64, Relaxed);
    }

    /// Records a size that includes all writes so far. The shards of a strong namespace count
    /// theirs exactly.
    pub(crate) fn set_counted(&self, bytes: u64) {
        // Reset first. Otherwise a concurrent check of the quota would count those writes twice.
        self.put.store(0, Relaxed);
        self.measured.store(bytes, Relaxed);
    }

    /// Records the measured size of the SSTables. `flushes` is the flush count of their keyspace: if
    /// it has changed, the measurement includes the earlier writes.
    pub(crate) fn measure(&self, bytes: u64, flushes: u64) {
        if self.since.swap(flushes, Relaxed) == flushes {
            self.measured.store(bytes, Relaxed);
        } else {
            self.set_counted(bytes);
        }
    }
}

/// Whether a node has recently refused an upload that did not fit in the rest of a storage quota.
///
/// The namespace is then below its quota, so nothing else would compact it, although deleted data
/// may be all that stands in the way. During a shortage, every node compacts the namespace as if it
/// were full.
#[derive(Debug, Default)]
pub(crate) struct Shortage {
    /// The end of this node's own shortage, in monotonic seconds.
    until: AtomicU64,
    /// Whether a peer reports one.
    is_remote: AtomicBool,
}

impl Shortage {
    /// Records that this node has refused an upload. `now` is monotonic time.
    pub(crate) fn record(&self, now: Duration) {
        self.until.store(now.as_secs() + SHORTAGE_SECONDS, Relaxed);
    }

    pub(crate) fn set_remote(&self, exists: bool) {
        self.is_remote.store(exists, Relaxed);
    }

    pub(crate) fn is_local(&self, now: Duration) -> bool {
        now.as_secs() < self.until.load(Relaxed)
    }

    pub(crate) fn exists(&self, now: Duration) -> bool {
        self.is_local(now) || self.is_remote.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::from_secs(5);

    fn taken(bucket: &TokenBucket, per_second: u64, now: Duration) -> u64 {
        (0..)
            .take_while(|_| bucket.take(per_second, 1, now).is_ok())
            .count() as u64
    }

    #[test]
    fn a_bucket_holds_one_second_and_fills_at_its_rate() {
        for per_second in [1, 3, 10, 1000] {
            let bucket = TokenBucket::default();
            assert_eq!(
                taken(&bucket, per_second, Duration::ZERO),
                per_second,
                "full at first"
            );
            assert_eq!(
                taken(&bucket, per_second, START),
                per_second,
                "no more than a second's worth"
            );
            let half = START + Duration::from_millis(500);
            assert_eq!(taken(&bucket, per_second, half), per_second / 2);
        }
    }

    #[test]
    fn token_is_available_after_the_reported_wait() {
        let bucket = TokenBucket::default();
        assert_eq!(taken(&bucket, 4, START), 4);
        let wait = bucket.take(4, 1, START).unwrap_err();
        assert_eq!(wait, Duration::from_millis(250));
        bucket.take(4, 1, START + wait).unwrap();
        bucket.take(4, 1, START + wait).unwrap_err();
    }

    #[test]
    fn a_large_cost_passes_once_and_is_paid_for_later() {
        let bucket = TokenBucket::default();
        bucket.take(10, 100, START).unwrap();
        let wait = bucket.take(10, 1, START).unwrap_err();
        assert_eq!(wait, Duration::from_millis(9100));
        bucket
            .take(REQUESTS_PER_SECOND_MAX, u64::MAX, START + wait)
            .unwrap();
        bucket.take(1, u64::MAX, START + wait).unwrap_err();
    }

    #[test]
    fn size_estimate_counts_writes_until_they_are_flushed() {
        let estimate = SizeEstimate::default();
        estimate.measure(100, 7);
        estimate.add(20);
        assert_eq!(estimate.bytes(), 120);
        estimate.measure(100, 7);
        assert_eq!(estimate.bytes(), 120, "it lies in memory still");
        assert!(estimate.has_unflushed_writes());
        estimate.measure(115, 8);
        assert_eq!(estimate.bytes(), 115);
    }

    #[test]
    fn compaction_delay_depends_on_the_bytes_written() {
        let (estimate, limit) = (SizeEstimate::default(), 400 << 20);
        estimate.measure(limit, 1);
        estimate.record_compaction(estimate.written(), START);
        let is_due =
            |seconds| estimate.is_compaction_due(limit, START + Duration::from_secs(seconds));
        assert!(!is_due(1000));
        estimate.record_shrink(1);
        assert!(!is_due(99) && is_due(100));
        estimate.record_shrink((50 << 20) - 1);
        assert!(is_due(0));
        estimate.record_failed_compaction(START);
        assert!(!is_due(299) && is_due(300));
    }
}
