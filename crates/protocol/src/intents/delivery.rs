//! Schedules the delivery of the intents that one node holds.
//!
//! Intents are delivered in pages, each from one partition. [`Deliveries`] gives the partitions
//! turns in round-robin order, limits the pages in flight, and backs off after a failure.

use alloc::collections::BTreeMap;
use core::time::Duration;

use ringwood_types::PartitionId;

use crate::time::Time;

/// The maximum number of pages in flight.
const PAGES_MAX: usize = 8;
const WAIT_MIN: Duration = Duration::from_millis(100);
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The longest wait after a page that a replica has stored, because each attempt writes it again.
const WAIT_AFTER_MINT_MAX: Duration = Duration::from_secs(30);

/// The result of delivering one page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageResult {
    /// All intents of the page were delivered.
    Delivered,
    /// Some intents remain, and no replica has stored them.
    Failed,
    /// Some intents remain, because too few replicas have stored them.
    TooFewCopies,
}

/// The delivery state of one node.
#[derive(Clone, Debug, Default)]
pub struct Deliveries {
    /// The partitions whose latest page is in flight or has failed.
    turns: BTreeMap<PartitionId, Turn>,
    /// The partition that had the last turn.
    last: Option<PartitionId>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Turn {
    is_in_flight: bool,
    failures: u32,
    /// When the latest page began.
    began: Time,
    /// The time from then until the next page.
    wait: Duration,
}

impl Deliveries {
    /// Chooses the partition of the next page from `ready`, which must be sorted. The caller must
    /// report the result with [`Deliveries::finish`].
    pub fn start(&mut self, now: Time, ready: &[PartitionId]) -> Option<PartitionId> {
        (self.turns).retain(|id, turn| turn.is_in_flight || ready.binary_search(id).is_ok());
        if self.turns.values().filter(|turn| turn.is_in_flight).count() >= PAGES_MAX {
            return None;
        }
        let (before, after) = ready.split_at(ready.partition_point(|&id| Some(id) <= self.last));
        let is_due = |turn: &Turn| !turn.is_in_flight && turn.began.after(turn.wait) <= now;
        let mut round = after.iter().chain(before);
        let partition = *round.find(|id| self.turns.get(id).is_none_or(is_due))?;
        let turn = self.turns.entry(partition).or_default();
        (turn.is_in_flight, turn.began) = (true, now);
        self.last = Some(partition);
        Some(partition)
    }

    /// Records the end of a page. The partition backs off unless the whole page was delivered.
    pub fn finish(&mut self, partition: PartitionId, result: PageResult) {
        let wait_max = match result {
            PageResult::Delivered => {
                self.turns.remove(&partition);
                return;
            }
            PageResult::Failed => WAIT_MAX,
            PageResult::TooFewCopies => WAIT_AFTER_MINT_MAX,
        };
        if let Some(turn) = self.turns.get_mut(&partition) {
            turn.wait = wait_max.min(WAIT_MIN * (1 << turn.failures.min(10)));
            turn.is_in_flight = false;
            turn.failures = turn.failures.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn partitions_take_turns_and_a_failed_one_backs_off() {
        let ready: Vec<_> = (0..10).map(PartitionId::new).collect();
        let mut deliveries = Deliveries::default();
        let start_all = |deliveries: &mut Deliveries, now| -> Vec<u16> {
            let next = core::iter::from_fn(|| deliveries.start(now, &ready));
            next.map(PartitionId::get).collect()
        };
        let first = start_all(&mut deliveries, Time::ZERO);
        assert_eq!(first, [0, 1, 2, 3, 4, 5, 6, 7]);
        for (index, &partition) in ready[..4].iter().enumerate() {
            let result = match index {
                2 => PageResult::Delivered,
                _ => PageResult::Failed,
            };
            deliveries.finish(partition, result);
        }
        assert_eq!(start_all(&mut deliveries, Time::ZERO), [8, 9, 2]);
        assert_eq!(start_all(&mut deliveries, Time::ZERO.after(WAIT_MIN)), [3]);
    }
}
