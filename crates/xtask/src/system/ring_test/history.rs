//! The model of a key with a single writer: the values that a read may return.
//!
//! A write may be read until a later write has certainly superseded it. A write acknowledged at
//! `quorum` supersedes earlier ones for quorum reads, and one acknowledged at `all` also for reads
//! at `one`. A write at `one` may be lost with a disk, so it is treated as having an unknown
//! outcome. The nodes and the clients use the same clock.

use super::clock::Millis;
use super::requests::{Level, Outcome};

/// How far a node's time may be ahead: five seconds after a start (`expiry-1`), plus a margin of
/// one second.
const AHEAD: Millis = 6000;
/// How far a node's time may appear to be behind.
const BEHIND: Millis = 1000;

/// A write by the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Written {
    /// The number of the value, and its TTL in seconds.
    Put(u64, Option<u64>),
    Delete,
}

/// A value that was read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Found {
    pub(super) number: u64,
    pub(super) expires_at: Option<Millis>,
}

/// The consistency level of a request, and its start and end times.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    pub(super) level: Level,
    pub(super) sent: Millis,
    pub(super) ended: Millis,
}

/// The writes of a key that may still be the latest on some replica.
#[derive(Debug)]
pub(super) struct History(Vec<Write>);

#[derive(Debug)]
struct Write {
    written: Written,
    sent: Millis,
    /// The latest time at which the write can have been assigned its version.
    ended: Millis,
    /// Writes sent at or after this time are ordered after this one.
    ordered_from: Millis,
    /// Whether every quorum holds a later write.
    is_stale: bool,
}

impl Default for History {
    fn default() -> Self {
        Self(vec![Write {
            written: Written::Delete,
            sent: 0,
            ended: 0,
            ordered_from: 0,
            is_stale: false,
        }])
    }
}

impl History {
    pub(super) fn wrote(&mut self, written: Written, asked: Asked, outcome: Outcome) {
        let (ended, ordered_from) = match (outcome, asked.level) {
            (Outcome::NotApplied, _) => return,
            (Outcome::GivenUp, _) => (Millis::MAX, Millis::MAX),
            // The write may not have reached a quorum, so only the clocks determine its order.
            (Outcome::Unknown, _) | (_, Level::One) => (asked.ended, asked.ended + AHEAD),
            (Outcome::Applied, level) => {
                for earlier in &mut self.0 {
                    earlier.is_stale |= earlier.ordered_from <= asked.sent;
                }
                self.0.retain(|one| level != Level::All || !one.is_stale);
                (asked.ended, 0)
            }
        };
        self.0.push(Write {
            written,
            sent: asked.sent,
            ended,
            ordered_from,
            is_stale: false,
        });
    }

    /// Returns when the last write was sent, or 0 if there was none.
    pub(super) fn written_at(&self) -> Millis {
        self.0.last().map_or(0, |last| last.sent)
    }

    pub(super) fn allows(&self, read: Option<Found>, asked: Asked) -> bool {
        let mut writes = self.0.iter();
        writes.any(|one| (asked.level == Level::One || !one.is_stale) && one.shows(read, asked))
    }
}

impl Write {
    /// Whether a replica that holds this write may return `read`.
    fn shows(&self, read: Option<Found>, asked: Asked) -> bool {
        let Written::Put(number, seconds) = self.written else {
            return read.is_none();
        };
        let Some(life) = seconds.map(|seconds| seconds * 1000) else {
            return read.is_some_and(|read| read.number == number && read.expires_at.is_none());
        };
        let earliest = (self.sent + life).saturating_sub(BEHIND);
        let latest = self.ended.saturating_add(life + AHEAD);
        let lives = |until| (earliest..=latest).contains(&until) && asked.sent < until + BEHIND;
        match read {
            Some(read) => read.number == number && read.expires_at.is_some_and(lives),
            None => earliest <= asked.ended + AHEAD,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Level::{All, One, Quorum};
    use super::Outcome::{Applied, GivenUp, NotApplied, Unknown};
    use super::*;

    fn at(level: Level, second: u64) -> Asked {
        let (sent, ended) = (second * 1000, second * 1000);
        Asked { level, sent, ended }
    }

    const fn put(number: u64) -> Written {
        Written::Put(number, None)
    }

    /// Returns the value numbers that may be read, with 0 for no value.
    fn allowed(history: &History, level: Level) -> Vec<u64> {
        let expires_at = None;
        let read = |number| (number > 0).then_some(Found { number, expires_at });
        let allows = |number: &u64| history.allows(read(*number), at(level, 100));
        (0..9).filter(allows).collect()
    }

    #[test]
    fn only_what_was_not_overwritten_may_be_read() {
        let mut history = History::default();
        assert_eq!(allowed(&history, Quorum), [0]);
        for (number, outcome) in [(1, Applied), (2, NotApplied), (3, Unknown), (4, GivenUp)] {
            history.wrote(put(number), at(Quorum, 10), outcome);
        }
        assert_eq!(allowed(&history, Quorum), [1, 3, 4]);
        history.wrote(put(5), at(Quorum, 11), Applied);
        assert_eq!(allowed(&history, Quorum), [3, 4, 5]);
        history.wrote(Written::Delete, at(Quorum, 20), Applied);
        assert_eq!(allowed(&history, Quorum), [0, 4]);
    }

    #[test]
    fn one_replica_is_held_to_what_all_have_acknowledged() {
        let mut history = History::default();
        history.wrote(put(1), at(Quorum, 10), Applied);
        assert_eq!(allowed(&history, One), [0, 1]);
        history.wrote(put(2), at(All, 10), Applied);
        assert_eq!(allowed(&history, One), [2]);
        history.wrote(put(3), at(One, 10), Applied);
        assert_eq!(allowed(&history, All), [2, 3]);
        history.wrote(put(4), at(Quorum, 20), Applied);
        assert_eq!(allowed(&history, Quorum), [4]);
        assert_eq!(allowed(&history, One), [2, 3, 4]);
    }

    #[test]
    fn a_value_stays_for_its_time_and_no_longer() {
        let mut history = History::default();
        history.wrote(Written::Put(1, Some(20)), at(Quorum, 10), Applied);
        let found = |expires_at| {
            Some(Found {
                number: 1,
                expires_at,
            })
        };
        let allows = |read, second| history.allows(read, at(Quorum, second));
        assert!(allows(found(Some(30_000)), 29) && !allows(found(Some(30_000)), 31));
        assert!(!allows(None, 22) && allows(None, 29));
        for expires_at in [None, Some(20_000), Some(40_000)] {
            assert!(!allows(found(expires_at), 11), "{expires_at:?}");
        }
    }
}
