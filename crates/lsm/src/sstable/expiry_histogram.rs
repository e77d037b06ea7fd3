//! A histogram of a table's bytes by expiry time.
//!
//! It lets the compaction picker estimate how much of a table has expired without opening the
//! table, even if some entries expire much later.
//!
//! Buckets are logarithmic in the time from the table's creation to the deadline, with four buckets
//! per doubling. A bucket counts as expired at its latest deadline, which is late by at most a
//! quarter of the time to live. The number of buckets does not grow with the table.

use ringwood_env::UnixMillis;

/// The base-2 logarithm of the finest resolution in milliseconds, about one second.
const FINEST_LOG2: u32 = 10;
/// The base-2 logarithm of the number of buckets per doubling.
const BUCKETS_LOG2: u32 = 2;

/// A non-empty bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExpiryBucket {
    /// The latest deadline in the bucket.
    pub(crate) deadline: UnixMillis,
    /// Bytes of keys and values before compression.
    pub(crate) len: u64,
}

/// Buckets in ascending order of deadline. Empty if nothing in the table expires, or if the table
/// was written before this property existed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExpiryHistogram(Vec<ExpiryBucket>);

impl ExpiryHistogram {
    /// Restores a stored histogram. Returns `None` if the buckets are out of order.
    pub(crate) fn from_buckets(buckets: Vec<ExpiryBucket>) -> Option<Self> {
        let in_order = buckets.is_sorted_by(|a, b| a.deadline < b.deadline);
        in_order.then_some(Self(buckets))
    }

    pub(crate) fn buckets(&self) -> &[ExpiryBucket] {
        &self.0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Counts an entry of a table created at time `made`.
    pub(super) fn add(&mut self, deadline: UnixMillis, len: u64, made: UnixMillis) {
        let wanted = bucket(deadline, made);
        let at = self
            .0
            .partition_point(|one| bucket(one.deadline, made) < wanted);
        match self.0.get_mut(at) {
            Some(one) if bucket(one.deadline, made) == wanted => {
                one.deadline = one.deadline.max(deadline);
                one.len = one.len.saturating_add(len);
            }
            _ => self.0.insert(at, ExpiryBucket { deadline, len }),
        }
    }

    /// Whether any entry may expire later than `after` and no later than `until`. An empty
    /// histogram gives no information, so it returns `true`.
    pub(crate) fn may_expire_within(&self, after: UnixMillis, until: UnixMillis) -> bool {
        let at = self.0.partition_point(|one| one.deadline <= after);
        let starts = at
            .checked_sub(1)
            .map_or(0, |before| self.0[before].deadline);
        self.is_empty() || (at < self.0.len() && starts < until)
    }

    /// The bytes whose deadline is certainly before `now`.
    pub(crate) fn expired_len(&self, now: UnixMillis) -> u64 {
        let expired = self.0.iter().take_while(|one| one.deadline < now);
        expired.fold(0, |sum, one| sum.saturating_add(one.len))
    }
}

/// The index of the bucket for `deadline`.
fn bucket(deadline: UnixMillis, made: UnixMillis) -> u64 {
    let behind = deadline.saturating_sub(made);
    let Some(log2) = behind.checked_ilog2().filter(|log2| *log2 >= FINEST_LOG2) else {
        return 0;
    };
    let part = (behind >> (log2 - BUCKETS_LOG2)) & ((1 << BUCKETS_LOG2) - 1);
    (u64::from(log2 - FINEST_LOG2) << BUCKETS_LOG2) + part + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MADE: u64 = 1_700_000_000_000;
    const HOUR: u64 = 3_600_000;

    #[test]
    fn distant_expiry_time_does_not_hide_earlier_ones() {
        let mut expiry_histogram = ExpiryHistogram::default();
        for entry in 0..900 {
            expiry_histogram.add(MADE + HOUR + entry, 100, MADE);
        }
        expiry_histogram.add(u64::MAX, 10_000, MADE);
        assert!(expiry_histogram.may_expire_within(MADE + HOUR, MADE + HOUR + 1));
        let rest = MADE + HOUR + 899;
        assert!(expiry_histogram.may_expire_within(rest - 1, rest));
        assert!(
            expiry_histogram.may_expire_within(rest, rest + 1),
            "before the far one it may"
        );
        assert!(!expiry_histogram.may_expire_within(u64::MAX, u64::MAX));
        assert_eq!(expiry_histogram.expired_len(MADE + HOUR), 0);
        assert_eq!(expiry_histogram.expired_len(MADE + HOUR + 900), 90_000);
        assert_eq!(
            expiry_histogram.expired_len(u64::MAX),
            90_000,
            "not before it is past"
        );
    }

    proptest! {
        #[test]
        fn expired_len_never_overestimates_and_lags_by_a_bounded_time(
            entries in prop::collection::vec((0..1_u64 << 48, 1..1000_u64), 0..200),
            shifts in prop::collection::vec(0..48_u32, 200),
            later in 0..1_u64 << 48,
        ) {
            let mut expiry_histogram = ExpiryHistogram::default();
            let deadlines: Vec<_> = entries.iter().zip(shifts).map(|((behind, len), shift)| {
                (MADE - 5 * HOUR + (behind >> shift), *len)
            }).collect();
            for (deadline, len) in &deadlines {
                expiry_histogram.add(*deadline, *len, MADE);
            }
            prop_assert!(expiry_histogram.buckets().len() <= 200);
            prop_assert_eq!(ExpiryHistogram::from_buckets(expiry_histogram.buckets().to_vec()), Some(expiry_histogram.clone()));
            let before = |now| -> u64 {
                deadlines.iter().filter(|(deadline, _)| *deadline < now).map(|(_, len)| len).sum()
            };
            let now = MADE + later;
            let expired = expiry_histogram.expired_len(now);
            prop_assert!(expired <= before(now));
            prop_assert!(expired >= before(MADE + (later - later / 4).saturating_sub(1024)));
            prop_assert_eq!(expiry_histogram.expired_len(u64::MAX), before(u64::MAX));
        }
    }
}
