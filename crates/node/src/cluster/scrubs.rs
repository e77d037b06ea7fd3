//! When partitions are audited: one span at a time, slowly, and behind a repair, so that little differs but what should not.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::transfer::Failure;
use ringwood_types::PartitionId;

use super::Cluster;
use super::interface::Effect;
use crate::anti_entropy::scrub::Audited;
use crate::storage::KeyAt;

/// How long a partition is left alone in which nothing was wrong.
const AUDIT_EVERY: Duration = Duration::from_secs(24 * 3600);
/// An audit reads with this part of the throughput of streams, and so does a purge.
const PARTS_OF_THROUGHPUT: u32 = 8;

/// How long the disk is left alone once so many bytes were read.
pub(super) fn rest_after(len: u64, throughput: u64) -> Duration {
    Duration::from_micros(len.saturating_mul(1_000_000) / throughput.max(1)) * PARTS_OF_THROUGHPUT
}

/// Audits of this node's partitions.
#[derive(Debug, Default)]
pub(super) struct Audits {
    partitions: BTreeMap<PartitionId, Audit>,
    /// Those that are due and were repaired; it is the first one's turn.
    queue: VecDeque<PartitionId>,
    is_running: bool,
    rests_until: Time,
}

#[derive(Debug, Default)]
struct Audit {
    due: Time,
    /// Whether somebody has asked for one since this round began.
    is_wanted: bool,
    /// What has come of the spans of this round; one that breaks off goes on behind them.
    round: Audited,
    /// When the last round ended, and how many keys it left disputed.
    last: Option<(Time, u64)>,
}

impl Audits {
    /// The partition is audited behind its next repair.
    pub(super) fn want(&mut self, partition: PartitionId) {
        let audit = self.partitions.entry(partition).or_default();
        (audit.due, audit.is_wanted) = (Time::ZERO, true);
    }

    /// The partition was repaired from all its other replicas.
    pub(super) fn repaired(&mut self, now: Time, partition: PartitionId) {
        let audit = self.partitions.entry(partition).or_default();
        if audit.due <= now && !self.queue.contains(&partition) {
            self.queue.push_back(partition);
        }
    }

    pub(super) fn keep(&mut self, mine: &BTreeSet<PartitionId>) {
        self.partitions.retain(|id, _| mine.contains(id));
    }

    fn next(&mut self, now: Time) -> Option<(PartitionId, Option<KeyAt>)> {
        let is_free = !self.is_running && self.rests_until <= now;
        let partition = *self.queue.front().filter(|_| is_free)?;
        self.is_running = true;
        let audit = self.partitions.entry(partition).or_default();
        audit.is_wanted &= audit.round.up_to.is_some();
        Some((partition, audit.round.up_to.clone()))
    }

    fn ended(&mut self, now: Time, result: Result<Audited, Failure>, throughput: u64) {
        self.is_running = false;
        // One that has failed is still due when it is repaired next.
        let (Some(partition), Ok(span)) = (self.queue.pop_front(), result) else {
            return;
        };
        self.rests_until = now.after(rest_after(span.len, throughput));
        let audit = self.partitions.entry(partition).or_default();
        audit.round.mended += span.mended;
        audit.round.disputed += span.disputed;
        audit.round.up_to = span.up_to;
        if audit.round.up_to.is_some() {
            return self.queue.push_front(partition);
        }
        let Audited {
            mended, disputed, ..
        } = std::mem::take(&mut audit.round);
        // A dispute that a second round finds again waits for a person.
        let before = audit.last.replace((now, disputed));
        let is_settled = disputed == 0 || before.is_some_and(|(_, before)| before == disputed);
        if mended > 0 {
            tracing::warn!(%partition, keys = mended, "this node had lost versions without a sign, and has them again: look at its disk and its memory");
        } else if is_settled && !audit.is_wanted {
            audit.due = now.after(AUDIT_EVERY);
        }
    }
}

impl Cluster {
    /// How long ago the partition of this node was audited that has waited longest; `None` where one never was since it
    /// started.
    #[must_use]
    pub fn audit_age(&self, now: Time) -> Option<Duration> {
        let mut mine = self.shared_partitions(None).into_iter();
        mine.try_fold(Duration::ZERO, |oldest, partition| {
            let (ended, _) = self.audits.partitions.get(&partition)?.last?;
            Some(oldest.max(now.since(ended)))
        })
    }

    /// Keys in which the last audits found replicas to differ, with nothing that says who is right.
    #[must_use]
    pub fn keys_disputed(&self) -> u64 {
        let last = self.audits.partitions.values().filter_map(|one| one.last);
        last.map(|(_, disputed)| disputed).sum()
    }

    pub(super) fn look_after_audits(&mut self, now: Time) {
        if let Some((partition, after)) = self.audits.next(now) {
            self.effects.push_back(Effect::Audit { partition, after });
        }
    }

    pub(super) fn audited(&mut self, now: Time, result: Result<Audited, Failure>) {
        self.audits
            .ended(now, result, self.settings.streaming_throughput);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITION: PartitionId = PartitionId::new(0);

    /// Whether a repair is followed by an audit. That finds so many disputes.
    fn round(audits: &mut Audits, disputed: u64, meanwhile: fn(&mut Audits)) -> bool {
        audits.repaired(Time::ZERO, PARTITION);
        let begins = audits.next(Time::ZERO).is_some();
        meanwhile(audits);
        let found = Audited {
            disputed,
            ..Audited::default()
        };
        audits.ended(Time::ZERO, Ok(found), 1);
        begins
    }

    #[test]
    fn a_dispute_is_looked_at_twice_and_then_left_to_a_person() {
        let mut audits = Audits::default();
        let rounds = [1, 2, 2, 2].map(|disputed| round(&mut audits, disputed, |_| {}));
        assert_eq!(rounds, [true, true, true, false]);
    }

    #[test]
    fn an_audit_that_is_asked_for_during_one_comes_behind_it() {
        let mut audits = Audits::default();
        assert!(round(&mut audits, 0, |audits| audits.want(PARTITION)));
        assert!(round(&mut audits, 0, |_| {}));
        assert!(!round(&mut audits, 0, |_| {}));
    }
}
