//! [`DotSet`]: a compact set of the dots of one partition, used for a replica's seen-clock and purged clock.
//!
//! The counters of each incarnation are stored as ranges. Usually there is one range, which starts
//! at 1. Dots that arrive out of order form further ranges until the gaps are filled.
//!
//! # Invariants
//! - `clock-1`: the type behaves as a set: [`DotSet::merge`] is union, [`DotSet::intersection`] is
//!   intersection, [`DotSet::contains`] is inclusion, and equal sets are equal values.
//!
//! # Format
//! ```text
//! incarnations varint | incarnations × (incarnation u64 | ranges varint | ranges × (skipped varint | held varint))
//! ```
//! Incarnations are in ascending order. Each range skips `skipped` counters (0 only for the first
//! range) and then includes `held` counters (at least 1).

use alloc::vec::Vec;

use crate::bytes::{Reader, Writer};
use crate::dot::{Dot, Incarnation};
use crate::past::CausalHistory;
use crate::version::VersionVector;

/// The minimum encoded size of an incarnation with one range.
const ENTRY_LEN_MIN: usize = 8 + 1 + RANGE_LEN_MIN;
const RANGE_LEN_MIN: usize = 2;

/// A set of dots of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DotSet {
    /// Sorted by incarnation. No entry is empty.
    entries: Vec<(Incarnation, Counters)>,
}

/// Counters of one incarnation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Counters {
    /// Sorted, with a gap of at least one counter between neighbours.
    ranges: Vec<Range>,
}

/// An inclusive range of counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Range {
    first: u64,
    last: u64,
}

impl DotSet {
    /// The empty set.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            entries: Vec::new(),
        }
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns whether the set has `dot`.
    #[must_use]
    pub fn covers(&self, dot: Dot) -> bool {
        self.counters(dot.incarnation)
            .is_some_and(|counters| counters.covers(dot.counter))
    }

    /// Returns whether the set has every dot of `vector`: all counters from 1 up to each entry.
    #[must_use]
    pub fn covers_all(&self, vector: &VersionVector) -> bool {
        vector
            .iter()
            .all(|dot| self.base(dot.incarnation) >= dot.counter)
    }

    /// Returns whether the set has every dot of `past`, including the dots of other keys that its
    /// vector entries span.
    #[must_use]
    pub fn covers_past(&self, past: &CausalHistory) -> bool {
        self.covers_all(past.vector()) && past.singles().iter().all(|&dot| self.covers(dot))
    }

    /// Returns the highest counter up to which the set has all dots of `incarnation`.
    #[must_use]
    pub fn base(&self, incarnation: Incarnation) -> u64 {
        self.counters(incarnation).map_or(0, Counters::base)
    }

    /// Returns the highest counter of `incarnation` in the set, or 0 if there is none.
    #[must_use]
    pub fn last(&self, incarnation: Incarnation) -> u64 {
        let last = |counters: &Counters| counters.ranges.last().map_or(0, |range| range.last);
        self.counters(incarnation).map_or(0, last)
    }

    /// Adds `dot` and returns whether it is new. The invalid counter 0 is ignored.
    pub fn add(&mut self, dot: Dot) -> bool {
        let is_new = dot.counter > 0 && !self.covers(dot);
        if is_new {
            let at = Range {
                first: dot.counter,
                last: dot.counter,
            };
            self.entry(dot.incarnation).add(at);
        }
        is_new
    }

    /// Adds all dots of `incarnation` from 1 up to `counter`.
    pub fn add_up_to(&mut self, incarnation: Incarnation, counter: u64) {
        self.add_range(incarnation, 1, counter);
    }

    /// Adds the dots of `incarnation` from `first` to `last`. The invalid counter 0 is ignored.
    pub fn add_range(&mut self, incarnation: Incarnation, first: u64, last: u64) {
        let first = first.max(1);
        if first <= last {
            self.entry(incarnation).add(Range { first, last });
        }
    }

    /// Adds every dot of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (incarnation, counters) in &other.entries {
            let mine = self.entry(*incarnation);
            for &range in &counters.ranges {
                mine.add(range);
            }
        }
    }

    /// Returns the dots that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let both = self.entries.iter().filter_map(|(incarnation, mine)| {
            let both = mine.intersection(other.counters(*incarnation)?);
            (!both.ranges.is_empty()).then_some((*incarnation, both))
        });
        Self {
            entries: both.collect(),
        }
    }

    /// Returns the dots that are not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        rest.entries.retain_mut(|(incarnation, mine)| {
            if let Some(theirs) = other.counters(*incarnation) {
                *mine = mine.intersection(&theirs.complement());
            }
            !mine.ranges.is_empty()
        });
        rest
    }

    /// Returns whether the set has every dot of `other`.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        other.entries.iter().all(|(incarnation, theirs)| {
            let mine = self.counters(*incarnation);
            mine.is_some_and(|mine| mine.contains(theirs))
        })
    }

    /// Removes all dots of `incarnation`.
    pub fn forget(&mut self, incarnation: Incarnation) {
        self.entries.retain(|(one, _)| *one != incarnation);
    }

    /// Returns the subset that belongs to `incarnation`.
    #[must_use]
    pub fn of(&self, incarnation: Incarnation) -> Self {
        let mine = self.entries.iter().filter(|(one, _)| *one == incarnation);
        Self {
            entries: mine.cloned().collect(),
        }
    }

    /// Returns the incarnations that have dots in the set, sorted.
    pub fn incarnations(&self) -> impl ExactSizeIterator<Item = Incarnation> + '_ {
        self.entries.iter().map(|(incarnation, _)| *incarnation)
    }

    /// Appends the encoding.
    pub fn write(&self, to: &mut Writer) {
        to.varint(self.entries.len() as u64);
        for (incarnation, counters) in &self.entries {
            to.u64(incarnation.get());
            counters.write(to);
        }
    }

    /// Decodes a set from the front of `from`. Returns `None` if the bytes are malformed.
    #[must_use]
    pub fn read(from: &mut Reader<'_>) -> Option<Self> {
        let count = from.short_count(ENTRY_LEN_MIN)?;
        let mut entries: Vec<(Incarnation, Counters)> = Vec::with_capacity(count);
        for _ in 0..count {
            let incarnation = Incarnation::new(from.u64()?);
            if entries.last().is_some_and(|(last, _)| *last >= incarnation) {
                return None;
            }
            entries.push((incarnation, Counters::read(from)?));
        }
        Some(Self { entries })
    }

    fn find(&self, incarnation: Incarnation) -> Result<usize, usize> {
        self.entries
            .binary_search_by_key(&incarnation, |entry| entry.0)
    }

    fn counters(&self, incarnation: Incarnation) -> Option<&Counters> {
        let at = self.find(incarnation).ok()?;
        Some(&self.entries[at].1)
    }

    /// Returns the entry of `incarnation`, creating it if necessary. The caller must leave it
    /// non-empty.
    fn entry(&mut self, incarnation: Incarnation) -> &mut Counters {
        let at = self.find(incarnation).unwrap_or_else(|at| {
            self.entries.insert(at, (incarnation, Counters::default()));
            at
        });
        &mut self.entries[at].1
    }
}

impl FromIterator<Dot> for DotSet {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut clock = Self::new();
        dots.into_iter().for_each(|dot| {
            clock.add(dot);
        });
        clock
    }
}

impl Counters {
    fn base(&self) -> u64 {
        let first = self.ranges.first().filter(|range| range.first == 1);
        first.map_or(0, |range| range.last)
    }

    fn covers(&self, counter: u64) -> bool {
        let at = self.ranges.partition_point(|range| range.last < counter);
        let range = self.ranges.get(at);
        range.is_some_and(|range| range.first <= counter)
    }

    fn add(&mut self, added: Range) {
        let Range { first, last } = added;
        // Merge all ranges that overlap or touch the new one.
        let start = self.ranges.partition_point(|range| range.last < first - 1);
        let behind = last.saturating_add(1);
        let touched = self.ranges[start..].partition_point(|range| range.first <= behind);
        let end = start + touched;
        let union = match self.ranges.get(start..end) {
            Some([one, .., other]) => Range {
                first: first.min(one.first),
                last: last.max(other.last),
            },
            Some([one]) => Range {
                first: first.min(one.first),
                last: last.max(one.last),
            },
            _ => added,
        };
        if end == start + 1 {
            self.ranges[start] = union; // the usual case moves nothing
        } else {
            self.ranges.splice(start..end, [union]);
        }
        debug_assert!(
            self.ranges[start.saturating_sub(1)..self.ranges.len().min(start + 2)]
                .is_sorted_by(|a, b| a.last < b.first - 1),
            "clock-1: ranges are sorted and have gaps between them"
        );
    }

    fn complement(&self) -> Self {
        let firsts = (self.ranges.iter()).filter_map(|range| range.last.checked_add(1));
        let lasts = self.ranges.iter().map(|range| range.first - 1);
        let gaps = [1].into_iter().chain(firsts).zip(lasts.chain([u64::MAX]));
        let gaps = gaps.filter(|(first, last)| first <= last);
        Self {
            ranges: gaps.map(|(first, last)| Range { first, last }).collect(),
        }
    }

    fn intersection(&self, other: &Self) -> Self {
        let mut ranges = Vec::new();
        let (mut mine, mut theirs) = (
            self.ranges.iter().peekable(),
            other.ranges.iter().peekable(),
        );
        while let (Some(a), Some(b)) = (mine.peek(), theirs.peek()) {
            let both = Range {
                first: a.first.max(b.first),
                last: a.last.min(b.last),
            };
            if both.first <= both.last {
                ranges.push(both);
            }
            if a.last <= b.last {
                mine.next();
            } else {
                theirs.next();
            }
        }
        Self { ranges }
    }

    fn contains(&self, other: &Self) -> bool {
        other.ranges.iter().all(|range| {
            let at = self.ranges.partition_point(|mine| mine.last < range.last);
            self.ranges
                .get(at)
                .is_some_and(|mine| mine.first <= range.first)
        })
    }

    fn write(&self, to: &mut Writer) {
        to.varint(self.ranges.len() as u64);
        let mut end = 0;
        for range in &self.ranges {
            to.varint(range.first - end - 1);
            to.varint(range.last - range.first + 1);
            end = range.last;
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let count = from.short_count(RANGE_LEN_MIN).filter(|count| *count > 0)?;
        let mut ranges: Vec<Range> = Vec::with_capacity(count);
        let mut end = 0_u64;
        for at in 0..count {
            let skipped = from.varint()?;
            let held = from.varint()?;
            if held == 0 || at > 0 && skipped == 0 {
                return None;
            }
            let first = end.checked_add(skipped)?.checked_add(1)?;
            let last = first.checked_add(held - 1)?;
            ranges.push(Range { first, last });
            end = last;
        }
        Some(Self { ranges })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use proptest::prelude::*;

    type Set = BTreeSet<(u64, u64)>;

    fn dot(incarnation: u64, counter: u64) -> Dot {
        Dot {
            incarnation: Incarnation::new(incarnation),
            counter,
        }
    }

    fn sets() -> impl Strategy<Value = Set> {
        proptest::collection::btree_set((0u64..3, 1u64..14), 0..24)
    }

    fn clock(set: &Set) -> DotSet {
        set.iter().map(|&(i, c)| dot(i, c)).collect()
    }

    fn encoded(clock: &DotSet) -> Vec<u8> {
        let mut writer = Writer::new();
        clock.write(&mut writer);
        writer.into_vec()
    }

    proptest! {
        #[test]
        fn clock_1_a_clock_is_a_set(a in sets(), b in sets(), shuffled in any::<prop::sample::Index>()) {
            let (x, y) = (clock(&a), clock(&b));
            let mut merged = x.clone();
            merged.merge(&y);
            prop_assert_eq!(&merged, &clock(&(&a | &b)));
            prop_assert_eq!(x.intersection(&y), clock(&(&a & &b)));
            prop_assert_eq!(x.difference(&y), clock(&(&a - &b)));
            prop_assert_eq!(x.contains(&y), a.is_superset(&b));
            prop_assert_eq!(x == y, a == b);
            prop_assert_eq!(x.is_empty(), a.is_empty());
            for (i, c) in (0..4).flat_map(|i| (0..16).map(move |c| (i, c))) {
                prop_assert_eq!(x.covers(dot(i, c)), a.contains(&(i, c)));
                let mut more = x.clone();
                prop_assert_eq!(more.add(dot(i, c)), c > 0 && !a.contains(&(i, c)));
                let mut up_to = x.clone();
                up_to.add_up_to(Incarnation::new(i), c);
                let all = (1..=c).map(|c| (i, c)).collect();
                prop_assert_eq!(up_to, clock(&(&a | &all)));
            }
            for i in 0..4 {
                let incarnation = Incarnation::new(i);
                let mine: BTreeSet<u64> = a.iter().filter(|one| one.0 == i).map(|one| one.1).collect();
                let base = (1..).take_while(|c| mine.contains(c)).last().unwrap_or(0);
                prop_assert_eq!(x.base(incarnation), base);
                prop_assert_eq!(x.last(incarnation), mine.last().copied().unwrap_or(0));
                let mut rest = x.clone();
                rest.forget(incarnation);
                let others = a.iter().copied().filter(|one| one.0 != i).collect();
                prop_assert_eq!(&rest, &clock(&others));
                rest.merge(&x.of(incarnation));
                prop_assert_eq!(&rest, &x);
            }
            // The order of insertion does not matter.
            let mut dots: Vec<Dot> = a.iter().map(|&(i, c)| dot(i, c)).collect();
            if !dots.is_empty() {
                let at = shuffled.index(dots.len());
                dots.rotate_left(at);
            }
            prop_assert_eq!(dots.into_iter().rev().collect::<DotSet>(), x);
        }

        #[test]
        fn a_vector_is_covered_with_everything_before(a in sets(), vector in crate::version::tests::vectors()) {
            let all = vector.iter().all(|last| {
                (1..=last.counter).all(|counter| a.contains(&(last.incarnation.get(), counter)))
            });
            prop_assert_eq!(clock(&a).covers_all(&vector), all);
        }

        #[test]
        fn a_clock_is_read_back_and_no_other_bytes_stand_for_it(a in sets(), bytes: Vec<u8>) {
            let x = clock(&a);
            let stored = encoded(&x);
            let mut reader = Reader(&stored);
            prop_assert_eq!(DotSet::read(&mut reader), Some(x));
            prop_assert!(reader.is_empty());
            for cut in 0..stored.len() {
                prop_assert_eq!(DotSet::read(&mut Reader(&stored[..cut])), None);
            }
            let mut reader = Reader(&bytes);
            if let Some(found) = DotSet::read(&mut reader) {
                let len = bytes.len() - reader.0.len();
                prop_assert_eq!(&encoded(&found)[..], &bytes[..len]);
            }
        }
    }

    #[test]
    fn handles_the_maximum_counter() {
        let mut clock = DotSet::new();
        assert!(clock.add(dot(1, u64::MAX)));
        clock.add_up_to(Incarnation::new(1), 3);
        assert!(clock.add(dot(1, u64::MAX - 1)));
        assert_eq!(clock.last(Incarnation::new(1)), u64::MAX);
        let stored = encoded(&clock);
        assert_eq!(DotSet::read(&mut Reader(&stored)), Some(clock));
    }
}
