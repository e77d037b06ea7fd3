//! The model of a key's siblings or a set's elements, which all clients change concurrently.
//!
//! Each element is added only once. It must be present from when its addition is acknowledged until
//! a removal begins, and absent once a removal is acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use super::requests::Outcome;

/// Logical time, which advances whenever a change ends.
pub(super) type Moment = u64;

#[derive(Debug, Default)]
pub(super) struct Elements {
    now: Moment,
    all: BTreeMap<u64, Element>,
}

#[derive(Debug, Default)]
struct Element {
    acknowledged: Option<Moment>,
    /// The number of removals that are in progress or may have been applied.
    takers: usize,
    gone: Option<Moment>,
}

/// The elements that one request adds and removes.
#[derive(Debug, Default)]
pub(super) struct Change {
    pub(super) adds: Option<u64>,
    pub(super) takes: BTreeSet<u64>,
}

impl Elements {
    pub(super) fn now(&self) -> Moment {
        self.now
    }

    /// Returns the elements that must be present.
    pub(super) fn certain(&self) -> impl Iterator<Item = u64> {
        let certain = self.all.iter().filter(|(_, one)| one.is_there(self.now));
        certain.map(|(&element, _)| element)
    }

    /// Records a change before its request is sent. It may take effect from this point.
    pub(super) fn begins(&mut self, change: &Change) {
        if let Some(element) = change.adds {
            self.all.insert(element, Element::default());
        }
        for element in &change.takes {
            self.all.entry(*element).or_default().takers += 1;
        }
    }

    pub(super) fn ended(&mut self, change: &Change, outcome: Outcome) {
        self.now += 1;
        if let Some(element) = change.adds.and_then(|element| self.all.get_mut(&element)) {
            match outcome {
                Outcome::Applied => element.acknowledged = Some(self.now),
                Outcome::NotApplied => element.gone = Some(0),
                Outcome::Unknown | Outcome::GivenUp => {}
            }
        }
        for element in &change.takes {
            let element = self.all.entry(*element).or_default();
            match outcome {
                Outcome::Applied => element.gone = element.gone.or(Some(self.now)),
                Outcome::NotApplied => element.takers -= 1,
                Outcome::Unknown | Outcome::GivenUp => {}
            }
        }
    }

    /// Checks the result of a read that was sent at time `sent`, and describes any violation.
    pub(super) fn wrong(&self, sent: Moment, read: &BTreeSet<u64>) -> Option<String> {
        let strange = read.iter().find(|element| !self.all.contains_key(element));
        let lost = || {
            let mut there = self.all.iter().filter(|(_, one)| one.is_there(sent));
            there.find(|(element, _)| !read.contains(element))
        };
        let back = || {
            let is_gone = |one: &&Element| one.gone.is_some_and(|gone| gone <= sent);
            let gone = |element: &&u64| self.all.get(element).filter(is_gone).is_some();
            read.iter().find(gone)
        };
        if let Some(element) = strange {
            return Some(format!("{element} was never written"));
        }
        if let Some((element, one)) = lost() {
            return Some(format!("{element} is not there: {one:?}"));
        }
        back().map(|element| format!("{element} is there: {:?}", self.all[element]))
    }
}

impl Element {
    /// Whether a read that was sent at time `since` must return this element.
    fn is_there(&self, since: Moment) -> bool {
        let is_acknowledged = self.acknowledged.is_some_and(|moment| moment <= since);
        is_acknowledged && self.takers == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adds(element: u64) -> Change {
        Change {
            adds: Some(element),
            ..Change::default()
        }
    }

    fn takes(element: u64) -> Change {
        Change {
            takes: [element].into(),
            ..Change::default()
        }
    }

    fn done(elements: &mut Elements, change: &Change, outcome: Outcome) {
        elements.begins(change);
        elements.ended(change, outcome);
    }

    /// Whether a read that is sent now may return exactly these elements.
    fn allowed(elements: &Elements, read: &[u64]) -> bool {
        let read = read.iter().copied().collect();
        elements.wrong(elements.now(), &read).is_none()
    }

    #[test]
    fn what_was_acknowledged_stays_until_somebody_takes_it() {
        let mut elements = Elements::default();
        assert!(allowed(&elements, &[]) && !allowed(&elements, &[1]));
        done(&mut elements, &adds(1), Outcome::Applied);
        assert!(allowed(&elements, &[1]) && !allowed(&elements, &[]));
        done(&mut elements, &takes(1), Outcome::NotApplied);
        assert!(!allowed(&elements, &[]));
        elements.begins(&takes(1));
        assert!(allowed(&elements, &[1]) && allowed(&elements, &[]));
        elements.ended(&takes(1), Outcome::Applied);
        assert!(allowed(&elements, &[]) && !allowed(&elements, &[1]));
    }

    #[test]
    fn what_nobody_knows_of_may_be_there_or_not() {
        let mut elements = Elements::default();
        done(&mut elements, &adds(1), Outcome::Unknown);
        done(&mut elements, &adds(2), Outcome::NotApplied);
        done(&mut elements, &adds(3), Outcome::Applied);
        done(&mut elements, &takes(3), Outcome::GivenUp);
        for read in [&[][..], &[1], &[3], &[1, 3]] {
            assert!(allowed(&elements, read), "{read:?}");
        }
        assert!(!allowed(&elements, &[2]));
        assert_eq!(elements.certain().count(), 0);
    }

    #[test]
    fn a_read_is_held_to_what_was_so_when_it_was_sent() {
        let mut elements = Elements::default();
        done(&mut elements, &adds(1), Outcome::Applied);
        let sent = elements.now();
        done(&mut elements, &adds(2), Outcome::Applied);
        done(&mut elements, &takes(1), Outcome::Applied);
        for read in [&[][..], &[1], &[2], &[1, 2]] {
            let read = read.iter().copied().collect();
            assert_eq!(elements.wrong(sent, &read), None);
        }
    }
}
