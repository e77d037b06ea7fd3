//! Limits how often the control plane visits all partitions.
//!
//! A move takes five commits, and after a commit every node builds a view of all partitions and
//! looks for its next steps. A rebalance would therefore take time quadratic in the number of
//! partitions. The pacer spaces these passes in proportion to their cost, so that one pass covers
//! all commits of the interval. A short burst is not delayed, and neither is a single change.

use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_types::PartitionCount;

/// The interval between two passes, for each partition. It is several times the cost of a pass.
const INTERVAL_PER_PARTITION: Duration = Duration::from_micros(5);
/// The total interval that passes in quick succession may borrow from the future.
const BURST: Duration = Duration::from_millis(50);

/// A rate limiter that remembers a pass that it has refused.
#[derive(Debug)]
pub(in crate::cluster) struct Pacer {
    interval: Duration,
    /// The time at which the intervals of all admitted passes have elapsed.
    busy_until: Time,
    /// The time at which a refused pass is due.
    deferred: Option<Time>,
}

impl Pacer {
    pub(in crate::cluster) fn new(partitions: PartitionCount) -> Self {
        Self {
            interval: INTERVAL_PER_PARTITION * partitions.get(),
            busy_until: Time::ZERO,
            deferred: None,
        }
    }

    /// Returns whether a pass may run now. If not, ask again at [`Self::next_deadline`].
    pub(in crate::cluster) fn admit(&mut self, now: Time) -> bool {
        let wait = self.busy_until.since(now).saturating_sub(BURST);
        self.deferred = (!wait.is_zero()).then(|| now.after(wait));
        if wait.is_zero() {
            self.busy_until = self.busy_until.max(now).after(self.interval);
        }
        wait.is_zero()
    }

    pub(in crate::cluster) const fn next_deadline(&self) -> Option<Time> {
        self.deferred
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_passes_is_thinned_and_the_last_one_is_deferred() {
        let admitted_in_a_second = |partitions| {
            let mut pacer = Pacer::new(PartitionCount::new(partitions).unwrap());
            let times = (0..1000).map(|millis| Time::from_micros(millis * 1000));
            (times.filter(|now| pacer.admit(*now)).count(), pacer)
        };
        let (count, pacer) = admitted_in_a_second(64);
        assert_eq!((count, pacer.next_deadline()), (1000, None));
        let (count, mut pacer) = admitted_in_a_second(4096);
        assert_eq!(count, 52);
        let deadline = pacer.next_deadline().unwrap();
        assert!(deadline <= Time::from_micros(1_020_000));
        assert!(pacer.admit(deadline));
        assert_eq!(pacer.next_deadline(), None);
    }
}
