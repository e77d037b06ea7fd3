//! Schedules tombstone GC: purges the tombstones and expired versions that all replicas have seen.
//!
//! A repair establishes how much all replicas of a partition have seen. After a delay for reads in
//! flight, the partition joins a round-robin queue. A purge reads the changes since the last one, or
//! every record in case of doubt, so it runs one span at a time and at a low rate. Records that it removes are read only once, so they count at the
//! full streaming rate.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_types::PartitionId;

use super::interface::Effect;
use super::scrubs::{THROUGHPUT_DIVISOR, pause_after};
use crate::storage::{PartitionKey, PurgeProgress, StableClocks};

/// How long a tombstone is kept after all replicas have seen it, so that earlier reads can finish.
///
/// Otherwise a read could get the deleted value from one replica before the delete, and nothing
/// from another replica after the purge. It would then return the deleted value.
const READ_GRACE: Duration = Duration::from_secs(20);

/// The tombstone GC of this node's partitions.
#[derive(Debug, Default)]
pub(super) struct TombstoneGc {
    /// Purges that wait for [`READ_GRACE`], ordered by the time at which they may start.
    delayed: VecDeque<(Time, PartitionId, StableClocks)>,
    /// Purges that may start, by their position in the round.
    ready: BTreeMap<u64, (PartitionId, StableClocks)>,
    /// Maps partitions to positions. It is random for each boot, because a round can take longer
    /// than the node runs.
    stride: u64,
    /// The position of the purge in `current`.
    position: u64,
    current: Option<(PartitionId, StableClocks)>,
    /// The last key that the current purge has examined.
    after: Option<PartitionKey>,
    is_running: bool,
    paused_until: Time,
}

impl TombstoneGc {
    pub(super) fn new(random: u64) -> Self {
        Self {
            stride: random | 1,
            ..Self::default()
        }
    }

    /// Schedules a purge. All replicas of the partition are now known to have seen `stable`.
    pub(super) fn allow(&mut self, now: Time, partition: PartitionId, stable: StableClocks) {
        self.delayed
            .push_back((now.after(READ_GRACE), partition, stable));
    }

    /// Starts the next span if one is due.
    pub(super) fn next(&mut self, now: Time) -> Option<Effect> {
        let due = self.delayed.partition_point(|(from, ..)| *from <= now);
        for (_, partition, stable) in self.delayed.drain(..due) {
            let position = self.stride.wrapping_mul(partition.get().into());
            // The empty clocks of an incomplete repair must not displace a purge that is waiting.
            let is_waiting = |(_, old): &(_, StableClocks)| old.epoch == stable.epoch;
            if !(stable.seen.is_empty() && self.ready.get(&position).is_some_and(is_waiting)) {
                self.ready.insert(position, (partition, stable));
            }
        }
        if self.is_running || now < self.paused_until {
            return None;
        }
        if self.after.is_none() {
            let mut round = self
                .ready
                .range(self.position.wrapping_add(1)..)
                .chain(&self.ready);
            self.position = *round.next()?.0;
            self.current = self.ready.remove(&self.position);
        }
        let (partition, stable) = self.current.clone()?;
        self.is_running = true;
        Some(Effect::Purge {
            partition,
            stable,
            after: self.after.take(),
        })
    }

    /// Records the result of a span.
    pub(super) fn on_span(&mut self, now: Time, span: PurgeProgress, throughput: u64) {
        self.is_running = false;
        let kept = pause_after(span.len.saturating_sub(span.purged_len), throughput);
        let purged = pause_after(span.purged_len, throughput) / THROUGHPUT_DIVISOR;
        self.paused_until = now.after(kept + purged);
        self.after = span.up_to;
    }
}

#[cfg(test)]
mod tests {
    use ringwood_protocol::topology::Settings;
    use ringwood_types::{DotSet, Epoch, Hlc, NamespaceId};

    use super::*;

    #[test]
    fn purges_one_span_at_a_time_with_the_latest_state_and_a_pause() {
        let at = |seconds| Time::ZERO.after(Duration::from_secs(seconds));
        let next = |gc: &mut TombstoneGc, seconds| match gc.next(at(seconds))? {
            Effect::Purge {
                partition,
                stable,
                after,
            } => Some((partition.get(), stable.epoch.get(), after)),
            other => panic!("{other:?}"),
        };
        let mut gc = TombstoneGc::new(1);
        for (seconds, partition) in [(0, 1), (1, 2), (2, 2), (3, 1)] {
            let stable = StableClocks {
                epoch: Epoch::new(seconds),
                seen: DotSet::new(),
                horizon: Hlc::ZERO,
                settled: DotSet::new(),
            };
            gc.allow(at(seconds), PartitionId::new(partition), stable);
        }
        assert_eq!(next(&mut gc, 19), None, "reads may be under way");
        assert_eq!(next(&mut gc, 20), Some((1, 0, None)));
        assert_eq!(next(&mut gc, 30), None, "one is running");
        let up_to = Some(PartitionKey {
            namespace: NamespaceId::new(1),
            key: "m".into(),
        });
        gc.on_span(
            at(30),
            PurgeProgress {
                keys: 1,
                len: 2750,
                purged_len: 2000,
                up_to: up_to.clone(),
            },
            1000,
        );
        assert_eq!(next(&mut gc, 37), None, "it is paused");
        for expected in [(1, 0, up_to), (2, 2, None), (1, 3, None)] {
            assert_eq!(next(&mut gc, 38), Some(expected));
            gc.on_span(at(38), PurgeProgress::default(), 1000);
        }
        assert_eq!(next(&mut gc, 38), None);
    }

    #[test]
    fn scans_follow_a_chosen_throughput_and_stay_slow_without_one() {
        let pause = |throughput| pause_after(100_000_000, throughput).as_secs();
        assert_eq!(
            [400_000_000, Settings::UNLIMITED_THROUGHPUT].map(pause),
            [2, 16]
        );
    }
}
