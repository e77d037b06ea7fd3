//! Decides when applied entries leave the log.
//!
//! The history is divided into segments, each with its size and the time at which it was closed.
//! Whole segments are dropped, so the history needs a few dozen numbers however long it is.

use std::collections::VecDeque;
use std::time::Duration;

use ringwood_env::UnixMillis;
use ringwood_lsm::Batch;
use ringwood_protocol::raft::Index;
use ringwood_wire::{Encoded, encoded_fields};

use super::record::{CopyRecord, Position};
use super::{Store, decode, segments_key, unreadable};
use crate::format::Slot;
use crate::model::{Error, Now};

/// A segment is closed at this fraction of the retention time or of the size limit.
const SEGMENTS: u32 = 16;
/// The history may exceed its size limit by this factor for the sake of a follower.
const HOLD_FACTOR: u64 = 16;
/// A backup can keep entries for days. Above this number of segments, neighbours are joined.
const HELD_SEGMENTS_MAX: usize = 64;
/// While a backup has a hold, younger entries stay too. A slower backup may run beside the recovery points.
const BACKUP_MARGIN: Duration = Duration::from_secs(60 * 60);

/// The applied entries that the log of one copy retains.
#[derive(Debug, Default)]
pub(crate) struct History {
    closed: VecDeque<Segment>,
    open: Option<Segment>,
    /// Whether `closed` differs from the stored list.
    is_changed: bool,
}

#[derive(Clone, Copy, Debug)]
struct Segment {
    last: Position,
    len: u64,
    /// When the segment was closed or, if it is open, started.
    time: UnixMillis,
}

encoded_fields!(Segment { last, len, time });

/// The limits of a history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retention {
    pub(crate) time: Duration,
    pub(crate) len_max: u64,
    /// The last import of a split, and the shorter time for which the entries up to it stay.
    pub(crate) imports: (Index, Duration),
    /// The entries after this index are still needed by a follower.
    pub(crate) held_after: Option<Index>,
    /// The entries after this index stay for a backup, while the history has at most this many bytes.
    pub(crate) backup: Option<(Index, u64)>,
}

impl History {
    /// Reads the segments of a copy.
    pub(crate) fn open(store: &Store, record: &CopyRecord, now: UnixMillis) -> Result<Self, Error> {
        let row = store.log.get(&segments_key(record.slot));
        let mut closed: Vec<Segment> = match row.map_err(unreadable)? {
            Some(row) => decode("list of history segments", &row)?,
            None => Vec::new(),
        };
        let (floor, applied) = (record.floor, record.applied.position);
        closed.retain(|one| floor.index < one.last.index && one.last.index <= applied.index);
        let end = closed.last().map_or(floor, |segment| segment.last);
        let mut history = Self {
            closed: closed.into(),
            ..Self::default()
        };
        if end.index < applied.index {
            history.push(applied, 0, now);
        }
        Ok(history)
    }

    /// Adds an applied entry of `len` bytes.
    pub(crate) fn push(&mut self, last: Position, len: usize, now: UnixMillis) {
        let (time, before) = self.open.map_or((now, 0), |open| (open.time, open.len));
        let len = before + len as u64;
        self.open = Some(Segment { last, len, time });
    }

    /// Ends the open segment, so that its entries can be dropped without the later ones.
    pub(crate) fn close_segment(&mut self, time: UnixMillis) {
        if let Some(open) = self.open.take() {
            self.closed.push_back(Segment { time, ..open });
            self.is_changed = true;
        }
    }

    /// Forgets all entries, because the log has dropped them.
    pub(crate) fn clear(&mut self) {
        self.is_changed |= !self.closed.is_empty();
        self.closed.clear();
        self.open = None;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.closed.is_empty() && self.open.is_none()
    }

    /// Returns the size of the entries, in bytes.
    pub(crate) fn len(&self) -> u64 {
        let segments = self.closed.iter().chain(&self.open);
        segments.map(|segment| segment.len).sum()
    }

    /// Returns the highest floor up to `stored` that keeps at least `len_min` bytes, if that drops a segment.
    pub(crate) fn floor_keeping(&self, len_min: u64, stored: Index) -> Option<Position> {
        let mut len = self.len();
        let dropped = self.closed.iter().take_while(|segment| {
            len -= segment.len;
            len >= len_min && segment.last.index <= stored
        });
        dropped.last().map(|segment| segment.last)
    }

    /// Returns whether the open segment has reached its share of the size limit.
    pub(crate) fn has_full_segment(&self, len_max: u64) -> bool {
        (self.open).is_some_and(|open| open.len >= len_max / u64::from(SEGMENTS))
    }

    /// Drops the segments that exceed `retention` and end at or before `stored`, the index of the
    /// stored state. Returns the new floor if it has moved.
    pub(crate) fn trim(
        &mut self,
        now: Now,
        retention: Retention,
        stored: Index,
    ) -> Option<Position> {
        // A segment that a fast clock has dated starts to age when that clock is corrected.
        let time = now.latest();
        for segment in self.closed.iter_mut().chain(&mut self.open) {
            segment.time = segment.time.min(time);
        }
        let confirmed = now.confirmed();
        let age = |segment: &Segment| Duration::from_millis(confirmed.saturating_sub(segment.time));
        let is_full = self.has_full_segment(retention.len_max);
        if is_full || (self.open).is_some_and(|open| age(&open) >= retention.time / SEGMENTS) {
            self.close_segment(time);
        }
        let (mut len, mut floor) = (self.len(), None);
        while let Some(&oldest) = self.closed.front() {
            let is_held = (retention.held_after).is_some_and(|held| held < oldest.last.index);
            let age_max = match retention.imports {
                (last, time) if oldest.last.index <= last => time,
                _ => retention.time,
            };
            let is_surplus = match is_held {
                true => len > retention.len_max.saturating_mul(HOLD_FACTOR),
                false => len > retention.len_max || age(&oldest) >= age_max,
            };
            let is_kept = retention.backup.is_some_and(|(after, len_max)| {
                (after < oldest.last.index || age(&oldest) < BACKUP_MARGIN)
                    && len <= len_max.min(retention.len_max.saturating_mul(HOLD_FACTOR))
            });
            if !is_surplus || is_kept || oldest.last.index > stored {
                break;
            }
            self.closed.pop_front();
            (len, floor, self.is_changed) = (len - oldest.len, Some(oldest.last), true);
        }
        if retention.backup.is_some() && self.closed.len() > HELD_SEGMENTS_MAX {
            self.join_smallest_segments();
        }
        floor
    }

    fn join_smallest_segments(&mut self) {
        let joint_len = |&next: &usize| self.closed[next - 1].len + self.closed[next].len;
        if let Some(next) = (1..self.closed.len()).min_by_key(joint_len) {
            let len = joint_len(&next);
            self.closed[next].len = len;
            self.closed.remove(next - 1);
            self.is_changed = true;
        }
    }

    /// Adds the list of segments to `batch` if it has changed. The list is only a guide, so a change
    /// waits for a batch that has another purpose.
    pub(crate) fn write(&mut self, store: &Store, slot: Slot, batch: &mut Batch) {
        if std::mem::take(&mut self.is_changed) {
            let segments: Vec<Segment> = self.closed.iter().copied().collect();
            let row = Encoded::to_vec(&segments);
            let put = batch.put(store.log.id(), &segments_key(slot), &row);
            put.expect("the list is short");
        }
    }
}

#[cfg(test)]
mod tests {
    use ringwood_protocol::raft::Term;

    use super::*;

    const RETENTION: Retention = Retention {
        time: Duration::from_secs(160),
        len_max: 1600,
        imports: (Index::ZERO, Duration::ZERO),
        held_after: None,
        backup: None,
    };

    fn at(second: u64, uncertain_seconds: u64) -> Now {
        Now {
            wall: second * 1000,
            uncertainty_ms: uncertain_seconds * 1000,
            ..Now::default()
        }
    }

    /// Adds one entry per second, and returns the floor after the last one.
    fn floor_after(entries: u64, len: usize, retention: Retention, stored: u64) -> u64 {
        let (mut history, mut floor) = (History::default(), 0);
        for second in 1..=entries {
            let (index, term) = (Index::new(second), Term::new(1));
            history.push(Position { index, term }, len, second * 1000);
            let trimmed = history.trim(at(second, 0), retention, Index::new(stored));
            floor = trimmed.map_or(floor, |position| position.index.get());
        }
        floor
    }

    #[test]
    fn entries_stay_for_the_retention_time_and_little_longer() {
        assert_eq!(floor_after(160, 1, RETENTION, 1000), 0);
        assert!((329..=340).contains(&floor_after(500, 1, RETENTION, 1000)));
    }

    #[test]
    fn correcting_a_fast_or_a_slow_clock_does_not_shorten_the_history() {
        for disputed in [at(5000, 4000), at(1000, 4000)] {
            let (index, term) = (Index::new(1), Term::new(1));
            let mut history = History::default();
            history.push(Position { index, term }, 100, disputed.latest());
            let times = [disputed, at(5000, 0), at(5159, 0), at(5160, 0)];
            let dropped = times.map(|now| history.trim(now, RETENTION, index).is_some());
            assert_eq!(dropped, [false, false, false, true]);
        }
    }

    #[test]
    fn the_size_limit_drops_entries_early() {
        assert_eq!(floor_after(50, 100, RETENTION, 1000), 34);
    }

    #[test]
    fn log_1_the_floor_never_passes_the_stored_state() {
        assert_eq!(floor_after(50, 100, RETENTION, 7), 7);
    }

    #[test]
    fn a_follower_holds_entries_up_to_a_limit() {
        let held = Retention {
            held_after: Some(Index::new(5)),
            ..RETENTION
        };
        assert_eq!(floor_after(200, 100, held, 1000), 5);
        assert_eq!(floor_after(300, 100, held, 1000), 44);
    }

    #[test]
    fn a_backup_keeps_old_entries_up_to_its_size_limit_in_few_segments() {
        let kept = |len_max| Retention {
            backup: Some((Index::new(22), len_max)),
            ..RETENTION
        };
        assert_eq!(floor_after(1500, 1, kept(2000), 9000), 0);
        let early = Retention {
            backup: Some((Index::new(5000), 9000)),
            ..RETENTION
        };
        assert!((1200..=1400).contains(&floor_after(5000, 1, early, 9000)));
        assert!((900..1100).contains(&floor_after(3000, 1, kept(2000), 9000)));
        let mut history = History::default();
        for second in 1..3000 {
            let (index, term) = (Index::new(second), Term::new(1));
            history.push(Position { index, term }, 1, second * 1000);
            history.trim(at(second, 0), kept(9000), index);
        }
        assert_eq!((history.closed.len(), history.len()), (64, 2999));
    }

    #[test]
    fn imports_leave_early_and_later_entries_stay() {
        let imports = (Index::new(2), Duration::from_secs(2));
        let (mut history, retention) = (
            History::default(),
            Retention {
                imports,
                ..RETENTION
            },
        );
        for index in [1, 2, 3].map(Index::new) {
            history.push(
                Position {
                    index,
                    term: Term::new(1),
                },
                1,
                0,
            );
            history.close_segment(0);
        }
        let floors =
            [1, 2, 159].map(|second| history.trim(at(second, 0), retention, Index::new(3)));
        assert_eq!(
            floors.map(|floor| Some(floor?.index.get())),
            [None, Some(2), None]
        );
    }
}
