//! [`RevisionMap`]: converts between the revisions of a shard and those that etcd's clients see.

use bytes::Bytes;
use ringwood_strong::model::{
    Change, Compare, Comparison, Error, Event, Kind, Nested, Operand, Previous, Record, Revision,
    Step,
};
use serde::{Deserialize, Serialize};

/// A map reserves at least this many revisions ahead, and is renewed when half of them are used.
const RESERVED_MIN: u64 = 1 << 24;

/// A non-decreasing function from the revisions of one shard to those of its clients.
///
/// It has one segment for each generation that a client has seen. A revision before a segment, and after the
/// previous one, shows as the segment's first revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionMap(Vec<Segment>);

/// The `len` revisions from `start` on, which show as those from `shown` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Segment {
    start: u64,
    shown: u64,
    len: u64,
}

impl RevisionMap {
    /// Returns the map that raises the first `len` revisions by `lift` generations (`lift` × 2^48).
    pub(super) fn shifted(lift: u16, len: u64) -> Self {
        let shown = Revision::start_of(lift).get();
        Self(vec![Segment {
            start: 0,
            shown,
            len,
        }])
    }

    /// Returns the client's form of a revision of the shard.
    #[must_use]
    pub fn up(&self, revision: Revision) -> Revision {
        let revision = revision.get();
        let segment = self.segment(|one| revision < one.start + one.len);
        Revision::new(segment.shown + revision.saturating_sub(segment.start))
    }

    /// Converts a client's revision back: returns the shard's last revision that clients see as `shown`
    /// or lower, if there is one.
    #[must_use]
    pub fn down(&self, shown: Revision) -> Option<Revision> {
        let next = self.first_reaching(shown.get().saturating_add(1));
        next.checked_sub(1).map(Revision::new)
    }

    /// Returns whether a client may see `revision`.
    #[must_use]
    pub fn covers(&self, revision: Revision) -> bool {
        let last = self.0.last();
        last.is_some_and(|last| revision.get() < last.start + last.len)
    }

    /// Returns whether the map should be extended, because the shard has reached `revision`.
    #[must_use]
    pub fn is_due(&self, revision: Revision) -> bool {
        !self.covers(Revision::new(revision.get() + RESERVED_MIN / 2))
    }

    /// Returns a bound that no client has reached with this map.
    #[must_use]
    pub fn ceiling(&self) -> u64 {
        self.0.last().map_or(0, |last| last.shown + last.len)
    }

    /// Returns whether all revisions up to `last` show unchanged.
    pub(super) fn keeps(&self, last: Revision) -> bool {
        let first = self.0.first();
        first.is_some_and(|one| one.start == 0 && one.shown == 0 && one.len > last.get())
    }

    /// Reserves the revisions up to well beyond `revision`. Those of a new generation show from `floor` on.
    pub(super) fn extend(&mut self, revision: Revision, floor: u64) {
        if !self.is_due(revision) {
            return;
        }
        let start = Revision::start_of(revision.generation()).get();
        let index = revision.get() - start;
        let end = revision.get() + RESERVED_MIN.max(index / 4);
        match self.0.last_mut() {
            Some(last) if last.start + last.len > start => last.len = end - last.start,
            _ => {
                // A key of an earlier generation must not show the revision of a missing key.
                let shown = floor.max(self.ceiling()).max(start.min(1));
                let len = end - start;
                self.0.push(Segment { start, shown, len });
            }
        }
    }

    /// Makes all revisions show from `floor` on, and above all earlier ones. They keep their order.
    pub(super) fn raise(&mut self, floor: u64) {
        let mut shown = floor.max(self.ceiling());
        for segment in &mut self.0 {
            segment.shown = shown;
            shown += segment.len;
        }
    }

    /// Converts all revisions in a client's request.
    ///
    /// # Errors
    /// The request cannot be expressed in the shard's revisions.
    pub fn lower(&self, nested: &mut Nested) -> Result<(), Error> {
        for index in 0..nested.compares.len() {
            let second = self.lower_compare(&mut nested.compares[index])?;
            nested.compares.extend(second);
        }
        for step in nested.then.iter_mut().chain(&mut nested.otherwise) {
            match step {
                Step::Nested { nested } => self.lower(nested)?,
                Step::Range { read } => {
                    for (low, high) in [&mut read.created, &mut read.written] {
                        *low = Revision::new(self.first_reaching(low.get()));
                        if high.get() < u64::MAX {
                            *high = self.down(*high).unwrap_or_default();
                        }
                    }
                    if let Some(at) = &mut read.at {
                        *at = self.down(*at).unwrap_or_default();
                    }
                }
                Step::Load { item } if self.up(item.record.revision) != item.record.revision => {
                    let why = "the namespace cannot keep the revision of an imported key; import into a new one";
                    return Err(Error::invalid(why));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Converts the revisions of a record, and hides the header of a collection or a large value.
    pub fn show(&self, record: &mut Record) {
        record.revision = self.up(record.revision);
        record.created = self.up(record.created);
        if record.kind() != Kind::PLAIN {
            record.value = Bytes::new();
        }
    }

    /// Like [`show`](Self::show), for an event and its records.
    pub fn show_event(&self, event: &mut Event) {
        event.revision = self.up(event.revision);
        if let Change::Put { record } = &mut event.change {
            self.show(record);
        }
        match &mut event.previous {
            Previous::Record(record) if record.is_kept() => self.show(record),
            Previous::Record(_) => event.previous = Previous::Unknown,
            Previous::Absent | Previous::Unknown => {}
        }
    }

    /// Returns a second comparison if `compare` needs one, because its number stands for several revisions or none.
    fn lower_compare(&self, compare: &mut Compare) -> Result<Option<Compare>, Error> {
        let (Operand::Created { number } | Operand::Revision { number }) = &mut compare.operand
        else {
            return Ok(None);
        };
        let Ok(shown @ 1..) = u64::try_from(*number) else {
            return Ok(None);
        };
        // The revisions in `low..end` show as the number. A missing key has the revision 0, and stays below them.
        let [low, end] = [shown, shown + 1]
            .map(|shown| i64::try_from(self.first_reaching(shown).max(1)).unwrap_or(i64::MAX));
        *number = match compare.is {
            Comparison::Greater => end - 1,
            Comparison::Less => low,
            _ if end - low == 1 => low,
            _ if end == low => -1,
            Comparison::Equal => {
                *number = low - 1;
                compare.is = Comparison::Greater;
                let operand = match compare.operand {
                    Operand::Created { .. } => Operand::Created { number: end },
                    _ => Operand::Revision { number: end },
                };
                return Ok(Some(Compare {
                    range: compare.range.clone(),
                    is: Comparison::Less,
                    operand,
                }));
            }
            // Only a key that was written through another protocol shows such a revision.
            Comparison::NotEqual => {
                let why = "this revision stands for several writes, and supports only the comparisons =, < and >";
                return Err(Error::invalid(why));
            }
        };
        Ok(None)
    }

    /// Returns the first revision of the shard that shows as `shown` or later.
    fn first_reaching(&self, shown: u64) -> u64 {
        let mut previous_end = 0;
        for (number, one) in (1..).zip(&self.0) {
            if shown <= one.shown {
                return previous_end;
            }
            if shown < one.shown + one.len || number == self.0.len() {
                return one.start.saturating_add(shown - one.shown);
            }
            previous_end = one.start + one.len;
        }
        previous_end
    }

    /// Returns the first segment that matches, or else the last one.
    fn segment(&self, matches: impl Fn(&Segment) -> bool) -> Segment {
        let found = self.0.iter().find(|one| matches(one));
        *found.or(self.0.last()).expect("a map in use has a segment")
    }
}

#[cfg(test)]
mod tests {
    use ringwood_strong::model::KeyRange;

    use super::*;

    #[test]
    fn lowered_comparisons_agree_with_the_shown_revisions() {
        let at = |generation, index| Revision::new(Revision::start_of(generation).get() + index);
        let mut map = RevisionMap::shifted(0, 10);
        map.extend(at(17, 5), 0);
        map.extend(at(19, 5), 1 << 30);
        let indexes = [1, 2, 9, 10, 11, RESERVED_MIN + 4, RESERVED_MIN + 5, 1 << 31];
        let stored = [0, 3, 17, 18, 19].map(|one| indexes.map(|index| at(one, index)));
        for _ in 0..2 {
            let shown = Vec::from_iter(stored.iter().flatten().map(|&one| map.up(one).get()));
            assert!(shown.is_sorted() && shown[0] > 0);
            let numbers = shown.iter().flat_map(|&one| [one - 1, one, one + 1]);
            for number in numbers.map(u64::cast_signed).chain([i64::MAX]) {
                use Comparison::{Equal, Greater, Less, NotEqual};
                for is in [Equal, NotEqual, Less, Greater] {
                    let mut nested = Nested::default();
                    nested.compares.push(Compare {
                        range: KeyRange::ALL,
                        is,
                        operand: Operand::Revision { number },
                    });
                    if map.lower(&mut nested).is_err() {
                        assert_eq!(is, NotEqual);
                        continue;
                    }
                    let pairs = stored.iter().flatten().map(|&one| (one, map.up(one)));
                    for (own, shown) in pairs.chain([(Revision::NONE, Revision::NONE)]) {
                        let holds = |one: &Compare| match one.operand {
                            Operand::Revision { number } => test(one.is, own, number),
                            _ => unreachable!(),
                        };
                        let expected = test(is, shown, number);
                        assert_eq!(
                            nested.compares.iter().all(holds),
                            expected,
                            "{own} {is:?} {number}"
                        );
                    }
                }
            }
            let ceiling = map.ceiling();
            map.raise(0);
            assert_eq!(map.down(Revision::new(ceiling - 1)), None);
        }
    }

    fn test(is: Comparison, revision: Revision, number: i64) -> bool {
        is.holds(&revision.get().cast_signed(), &number)
    }
}
