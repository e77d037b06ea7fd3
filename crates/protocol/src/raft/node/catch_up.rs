//! [`CatchUp`]: flow control for the entries that a leader sends from its disk.
//!
//! The leader reads the next chunk while earlier ones are in flight. The window starts at one chunk, and
//! grows with each acknowledgement up to [`CHUNKS_MAX`]. After a loss or a timeout, it starts again at the
//! first unacknowledged entry. The follower's progress advances only with its acknowledgements.

use alloc::collections::VecDeque;

use super::super::index::{Index, Term};
use crate::time::Time;

/// The maximum number of unacknowledged chunks per follower.
const CHUNKS_MAX: usize = 4;

/// The chunks that are on their way from the leader's disk to one follower.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct CatchUp {
    /// The first entry of the oldest chunk.
    from: Index,
    /// The entry that follows each chunk in flight.
    ends: VecDeque<Index>,
    /// The term of the last entry in flight.
    last_term: Term,
    /// Whether the caller is reading the next chunk.
    is_reading: bool,
    acknowledged: usize,
    /// The chunks count as lost unless one is acknowledged before this time.
    pub(super) until: Time,
}

impl CatchUp {
    /// Notes that the follower lacks the entry `prev`. If that borders a chunk in flight, some chunk was lost
    /// or has been overtaken.
    pub(super) fn on_rejection(&mut self, prev: Index) {
        let first = prev.next();
        if self.ends.contains(&first) || first == self.from && !self.ends.is_empty() {
            self.until = Time::ZERO;
        }
    }

    /// Returns the last entry in flight, if any.
    pub(super) fn last_sent(&self) -> Option<(Index, Term)> {
        Some((self.ends.back()?.previous(), self.last_term))
    }

    /// Returns the first entry of the next chunk.
    fn next(&self) -> Index {
        self.ends.back().copied().unwrap_or(self.from)
    }

    /// Moves the window to `from`, the first entry that the follower needs.
    pub(super) fn advance(&mut self, from: Index, is_lost: bool, until: Time) {
        if !is_lost && from > self.from && from <= self.next() {
            self.ends.retain(|&end| end > from);
            (self.from, self.until) = (from, until);
            self.acknowledged += 1;
        } else if from != self.from || is_lost {
            *self = Self {
                from,
                until,
                ..Self::default()
            };
        }
    }

    /// Returns the first entry of the chunk to read, if the window has room. The entries after `base` are
    /// in memory.
    pub(super) fn start_read(&mut self, base: Index) -> Option<Index> {
        let has_room = self.ends.len() < self.acknowledged.clamp(1, CHUNKS_MAX);
        let starts = has_room && !self.is_reading && self.next() <= base;
        self.is_reading |= starts;
        starts.then(|| self.next())
    }

    /// Adds the entries from `first` to `last` to the window. Returns `false` if it is not the expected one.
    pub(super) fn on_read(&mut self, first: Index, (last, term): (Index, Term)) -> bool {
        let is_expected = self.is_reading && first == self.next();
        if is_expected {
            self.is_reading = false;
            self.ends.push_back(last.next());
            self.last_term = term;
        }
        is_expected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The chunk with entry 4 overtakes the one with entry 3. The two responses can arrive in either order.
    #[test]
    fn rejected_chunk_is_sent_again_although_the_overtaken_one_is_acknowledged() {
        let (now, until) = (Time::from_micros(1), Time::from_micros(2));
        let acknowledge = |window: &mut CatchUp, next| {
            window.advance(Index::new(next), window.until <= now, until);
            let first = window.start_read(Index::new(4))?;
            window
                .on_read(first, (first, Term::ZERO))
                .then_some(first.get())
        };
        for is_rejection_first in [true, false] {
            let window = &mut CatchUp::default();
            assert_eq!(
                [1, 2, 3, 3].map(|next| acknowledge(window, next)),
                [1, 2, 3, 4].map(Some)
            );
            if !is_rejection_first {
                assert_eq!(acknowledge(window, 4), None);
            }
            window.on_rejection(Index::new(3));
            assert_eq!(acknowledge(window, 4), Some(4));
        }
    }
}
