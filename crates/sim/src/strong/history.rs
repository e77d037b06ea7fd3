//! Everything that the clients of a strong namespace have written and observed.
//!
//! Each value is checked against the other values of its key when it is observed. At the end, the
//! final state decides which writes took effect, and the committed ones must be strictly
//! serializable together with all reads.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_strong::model::{Record, Revision};

use super::Broken;
use super::invariant::{LEASES, REVISIONS, SERIALIZABILITY, TRUE_OUTCOMES};
use super::keys::Key;
use super::serializability::{self, Access, Transaction};
use crate::queue::Moment;

/// The size of an element of a list, which is a request id.
const ELEMENT_LEN: usize = size_of::<u32>();

/// The history of one run.
#[derive(Default)]
pub(super) struct History {
    last_id: u32,
    /// Reads, failed conditions and acknowledged writes.
    completed: Vec<Transaction>,
    writes: Vec<Write>,
    versions: BTreeMap<Key, Versions>,
    /// The last version of each key, from the final read.
    latest: BTreeMap<Key, u64>,
    /// The holders of each lock, by fencing token.
    tenures: BTreeMap<(Key, Revision), Tenure>,
    /// The highest revision in a response to a nested transaction.
    pub(super) nested_revision: Revision,
    pub(super) counts: Counts,
}

/// What the clients of a run achieved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Transactions whose writes were acknowledged.
    pub committed: u64,
    /// Those of them that spanned several shards.
    pub cross_shard: u64,
    /// Programs that wrote a collection and were acknowledged.
    pub programs: u64,
    /// Transactions whose outcome stayed unknown to the client.
    pub unknown: u64,
    /// Responses that replayed the result of an earlier request.
    pub replayed: u64,
    /// Scans that read one cut of all shards.
    pub cuts: u64,
    /// Keys that a client saw expire.
    pub expired: u64,
    /// Locks that were acquired.
    pub locks: u64,
    /// Events that watchers received.
    pub events: u64,
    /// Watches whose cursor was compacted.
    pub compacted: u64,
    /// Past states of keys that were compared with the model.
    pub past_reads: u64,
    /// Reads of a moment before the window.
    pub pruned: u64,
    /// Nested transactions that were compared with the model.
    pub nested: u64,
    /// Reports of progress from a fan-out.
    pub progress_reports: u64,
    /// Acknowledged deletions that followed a read of more keys than one entry can delete.
    pub large_deletions: u64,
}

/// A request to append to lists and to increment counters.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) id: u32,
    pub(super) began: Moment,
    /// The versions that its conditions require.
    pub(super) assumes: Vec<(Key, u64)>,
    /// The lists to which it appends its id, with the versions that this creates.
    pub(super) appends: Vec<(Key, u64)>,
    /// The counters and collections whose version it raises by one, from any version.
    pub(super) increments: Vec<Key>,
    pub(super) fate: Fate,
}

/// What the client knows about a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Applied,
    NotApplied,
    Unknown,
}

/// The time for which a client held a lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tenure {
    /// When the client received the token.
    pub(super) acquired: Moment,
    /// The responses to the client guarantee that it held the lock until this time.
    pub(super) guaranteed_until: Moment,
}

/// The observed versions of a list or a counter.
#[derive(Default)]
struct Versions {
    revisions: BTreeMap<u64, Revision>,
    /// The longest value of a list. Every other value must be a prefix of it.
    longest: Bytes,
}

impl History {
    /// Returns a number that is unique within the run.
    pub(super) const fn next_id(&mut self) -> u32 {
        self.last_id += 1;
        self.last_id
    }

    /// Checks a record of a list or a counter against the others, and returns its version.
    pub(super) fn observe(&mut self, key: Key, record: Option<&Record>) -> Result<u64, Broken> {
        let Some(record) = record else { return Ok(0) };
        let (value, version) = (&record.value, record.version);
        let longest = &mut self.versions.entry(key).or_default().longest;
        let fits = match key {
            Key::List(_) | Key::Collection(_) => {
                if value.len() > longest.len() && value.starts_with(longest) {
                    *longest = value.clone();
                }
                longest.starts_with(value) && value.len() as u64 == version * ELEMENT_LEN as u64
            }
            _ => *value == version.to_string(),
        };
        if !fits {
            let what = format!("{key} is {record:?}, which does not fit its other values");
            return Err((SERIALIZABILITY, what));
        }
        self.observe_revision(key, version, record.revision)?;
        Ok(version)
    }

    /// Checks that a version has only one revision, and that revisions increase with versions.
    pub(super) fn observe_revision(
        &mut self,
        key: Key,
        version: u64,
        revision: Revision,
    ) -> Result<(), Broken> {
        if revision == Revision::NONE {
            return Ok(());
        }
        let revisions = &mut self.versions.entry(key).or_default().revisions;
        let same = *revisions.entry(version).or_insert(revision);
        let before = revisions.range(..version).next_back();
        let after = revisions.range(version + 1..).next();
        if same == revision
            && before.is_none_or(|(_, &before)| before < revision)
            && after.is_none_or(|(_, &after)| revision < after)
        {
            return Ok(());
        }
        let what = format!(
            "version {version} of {key} has revisions {same} and {revision}, between {before:?} and {after:?}"
        );
        Err((REVISIONS, what))
    }

    /// Records a read, a failed condition or an acknowledged write.
    pub(super) fn complete(&mut self, id: u32, span: (Moment, Moment), accesses: Vec<Access>) {
        self.completed.push(Transaction {
            id,
            began: span.0,
            ended: Some(span.1),
            accesses,
        });
    }

    /// Returns the highest version of each list and counter that an acknowledged write has created.
    pub(super) fn acknowledged_versions(&self) -> BTreeMap<Key, u64> {
        let mut versions = BTreeMap::new();
        for access in self.completed.iter().flat_map(|one| &one.accesses) {
            if let Access::Wrote(key @ (Key::List(_) | Key::Counter(_)), version) = *access {
                let highest = versions.entry(key).or_default();
                *highest = version.max(*highest);
            }
        }
        versions
    }

    pub(super) fn add_write(&mut self, write: Write) {
        self.counts.committed += u64::from(write.fate == Fate::Applied);
        self.counts.unknown += u64::from(write.fate == Fate::Unknown);
        self.writes.push(write);
    }

    pub(super) fn add_tenure(
        &mut self,
        lock: Key,
        token: Revision,
        tenure: Tenure,
    ) -> Result<(), Broken> {
        self.counts.locks += 1;
        match self.tenures.insert((lock, token), tenure) {
            None => Ok(()),
            Some(_) => Err((LEASES, format!("two leases got token {token} of {lock}"))),
        }
    }

    /// Records the last version that `key` has in this run.
    pub(super) fn set_latest(&mut self, key: Key, version: u64) {
        self.latest.insert(key, version);
    }

    /// Runs the checks that need the final state.
    pub(super) fn check(&self) -> Result<Counts, Broken> {
        let mut transactions = self.completed.clone();
        // The least and the greatest value that each counter may have.
        let mut totals = BTreeMap::<Key, (u64, u64)>::new();
        for write in &self.writes {
            let fate = self.final_fate(write)?;
            if (write.fate, fate) == (Fate::Unknown, Fate::Applied) {
                transactions.push(Transaction {
                    id: write.id,
                    began: write.began,
                    ended: None,
                    accesses: write.accesses(),
                });
            }
            for &counter in &write.increments {
                let (least, most) = totals.entry(counter).or_default();
                *least += u64::from(fate == Fate::Applied);
                *most += u64::from(fate != Fate::NotApplied);
            }
        }
        self.check_counters(&totals)?;
        self.check_nothing_vanished()?;
        serializability::check(&transactions, &self.latest)
            .map_err(|what| (SERIALIZABILITY, what))?;
        self.check_tenures()?;
        Ok(self.counts)
    }

    /// Determines from the lists whether a write took effect, and compares that with its response.
    fn final_fate(&self, write: &Write) -> Result<Fate, Broken> {
        let is_stored = |&&(key, version): &&(Key, u64)| {
            let list = self.versions.get(&key).map(|versions| &versions.longest);
            let position = usize::try_from(version - 1).expect("a list fits in memory");
            let element = list.and_then(|list| list.chunks(ELEMENT_LEN).nth(position));
            element == Some(&write.id.to_be_bytes())
        };
        let stored = write.appends.iter().filter(is_stored).count();
        match (write.fate, stored) {
            (fate, _) if write.appends.is_empty() => Ok(fate),
            (Fate::NotApplied | Fate::Unknown, 0) => Ok(Fate::NotApplied),
            (Fate::NotApplied, _) => Err((TRUE_OUTCOMES, format!("{write:?} took effect"))),
            _ if stored == write.appends.len() => Ok(Fate::Applied),
            _ => Err((
                SERIALIZABILITY,
                format!("only {stored} lists contain {write:?}"),
            )),
        }
    }

    fn check_counters(&self, totals: &BTreeMap<Key, (u64, u64)>) -> Result<(), Broken> {
        for (key, &(least, most)) in totals {
            let value = self.latest[key];
            if !(least..=most).contains(&value) {
                let invariant = if value < least {
                    SERIALIZABILITY
                } else {
                    TRUE_OUTCOMES
                };
                let what = format!("{key} is {value} after {least} to {most} increments");
                return Err((invariant, what));
            }
        }
        Ok(())
    }

    /// Checks that no read or event showed a later version than the final one.
    fn check_nothing_vanished(&self) -> Result<(), Broken> {
        for (key, versions) in &self.versions {
            let (seen, latest) = (versions.revisions.keys().next_back(), self.latest[key]);
            if let Some(seen) = seen.filter(|&&seen| seen > latest) {
                let what = format!("{key} had version {seen}, and ends with version {latest}");
                return Err((SERIALIZABILITY, what));
            }
        }
        Ok(())
    }

    /// Checks that no client got a lock while it was guaranteed to the holder of a smaller token.
    fn check_tenures(&self) -> Result<(), Broken> {
        for (earlier, first) in &self.tenures {
            let successors = self.tenures.range(earlier..).skip(1);
            for (later, second) in successors.take_while(|(later, _)| later.0 == earlier.0) {
                if second.acquired < first.guaranteed_until {
                    let what = format!("{later:?} {second:?} overlaps {earlier:?} {first:?}");
                    return Err((LEASES, what));
                }
            }
        }
        Ok(())
    }
}

impl Write {
    /// Returns the accesses that are known without a response.
    pub(super) fn accesses(&self) -> Vec<Access> {
        let reads = (self.assumes.iter()).map(|&(key, version)| Access::Read(key, version));
        let writes = (self.appends.iter()).map(|&(key, version)| Access::Wrote(key, version));
        reads.chain(writes).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTS: [Key; 2] = [Key::List(0), Key::List(1)];
    const COUNTER: Key = Key::Counter(0);

    fn list(ids: &[u32], revision: u64) -> Record {
        Record {
            revision: Revision::new(revision),
            version: ids.len() as u64,
            value: ids.iter().flat_map(|id| id.to_be_bytes()).collect(),
            ..Record::default()
        }
    }

    /// Checks a request that appends to both lists and increments the counter. In the final state,
    /// `stored` lists contain it and the counter is `total`. Returns the violated invariant.
    fn violation(fate: Fate, stored: usize, total: u64) -> Option<u8> {
        let mut history = History::default();
        history.add_write(Write {
            id: 7,
            began: 1,
            assumes: Vec::new(),
            appends: LISTS.map(|key| (key, 1)).into(),
            increments: vec![COUNTER],
            fate,
        });
        for &key in &LISTS[..stored] {
            history.observe(key, Some(&list(&[7], 1))).unwrap();
            history.set_latest(key, 1);
        }
        history.set_latest(COUNTER, total);
        history.check().err().map(|(invariant, _)| invariant)
    }

    #[test]
    fn write_with_an_unknown_outcome_must_apply_wholly_and_once_or_not_at_all() {
        assert_eq!(violation(Fate::Unknown, 0, 0), None);
        assert_eq!(violation(Fate::Unknown, 2, 1), None);
        assert_eq!(violation(Fate::Unknown, 1, 1), Some(SERIALIZABILITY));
        assert_eq!(violation(Fate::Unknown, 2, 0), Some(SERIALIZABILITY));
        assert_eq!(violation(Fate::Unknown, 2, 2), Some(TRUE_OUTCOMES));
    }

    #[test]
    fn final_state_must_match_the_reported_outcome() {
        assert_eq!(violation(Fate::Applied, 0, 0), Some(SERIALIZABILITY));
        assert_eq!(violation(Fate::NotApplied, 2, 1), Some(TRUE_OUTCOMES));
    }

    #[test]
    fn forked_lists_and_reordered_revisions_are_rejected() {
        let mut history = History::default();
        let mut observe = |ids, revision| {
            let observed = history.observe(LISTS[0], Some(&list(ids, revision)));
            observed.map_err(|(invariant, _)| invariant)
        };
        assert_eq!(observe(&[1, 2], 5), Ok(2));
        assert_eq!(observe(&[1], 3), Ok(1));
        assert_eq!(observe(&[1, 3, 4], 9), Err(SERIALIZABILITY));
        assert_eq!(observe(&[1, 2, 4], 4), Err(REVISIONS));
    }
}
