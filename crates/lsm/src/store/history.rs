//! [`OpenHistory`]: decides whether a position is still valid, and what its sequence number misses.
//!
//! The manifest stores only the count of the last backfill and of the last removal of damage. An open
//! store also has the key ranges of the recent ones, so that they do not affect other ranges.

use std::collections::VecDeque;
use std::ops::{Bound, Range, RangeBounds, RangeInclusive};

use crate::error::{Error, Result};
use crate::key::SeqNo;
use crate::manifest::{History, LastEvents};

/// The number of events whose key ranges are kept, which bounds their memory. An older event counts for all keys.
const RECENT_MAX: usize = 4096;

/// A point in the history of one keyspace; see [`Keyspace::position`](crate::Keyspace::position).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangePosition {
    history: u64,
    /// The number of backfills and removals of damage before this position.
    events: u64,
    seq: SeqNo,
}

impl ChangePosition {
    /// The size of the encoded form, in bytes.
    pub const LEN: usize = 24;

    /// Returns the sequence number above which a write counts as a change.
    #[must_use]
    pub fn seq(self) -> SeqNo {
        self.seq
    }

    /// Moves the position back, so that the write with the number `seq` counts as a change too.
    ///
    /// Returns `None` for the number 0, which the rows of a backfill have.
    #[must_use]
    pub fn including(self, seq: SeqNo) -> Option<Self> {
        let before = SeqNo::new(seq.get().checked_sub(1)?);
        Some(Self {
            seq: self.seq.min(before),
            ..self
        })
    }

    /// Encodes the position for storage. Later releases read this form too.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::LEN] {
        let fields = [self.history, self.events, self.seq.get()].map(u64::to_le_bytes);
        std::array::from_fn(|at| fields[at / 8][at % 8])
    }

    /// Decodes the result of [`ChangePosition::to_bytes`]. A keyspace rejects other bytes when they are used.
    #[must_use]
    pub fn from_bytes(bytes: [u8; Self::LEN]) -> Self {
        let field = |at: usize| u64::from_le_bytes(bytes.as_chunks().0[at]);
        Self {
            history: field(0),
            events: field(1),
            seq: SeqNo::new(field(2).min(SeqNo::MAX.get())),
        }
    }
}

/// A change to a key range that has no sequence number.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) keys: RangeInclusive<Vec<u8>>,
    pub(crate) kind: EventKind,
}

/// The cause of an [`Event`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum EventKind {
    /// An ingestion has added rows below all existing ones. A consumer must read the range again.
    Backfill,
    /// The removal of damage has lost rows. Earlier positions in the range are invalid.
    Loss,
}

impl EventKind {
    /// Records that the event with the number `count` is the last one of this kind.
    fn set_last(self, last: &mut LastEvents, count: u64) {
        match self {
            Self::Backfill => last.backfill = count,
            Self::Loss => last.loss = count,
        }
    }
}

impl Event {
    /// Adds the event to `history`, and returns its count.
    pub(crate) fn count(&self, history: &mut History) -> u64 {
        let count = history.events() + 1;
        self.kind.set_last(&mut history.last_events, count);
        count
    }
}

/// The history of one keyspace of an open store.
#[derive(Debug)]
pub(crate) struct OpenHistory {
    /// The part that the next manifest record stores.
    pub(crate) stored: History,
    /// The recent events with their counts, oldest first.
    recent: VecDeque<(u64, Event)>,
    /// Like [`History::last_events`], for the events that `recent` lacks.
    last_without_keys: LastEvents,
    /// The sequence numbers that the last crash may have lost.
    lost: Range<SeqNo>,
}

impl OpenHistory {
    pub(crate) fn new(stored: History, lost: Range<SeqNo>) -> Self {
        Self {
            last_without_keys: stored.last_events,
            stored,
            recent: VecDeque::new(),
            lost,
        }
    }

    pub(crate) fn record(&mut self, event: Event) {
        self.recent
            .push_back((event.count(&mut self.stored), event));
        if self.recent.len() > RECENT_MAX
            && let Some((count, oldest)) = self.recent.pop_front()
        {
            oldest.kind.set_last(&mut self.last_without_keys, count);
        }
    }

    pub(crate) fn position(&self, seq: SeqNo) -> ChangePosition {
        ChangePosition {
            history: self.stored.id,
            events: self.stored.events(),
            seq,
        }
    }

    /// Fails unless `since` is a point in this history.
    pub(crate) fn check(&self, since: ChangePosition, published: SeqNo) -> Result<()> {
        let is_known = since.history == self.stored.id
            && since.events <= self.stored.events()
            && since.seq <= published
            && !self.lost.contains(&since.seq);
        is_known
            .then_some(())
            .ok_or(Error::ChangesGone { after: since.seq })
    }

    /// Returns whether no compaction can have dropped a delete above `seq`.
    pub(crate) fn keeps_all_deletes_after(&self, seq: SeqNo) -> bool {
        self.stored.dropped <= seq
    }

    /// Returns whether a backfill may have added keys from `first` up to `end`. Fails if a removal of
    /// damage may have lost some.
    pub(crate) fn is_backfilled(
        &self,
        since: ChangePosition,
        first: &[u8],
        end: Bound<&[u8]>,
    ) -> Result<bool> {
        let mut is_backfilled = self.last_without_keys.backfill > since.events;
        let mut has_loss = self.last_without_keys.loss > since.events;
        let newest_first = self.recent.iter().rev();
        for (_, event) in newest_first.take_while(|(count, _)| *count > since.events) {
            let starts_before_end = (Bound::Unbounded, end).contains(&&event.keys.start()[..]);
            let overlaps = starts_before_end && first <= &event.keys.end()[..];
            match event.kind {
                EventKind::Backfill => is_backfilled |= overlaps,
                EventKind::Loss => has_loss |= overlaps,
            }
        }
        if has_loss {
            return Err(Error::ChangesGone { after: since.seq });
        }
        Ok(is_backfilled)
    }
}
