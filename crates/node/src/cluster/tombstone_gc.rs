//! When partitions are looked through for what may be forgotten: one span at a time, and slowly, as every record is read.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_types::PartitionId;

use super::interface::Effect;
use super::scrubs::rest_after;
use crate::storage::{KeyAt, Purged, Stable};

/// A read that had its first answer before all replicas had seen a delete is over by then. Until then it is not forgotten:
/// the read would find what was deleted at one of them, and nothing later at another.
const READS_WITHIN: Duration = Duration::from_secs(20);

/// Purges of this node's partitions.
#[derive(Debug, Default)]
pub(super) struct Purges {
    /// What may be forgotten from a moment on, in the order of these.
    early: VecDeque<(Time, PartitionId, Stable)>,
    /// What may be forgotten by now, by its place in the round.
    waiting: BTreeMap<u64, (PartitionId, Stable)>,
    /// Spreads partitions over the round, anew at each start: a round may take longer than a node runs.
    stride: u64,
    /// How far the round has come, and what is purged there.
    place: u64,
    begun: Option<(PartitionId, Stable)>,
    /// How far that has come.
    after: Option<KeyAt>,
    is_running: bool,
    rests_until: Time,
}

impl Purges {
    pub(super) fn new(random: u64) -> Self {
        Self {
            stride: random | 1,
            ..Self::default()
        }
    }

    /// All replicas of the partition have just said so.
    pub(super) fn allow(&mut self, now: Time, partition: PartitionId, stable: Stable) {
        self.early
            .push_back((now.after(READS_WITHIN), partition, stable));
    }

    pub(super) fn next(&mut self, now: Time) -> Option<Effect> {
        let due = self.early.partition_point(|(from, ..)| *from <= now);
        for (_, partition, stable) in self.early.drain(..due) {
            let place = self.stride.wrapping_mul(partition.get().into());
            self.waiting.insert(place, (partition, stable));
        }
        if self.is_running || now < self.rests_until {
            return None;
        }
        if self.after.is_none() {
            let mut round = self
                .waiting
                .range(self.place.wrapping_add(1)..)
                .chain(&self.waiting);
            self.place = *round.next()?.0;
            self.begun = self.waiting.remove(&self.place);
        }
        let (partition, stable) = self.begun.clone()?;
        self.is_running = true;
        Some(Effect::Purge {
            partition,
            stable,
            after: self.after.take(),
        })
    }

    pub(super) fn ended(&mut self, now: Time, span: Purged, throughput: u64) {
        self.is_running = false;
        self.rests_until = now.after(rest_after(span.len, throughput));
        self.after = span.up_to;
    }
}

#[cfg(test)]
mod tests {
    use ringwood_types::{Clock, Epoch, Hlc, NamespaceId};

    use super::*;

    #[test]
    fn one_span_at_a_time_is_read_by_the_latest_word_and_with_a_rest_behind_it() {
        let at = |seconds| Time::ZERO.after(Duration::from_secs(seconds));
        let next = |purges: &mut Purges, seconds| match purges.next(at(seconds))? {
            Effect::Purge {
                partition,
                stable,
                after,
            } => Some((partition.get(), stable.epoch.get(), after)),
            other => panic!("{other:?}"),
        };
        let mut purges = Purges::new(1);
        for (seconds, partition) in [(0, 1), (1, 2), (2, 2), (3, 1)] {
            let stable = Stable {
                epoch: Epoch::new(seconds),
                seen: Clock::new(),
                horizon: Hlc::ZERO,
                settled: Clock::new(),
            };
            purges.allow(at(seconds), PartitionId::new(partition), stable);
        }
        assert_eq!(next(&mut purges, 19), None, "reads may be under way");
        assert_eq!(next(&mut purges, 20), Some((1, 0, None)));
        assert_eq!(next(&mut purges, 30), None, "one is running");
        let up_to = Some(KeyAt {
            namespace: NamespaceId::new(1),
            key: "m".into(),
        });
        purges.ended(
            at(30),
            Purged {
                keys: 0,
                len: 1000,
                up_to: up_to.clone(),
            },
            1000,
        );
        assert_eq!(next(&mut purges, 37), None, "it rests");
        for expected in [(1, 0, up_to), (2, 2, None), (1, 3, None)] {
            assert_eq!(next(&mut purges, 38), Some(expected));
            purges.ended(at(38), Purged::default(), 1000);
        }
        assert_eq!(next(&mut purges, 38), None);
    }
}
