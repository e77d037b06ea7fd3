//! Schedules scrubs: each partition is scrubbed daily, one span at a time and at a low rate.
//!
//! A scrub starts after a complete repair of its partition. The replicas then differ little, apart
//! from the losses that the scrub is meant to find.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::streaming::Failure;
use ringwood_types::PartitionId;

use crate::anti_entropy::scrub::ScrubOutcome;
use crate::storage::PartitionKey;

/// The time until the next scrub of a partition in which nothing was restored.
const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Scrubs and tombstone GC each read at the streaming throughput divided by this number.
pub(super) const THROUGHPUT_DIVISOR: u32 = 8;

/// Returns how long to pause after reading `len` bytes.
pub(super) fn pause_after(len: u64, throughput: u64) -> Duration {
    Duration::from_micros(len.saturating_mul(1_000_000) / throughput.max(1)) * THROUGHPUT_DIVISOR
}

/// The scrubs of this node's partitions.
#[derive(Debug, Default)]
pub(super) struct Scrubs {
    partitions: BTreeMap<PartitionId, Scrub>,
    /// Partitions that are due and have been repaired. The first one is being scrubbed.
    queue: VecDeque<PartitionId>,
    is_running: bool,
    paused_until: Time,
}

#[derive(Debug, Default)]
struct Scrub {
    due: Time,
    /// Whether another scrub was requested after the current round began.
    is_requested: bool,
    /// The totals of the current round. An interrupted round resumes after its last span.
    round: ScrubOutcome,
    /// When the last round ended, and how many keys it left disputed.
    last: Option<(Time, u64)>,
}

impl Scrubs {
    /// Requests a scrub of the partition after its next repair.
    pub(super) fn request(&mut self, partition: PartitionId) {
        let scrub = self.partitions.entry(partition).or_default();
        (scrub.due, scrub.is_requested) = (Time::ZERO, true);
    }

    /// Queues the partition if it is due. It has just been repaired from all of its other replicas.
    pub(super) fn on_repaired(&mut self, now: Time, partition: PartitionId) {
        let scrub = self.partitions.entry(partition).or_default();
        if scrub.due <= now && !self.queue.contains(&partition) {
            self.queue.push_back(partition);
        }
    }

    /// Returns when the last scrub of the partition ended.
    pub(super) fn completed_at(&self, partition: PartitionId) -> Option<Time> {
        let (ended, _) = self.partitions.get(&partition)?.last?;
        Some(ended)
    }

    pub(super) fn keys_disputed(&self) -> u64 {
        let last = self.partitions.values().filter_map(|one| one.last);
        last.map(|(_, disputed)| disputed).sum()
    }

    pub(super) fn retain(&mut self, mine: &BTreeSet<PartitionId>) {
        self.partitions.retain(|id, _| mine.contains(id));
    }

    /// Starts the next span if one is due. Returns its partition and the key that precedes it.
    pub(super) fn next(&mut self, now: Time) -> Option<(PartitionId, Option<PartitionKey>)> {
        let is_free = !self.is_running && self.paused_until <= now;
        let partition = *self.queue.front().filter(|_| is_free)?;
        self.is_running = true;
        let scrub = self.partitions.entry(partition).or_default();
        scrub.is_requested &= scrub.round.up_to.is_some();
        Some((partition, scrub.round.up_to.clone()))
    }

    /// Records the result of a span.
    pub(super) fn on_span(
        &mut self,
        now: Time,
        result: Result<ScrubOutcome, Failure>,
        throughput: u64,
    ) {
        self.is_running = false;
        // A failed scrub stays due, and is queued again by the next repair.
        let (Some(partition), Ok(span)) = (self.queue.pop_front(), result) else {
            return;
        };
        self.paused_until = now.after(pause_after(span.len, throughput));
        let scrub = self.partitions.entry(partition).or_default();
        scrub.round.restored += span.restored;
        scrub.round.disputed += span.disputed;
        scrub.round.up_to = span.up_to;
        if scrub.round.up_to.is_some() {
            return self.queue.push_front(partition);
        }
        let ScrubOutcome {
            restored, disputed, ..
        } = std::mem::take(&mut scrub.round);
        // Disputes that a second round finds again are left to the operator.
        let before = scrub.last.replace((now, disputed));
        let is_settled = disputed == 0 || before.is_some_and(|(_, before)| before == disputed);
        if restored > 0 {
            tracing::warn!(%partition, keys = restored, "scrub restored versions that this node had lost without an error; check its disk and memory");
        } else if is_settled && !scrub.is_requested {
            scrub.due = now.after(SCRUB_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITION: PartitionId = PartitionId::new(0);

    /// Runs a scrub that finds `disputed` keys. Returns whether the preceding repair started it.
    fn round(scrubs: &mut Scrubs, disputed: u64, meanwhile: fn(&mut Scrubs)) -> bool {
        scrubs.on_repaired(Time::ZERO, PARTITION);
        let begins = scrubs.next(Time::ZERO).is_some();
        meanwhile(scrubs);
        let found = ScrubOutcome {
            disputed,
            ..ScrubOutcome::default()
        };
        scrubs.on_span(Time::ZERO, Ok(found), 1);
        begins
    }

    #[test]
    fn dispute_is_scrubbed_twice_and_then_left_to_the_operator() {
        let mut scrubs = Scrubs::default();
        let rounds = [1, 2, 2, 2].map(|disputed| round(&mut scrubs, disputed, |_| {}));
        assert_eq!(rounds, [true, true, true, false]);
    }

    #[test]
    fn scrub_requested_during_a_scrub_runs_after_it() {
        let mut scrubs = Scrubs::default();
        assert!(round(&mut scrubs, 0, |scrubs| scrubs.request(PARTITION)));
        assert!(round(&mut scrubs, 0, |_| {}));
        assert!(!round(&mut scrubs, 0, |_| {}));
    }
}
