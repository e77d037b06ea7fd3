//! Before a repair: which replicas need not be asked for pages.
//!
//! A source that has seen one write more reads its whole partition to find it, and under load there is always one on its
//! way. So the others say what they have seen, and a moment later this node does: by then that has arrived.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::topology::Witness;
use ringwood_types::{Clock, PartitionId};

use crate::anti_entropy::streaming::Word;

/// How long writes that are on their way are given.
const ARRIVE_WITHIN: Duration = Duration::from_millis(300);
/// Then nobody is spared.
const END_WITHIN: Duration = Duration::from_secs(2);
/// Checks that are under way, or wait for their repair.
const AT_ONCE_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Checks(BTreeMap<PartitionId, Check>);

#[derive(Debug)]
struct Check {
    since: Time,
    others: Vec<Word>,
    own: Own,
}

/// What this node has seen.
#[derive(Debug)]
enum Own {
    NotYet,
    Asked,
    Seen(Clock),
}

impl Checks {
    /// How many more may begin.
    pub(super) fn room(&self) -> usize {
        AT_ONCE_MAX.saturating_sub(self.0.len())
    }

    pub(super) fn has(&self, partition: PartitionId) -> bool {
        self.0.contains_key(&partition)
    }

    /// The others are asked for their word now.
    pub(super) fn begin(&mut self, now: Time, partition: PartitionId) {
        let check = Check {
            since: now,
            others: Vec::new(),
            own: Own::NotYet,
        };
        self.0.insert(partition, check);
    }

    pub(super) fn cancel(&mut self, partition: PartitionId) {
        self.0.remove(&partition);
    }

    /// A check for which this node's own word is to be asked now, and when it began.
    pub(super) fn next_own(&mut self, now: Time) -> Option<(PartitionId, Time)> {
        let is_due =
            |one: &Check| matches!(one.own, Own::NotYet) && now.since(one.since) >= ARRIVE_WITHIN;
        let (&partition, check) = self.0.iter_mut().find(|(_, one)| is_due(one))?;
        check.own = Own::Asked;
        Some((partition, check.since))
    }

    /// Takes words that were asked for by checks which began at `since`.
    pub(super) fn hear(&mut self, since: Time, is_own: bool, words: Vec<Word>) {
        for word in words {
            match self
                .0
                .get_mut(&word.partition)
                .filter(|one| one.since == since)
            {
                Some(check) if is_own => check.own = Own::Seen(word.seen),
                Some(check) => check.others.push(word),
                None => {}
            }
        }
    }

    /// The oldest check that is over, and the replicas that had nothing new.
    pub(super) fn next_ended(&mut self, now: Time) -> Option<(PartitionId, Vec<Witness>)> {
        let is_over =
            |one: &Check| matches!(one.own, Own::Seen(_)) || now.since(one.since) >= END_WITHIN;
        let over = self.0.iter().filter(|(_, one)| is_over(one));
        let (&partition, _) = over.min_by_key(|(_, one)| one.since)?;
        let Check { others, own, .. } = self.0.remove(&partition)?;
        let Own::Seen(seen) = own else {
            return Some((partition, Vec::new()));
        };
        let spared = others
            .iter()
            .filter(|word| seen.contains(&word.seen) && seen.contains(&word.taken));
        Some((partition, spared.map(|word| word.witness).collect()))
    }
}
