//! Followers in a run (E11). Each keeps a copy of a keyspace, which it updates only with the changes
//! since its last position. It outlives restarts and power failures.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::{RangeBounds, RangeInclusive};

use ringwood_env::SeededRandom;
use ringwood_lsm::{ChangePosition, Changes, Keyspace, ReadOptions, Result, Snapshot};

use super::model::{Entry, Map};
use super::world::{Kept, World, violation};

/// The followers of one run.
pub struct Followers {
    /// Separate from the run's generator, so that a run without followers does not depend on this module.
    random: SeededRandom,
    /// The probability that a step begins or ends a read.
    chance: f64,
    /// The position and the copy of each keyspace, by its number.
    copies: BTreeMap<u32, (ChangePosition, Map)>,
    pub reading: Option<Reading>,
}

/// A read of changes. Other steps run between its snapshot and its iterators.
pub struct Reading {
    name: String,
    space: u32,
    position: ChangePosition,
    snapshot: Snapshot,
    expected: Map,
}

/// The result of a read, apart from the updated copy.
#[derive(Default)]
struct Reported {
    values: BTreeSet<Vec<u8>>,
    deletes: usize,
    range_deletes: usize,
    lacks_deletes: bool,
}

impl Followers {
    pub fn new(seed: u64) -> Self {
        let random = SeededRandom::new(seed ^ (1 << 41));
        Self {
            chance: *random.pick(&[0.0, 0.0, 0.0, 0.1, 0.5]),
            random,
            copies: BTreeMap::new(),
            reading: None,
        }
    }
}

impl World {
    /// Sometimes begins or ends a read of changes, in addition to the step that was drawn.
    pub fn follower_step(&mut self) -> Kept {
        if self.spaces.is_empty() || !self.followers.random.chance(self.followers.chance) {
            return Ok(());
        }
        if let Some(reading) = self.followers.reading.take() {
            let exists = self.spaces.get(&reading.name) == Some(&reading.space);
            return if exists { self.follow(reading) } else { Ok(()) };
        }
        let (name, space) = self.some_space();
        let position = self.space(&name).position();
        self.say(format!("follow {name} to {position:?}"));
        self.followers.reading = Some(Reading {
            name,
            space,
            position,
            snapshot: self.db().snapshot(),
            expected: self.history.visible.map(space),
        });
        Ok(())
    }

    fn follow(&mut self, reading: Reading) -> Kept {
        let keyspace = self.space(&reading.name);
        if let Some((since, copy)) = self.followers.copies.get(&reading.space).cloned() {
            self.check_changes(&keyspace, &reading, since, copy)?;
        }
        // A position may be saved only once the writes before it are durable.
        let synced = self.db().sync();
        self.poll()?;
        if self.allow("sync", synced)?.is_none() {
            return Ok(());
        }
        self.history.all_durable();
        let position = ChangePosition::from_bytes(reading.position.to_bytes());
        let random = &self.followers.random;
        let until = self.last_now + *random.pick(&[2000, 1 << 40, 1 << 40]);
        let len_max = *random.pick(&[100, 1 << 40, 1 << 40]);
        let held = match random.chance(0.8) {
            true => keyspace.hold_deletes(7, position, until, len_max),
            false => keyspace.release_deletes(7),
        };
        self.say(format!("hold until {until}, for {len_max} bytes: {held:?}"));
        self.allow("hold", held)?;
        let copy = (position, reading.expected);
        self.followers.copies.insert(reading.space, copy);
        Ok(())
    }

    fn check_changes(
        &mut self,
        keyspace: &Keyspace,
        reading: &Reading,
        since: ChangePosition,
        mut copy: Map,
    ) -> Kept {
        let random = &self.followers.random;
        let first = self.last_now + random.below(2000);
        let expiring = random
            .chance(0.3)
            .then(|| first..=first + random.below(2000));
        let middle = self.data.key(random);
        let halves = match random.chance(0.5) {
            true => (Excluded(&middle[..]), Included(&middle[..])),
            false => (Included(&middle[..]), Excluded(&middle[..])),
        };
        let options = ReadOptions {
            snapshot: Some(&reading.snapshot),
            ..ReadOptions::default()
        };
        let mut reported = Reported::default();
        let read = [(Unbounded, halves.0), (halves.1, Unbounded)].map(|range| {
            let changes = match expiring.clone() {
                Some(times) => keyspace.changes_or_expiries(since, times, range, &options),
                None => keyspace.changes_since(since, range, &options),
            };
            reported.apply(changes?, range, &mut copy, random)
        });
        for outcome in read {
            if self.allow("changes", outcome)?.is_none() {
                return Ok(());
            }
        }
        let hold = keyspace.delete_hold(7);
        let is_held = hold.is_some_and(|hold| hold.after <= since.seq());
        for (reached, what) in [
            (is_held && reported.deletes > 0, "held deletes reported"),
            (reported.range_deletes > 0, "range deletes reported"),
            (reported.lacks_deletes, "changes without all deletes"),
        ] {
            self.coverage.note_if(reached, what);
        }
        if is_held && reported.lacks_deletes {
            return violation(format!("E11: deletes are incomplete despite {hold:?}"));
        }
        let now = self.db().now();
        match reported.first_error(since, expiring, (&copy, &reading.expected), now) {
            Some((what, key)) => violation(format!("E11: {what}: {}", key.escape_ascii())),
            None => Ok(()),
        }
    }
}

impl Reported {
    fn apply(
        &mut self,
        changes: Changes,
        range: (Bound<&[u8]>, Bound<&[u8]>),
        copy: &mut Map,
        random: &SeededRandom,
    ) -> Result<()> {
        self.lacks_deletes |= !changes.has_all_deletes;
        self.range_deletes += changes.range_deletes.len();
        assert!(changes.range_deletes.is_sorted_by(|a, b| a.end < b.start));
        for deleted in &changes.range_deletes {
            assert!(range.contains(&&deleted.start[..]), "{deleted:?}");
            copy.retain(|key, _| !deleted.contains(key));
        }
        let mut keys = changes.keys.with_pauses(*random.pick(&[1, 300, u64::MAX]));
        let is_forward = random.chance(0.7);
        match is_forward {
            true => keys.seek_to_first()?,
            false => keys.seek_to_last()?,
        }
        while keys.valid() {
            let key = keys.key().to_vec();
            assert!(range.contains(&&key[..]), "{keys:?}");
            if keys.is_hidden() {
                self.deletes += 1;
                copy.remove(&key);
            } else if !keys.is_pause() {
                let entry = Entry {
                    value: keys.value().into(),
                    deadline: keys.deadline(),
                    seq: keys.seq().map(|seq| seq.get()),
                };
                assert!(self.values.insert(key.clone()), "{keys:?} is repeated");
                copy.insert(key, entry);
            }
            match is_forward {
                true => keys.next()?,
                false => keys.prev()?,
            }
        }
        Ok(())
    }

    fn first_error<'a>(
        &'a self,
        since: ChangePosition,
        expiring: Option<RangeInclusive<u64>>,
        (copy, expected): (&'a Map, &'a Map),
        now: u64,
    ) -> Option<(&'static str, &'a Vec<u8>)> {
        let expires = |entry: &Entry| {
            let both = expiring.as_ref().zip(entry.deadline);
            both.is_some_and(|(times, deadline)| times.contains(&deadline))
        };
        let live = |map: &'a Map, key| map.get(key).filter(|entry| entry.is_visible(now));
        let content = |entry: &'a Entry| (&entry.value, entry.deadline);
        copy.keys().chain(expected.keys()).find_map(|key| {
            let is_reported = self.values.contains(key);
            let what = match (live(copy, key), live(expected, key)) {
                (Some(_), None) if is_reported => "a deleted value was reported",
                (Some(_), None) if !self.lacks_deletes => "a delete is missing",
                (found, Some(entry)) if found.map(content) != Some(content(entry)) => {
                    "a change is missing"
                }
                (Some(found), _) if is_reported && !expires(found) => {
                    let is_old = found.seq <= Some(since.seq().get());
                    is_old.then_some("an unchanged key was reported")?
                }
                (_, Some(entry)) if !is_reported && expires(entry) => "an expiry is missing",
                _ => return None,
            };
            Some((what, key))
        })
    }
}
