//! What a namespace has taken of its quotas: requests a second, and bytes.
//!
//! A namespace without quotas pays one look at its policy. Quotas are the cluster's: what others take is told here
//! now and then (`report`), and no request waits for that.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const SECOND: u64 = 1_000_000_000;

/// Most requests a second that a quota can name; without one there is no limit.
pub(crate) const REQUESTS_PER_SECOND_MAX: u64 = 1_000_000_000;

const _: () = assert!(
    SECOND / REQUESTS_PER_SECOND_MAX > 0,
    "every request has a price"
);

/// A full namespace is merged when such a part of what it may have was written since that was done last: by so much it may
/// get smaller.
const WORTH_MERGING: u64 = 8;
/// A delete is short, however much it removes. So anything that was written is reason enough, as long as merging takes no more
/// bytes a second than these, and is not done more often.
const MERGED_PER_SECOND: u64 = 4 << 20;
const MERGED_EVERY_SECONDS: u64 = 10;
/// A merge that failed has most likely filled the disk, for everybody.
const REST_AFTER_FAILURE: Duration = Duration::from_secs(300);

/// A token bucket that holds one second's worth, full when it is made.
#[derive(Debug, Default)]
pub(crate) struct TokenBucket {
    /// Nanoseconds up to which its time is spent: what lies between it and now is there to be spent.
    spent: AtomicU64,
}

impl TokenBucket {
    /// Takes `cost` tokens where there is one at least; `now` is monotonic. What costs more than there
    /// is leaves a debt, so that a large batch passes, and is paid for by what comes behind it.
    ///
    /// # Errors
    /// How long to wait for the next token. Nothing was taken.
    pub(crate) fn take(&self, per_second: u64, cost: u64, now: Duration) -> Result<(), Duration> {
        let now = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX / 2) + SECOND;
        let price = SECOND / per_second;
        let spend = |spent: u64| {
            let spent = spent.max(now - SECOND);
            (spent.saturating_add(price) <= now)
                .then(|| spent.saturating_add(price.saturating_mul(cost)))
        };
        match self.spent.fetch_update(Relaxed, Relaxed, spend) {
            Ok(_) => Ok(()),
            Err(spent) => Err(Duration::from_nanos(spent.saturating_add(price) - now)),
        }
    }
}

/// This node's part of a rate.
#[derive(Debug, Default)]
pub(crate) struct Share {
    /// Requests since `since`, also those that were refused.
    asked: AtomicU64,
    /// Monotonic milliseconds.
    since: AtomicU64,
    /// Requests a second before that.
    demand: AtomicU64,
    /// Requests a second that are left to other nodes.
    elsewhere: AtomicU64,
}

impl Share {
    /// Counts a request, and gives how much of `limit` is this node's.
    pub(crate) fn ask(&self, limit: u64, cost: u64) -> u64 {
        self.asked.fetch_add(cost, Relaxed);
        limit.saturating_sub(self.elsewhere.load(Relaxed)).max(1)
    }

    /// Ends a time of counting; `now` is monotonic.
    pub(crate) fn measure(&self, now: Duration) {
        let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        let passed = now.saturating_sub(self.since.swap(now, Relaxed)).max(1);
        let asked = self.asked.swap(0, Relaxed).saturating_mul(1000);
        self.demand.store(asked.div_ceil(passed), Relaxed);
    }

    pub(crate) fn demand(&self) -> u64 {
        self.demand.load(Relaxed)
    }

    /// Leaves each other node what it is asked for, but no more than this one keeps.
    pub(crate) fn divide(&self, limit: u64, mut demands: Vec<u64>) {
        demands.sort_unstable();
        let mut left = limit;
        for (at, &demand) in demands.iter().enumerate() {
            let nodes = (demands.len() - at + 1) as u64;
            left -= demand.min(left / nodes);
        }
        self.elsewhere.store(limit - left, Relaxed);
    }
}

/// How many bytes a namespace has, as far as is known: what was measured last, and what was put since.
#[derive(Debug)]
pub(crate) struct Tally {
    measured: AtomicU64,
    put: AtomicU64,
    /// By how much one copy of all of it in the cluster is more than what is here.
    elsewhere: AtomicI64,
    /// So much was written since its tables were merged: as much of them may be superfluous.
    written: AtomicU64,
    /// When that was, in monotonic seconds; after a failure, when it may be tried again.
    merged_at: AtomicU64,
    /// What marked the state of the store when `put` began to count.
    since: AtomicU64,
}

impl Default for Tally {
    fn default() -> Self {
        Self {
            measured: AtomicU64::new(0),
            put: AtomicU64::new(0),
            elsewhere: AtomicI64::new(0),
            // Nobody knows what was written before the start.
            written: AtomicU64::new(u64::MAX / 2),
            merged_at: AtomicU64::new(0),
            since: AtomicU64::new(0),
        }
    }
}

impl Tally {
    /// In the whole cluster, each key once.
    pub(crate) fn bytes(&self) -> u64 {
        self.here()
            .saturating_add_signed(self.elsewhere.load(Relaxed))
    }

    pub(crate) fn set_in_cluster(&self, bytes: u64) {
        let more = bytes.checked_signed_diff(self.here());
        self.elsewhere.store(more.unwrap_or(i64::MAX), Relaxed);
    }

    /// On this node.
    pub(crate) fn here(&self) -> u64 {
        self.measured
            .load(Relaxed)
            .saturating_add(self.put.load(Relaxed))
    }

    /// Whether some of it was put since, and may be gone again.
    pub(crate) fn is_guessed(&self) -> bool {
        self.put.load(Relaxed) > 0
    }

    /// Counts by how much a value gets shorter.
    pub(crate) fn shorten(&self, by: usize) {
        self.written.fetch_add(by as u64, Relaxed);
    }

    /// What was written since its tables were merged.
    pub(crate) fn written(&self) -> u64 {
        self.written.load(Relaxed)
    }

    /// Whether its tables should be merged, where it has reached `limit`; `now` is monotonic.
    pub(crate) fn is_merging_due(&self, limit: u64, now: Duration) -> bool {
        let (written, here) = (self.written(), self.here());
        let Some(waited) = now.as_secs().checked_sub(self.merged_at.load(Relaxed)) else {
            return false;
        };
        written > 0
            && (written >= limit.min(here) / WORTH_MERGING
                || waited >= (here / MERGED_PER_SECOND).max(MERGED_EVERY_SECONDS))
    }

    /// Its tables were merged, with so much of what was written.
    pub(crate) fn merged(&self, written: u64, now: Duration) {
        self.merged_at.store(now.as_secs(), Relaxed);
        self.written.fetch_sub(written, Relaxed);
    }

    pub(crate) fn merging_failed(&self, now: Duration) {
        self.merged(0, now + REST_AFTER_FAILURE);
    }

    /// Counts what is put.
    pub(crate) fn add(&self, bytes: usize) {
        self.put.fetch_add(bytes as u64, Relaxed);
        self.written.fetch_add(bytes as u64, Relaxed);
    }

    /// Notes what lies in tables. `flushes` counts those of the store: after another one, what was put
    /// before lies in tables too.
    pub(crate) fn measure(&self, bytes: u64, flushes: u64) {
        self.measured.store(bytes, Relaxed);
        if self.since.swap(flushes, Relaxed) != flushes {
            self.put.store(0, Relaxed);
        }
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
    fn who_waits_as_long_as_told_gets_the_next_token() {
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
    fn a_tally_counts_what_is_put_until_it_lies_in_tables() {
        let tally = Tally::default();
        tally.measure(100, 7);
        tally.add(20);
        assert_eq!(tally.bytes(), 120);
        tally.measure(100, 7);
        assert_eq!(tally.bytes(), 120, "it lies in memory still");
        assert!(tally.is_guessed());
        tally.measure(115, 8);
        assert_eq!(tally.bytes(), 115);
    }

    #[test]
    fn merging_is_due_at_once_for_much_later_for_little_and_never_for_nothing() {
        let (tally, limit) = (Tally::default(), 400 << 20);
        tally.measure(limit, 1);
        tally.merged(tally.written(), START);
        let is_due = |seconds| tally.is_merging_due(limit, START + Duration::from_secs(seconds));
        assert!(!is_due(1000));
        tally.shorten(1);
        assert!(!is_due(99) && is_due(100));
        tally.shorten((50 << 20) - 1);
        assert!(is_due(0));
        tally.merging_failed(START);
        assert!(!is_due(299) && is_due(300));
    }
}
