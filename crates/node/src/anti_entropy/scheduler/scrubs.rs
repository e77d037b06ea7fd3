//! Schedules scrubs: each partition is scrubbed daily, one span at a time and at a low rate.
//!
//! A scrub starts after a complete repair of its partition. The replicas then differ little, apart
//! from the losses that the scrub is meant to find.
//!
//! A start does not repeat the clean scrubs of the last day. A node with much data would otherwise
//! read all of it again, and one that restarts often would never reach its last partitions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::streaming::Failure;
use ringwood_protocol::topology::Settings;
use ringwood_types::PartitionId;

use super::interface::Effect;
use crate::anti_entropy::scrub::ScrubOutcome;
use crate::storage::PartitionKey;

/// The time until the next scrub of a partition in which nothing was restored.
const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// A scrub that reads fewer bytes is cheap to repeat, so its end is not recorded.
const RECORDED_LEN_MIN: u64 = 1 << 20;
/// Scrubs and tombstone GC each read at the streaming throughput divided by this number.
pub(super) const THROUGHPUT_DIVISOR: u32 = 8;

/// Returns how long to pause after reading `len` bytes. These scans are never urgent, so they pause even
/// if streaming has no limit.
pub(super) fn pause_after(len: u64, throughput: u64) -> Duration {
    let throughput = match throughput {
        Settings::UNLIMITED_THROUGHPUT.. => Settings::MODERATE_THROUGHPUT,
        limited => limited,
    };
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
    /// The ages that the scrubs of earlier boots had at `resumed_at`.
    earlier: BTreeMap<PartitionId, Duration>,
    resumed_at: Time,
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
    pub(super) fn resume(&mut self, now: Time, ages: BTreeMap<PartitionId, Duration>) {
        (self.earlier, self.resumed_at) = (ages, now);
    }

    /// Requests a scrub of the partition after its next repair.
    pub(super) fn request(&mut self, partition: PartitionId) {
        let scrub = self.partitions.entry(partition).or_default();
        (scrub.due, scrub.is_requested) = (Time::ZERO, true);
    }

    /// Queues the partition if it is due. It has just been repaired from all of its other replicas.
    pub(super) fn on_repaired(&mut self, now: Time, partition: PartitionId) {
        let scrub = self.partitions.entry(partition).or_insert_with(|| {
            let due = |&age| self.resumed_at.after(SCRUB_INTERVAL.saturating_sub(age));
            Scrub {
                due: self.earlier.get(&partition).map_or(Time::ZERO, due),
                ..Scrub::default()
            }
        });
        if scrub.due <= now && !self.queue.contains(&partition) {
            self.queue.push_back(partition);
        }
    }

    /// Returns the time since the last scrub of the partition ended.
    pub(super) fn age(&self, now: Time, partition: PartitionId) -> Option<Duration> {
        match self.partitions.get(&partition).and_then(|scrub| scrub.last) {
            Some((ended, _)) => Some(now.since(ended)),
            None => Some(*self.earlier.get(&partition)? + now.since(self.resumed_at)),
        }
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

    /// Records the result of a span. Returns the record to store if the span ends a scrub.
    pub(super) fn on_span(
        &mut self,
        now: Time,
        result: Result<ScrubOutcome, Failure>,
        throughput: u64,
    ) -> Option<Effect> {
        self.is_running = false;
        // A failed scrub stays due, and is queued again by the next repair.
        let (Some(partition), Ok(span)) = (self.queue.pop_front(), result) else {
            return None;
        };
        self.paused_until = now.after(pause_after(span.len, throughput));
        let scrub = self.partitions.entry(partition).or_default();
        scrub.round.len += span.len;
        scrub.round.restored += span.restored;
        scrub.round.disputed += span.disputed;
        scrub.round.up_to = span.up_to;
        if scrub.round.up_to.is_some() {
            self.queue.push_front(partition);
            return None;
        }
        let ScrubOutcome {
            len,
            restored,
            disputed,
            ..
        } = std::mem::take(&mut scrub.round);
        // Disputes that a second round finds again are left to the operator.
        let before = scrub.last.replace((now, disputed));
        let is_settled = disputed == 0 || before.is_some_and(|(_, before)| before == disputed);
        if restored > 0 {
            tracing::warn!(%partition, keys = restored, "scrub restored versions that this node had lost without an error; check its disk and memory");
        } else if is_settled && !scrub.is_requested {
            scrub.due = now.after(SCRUB_INTERVAL);
        }
        let is_clean = restored == 0 && disputed == 0 && !scrub.is_requested;
        (len >= RECORDED_LEN_MIN).then_some(Effect::RecordScrub {
            partition,
            is_clean,
        })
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
    fn scrub_of_an_earlier_boot_is_repeated_after_a_day_or_on_request() {
        let hours = |count: u64| Duration::from_secs(3600 * count);
        for (waited, is_requested, begins) in [(3, false, false), (4, false, true), (0, true, true)]
        {
            let (mut scrubs, now) = (Scrubs::default(), Time::ZERO.after(hours(waited)));
            scrubs.resume(Time::ZERO, [(PARTITION, hours(20))].into());
            if is_requested {
                scrubs.request(PARTITION);
            }
            scrubs.on_repaired(now, PARTITION);
            assert_eq!(scrubs.next(now).is_some(), begins);
            assert_eq!(scrubs.age(now, PARTITION), Some(hours(20 + waited)));
        }
    }

    #[test]
    fn scrub_with_findings_is_not_recorded_as_clean() {
        for (restored, disputed, expected) in [(0, 0, true), (1, 0, false), (0, 1, false)] {
            let mut scrubs = Scrubs::default();
            scrubs.on_repaired(Time::ZERO, PARTITION);
            let found = ScrubOutcome {
                up_to: None,
                len: RECORDED_LEN_MIN,
                restored,
                disputed,
            };
            let Some(Effect::RecordScrub { is_clean, .. }) =
                scrubs.on_span(Time::ZERO, Ok(found), 1)
            else {
                panic!("the scrub was not recorded");
            };
            assert_eq!(is_clean, expected);
        }
    }

    #[test]
    fn scrub_requested_during_a_scrub_runs_after_it() {
        let mut scrubs = Scrubs::default();
        assert!(round(&mut scrubs, 0, |scrubs| scrubs.request(PARTITION)));
        assert!(round(&mut scrubs, 0, |_| {}));
        assert!(!round(&mut scrubs, 0, |_| {}));
    }
}
