//! Turns a sorted stream of changes into the key-value pairs that are visible at one read point
//! (MVCC).
//!
//! Long runs of hidden entries are skipped: many versions of one key by a seek, and keys under a
//! range tombstone by [`Cursor::skip_older`].
//!
//! # Invariants
//! - `visible-1`: for each user key, only the newest change at or before the read point counts. It
//!   is shown unless it is a tombstone, has expired, or is covered by a newer visible range
//!   tombstone. An older change is never shown in its place.
//! - `visible-2`: going forward, the source is positioned at the shown entry. Going backward, it is
//!   before all changes to the shown key, because only then is the newest one known.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use ringwood_env::UnixMillis;

use super::filter::ChangeFilter;
use crate::cursor::{Cursor, ReadTier};
use crate::error::{Corruption, CorruptionKind, Result};
use crate::key::{InternalKey, Kind, SeqNo, split_deadline};
use crate::memory::slice::Slice;
use crate::range_tombstone::{RangeTombstoneCursor, RangeTombstones};
use crate::time::clock::Deadlines;
use crate::util::bytes::{compare, equal};

/// The number of entries to step over before seeking instead. A seek costs about that many steps.
const PATIENCE: u32 = 16;
const DEADLINE_LEN: usize = 8;

/// The read point and key range of a scan.
pub(crate) struct View {
    /// The newest visible sequence number.
    pub(crate) at: SeqNo,
    pub(crate) lower: Bound<Vec<u8>>,
    pub(crate) upper: Bound<Vec<u8>>,
    /// The range tombstones of all sources.
    pub(crate) tombstones: Vec<Arc<RangeTombstones>>,
    /// Asked for the time at most once, and only if an expiring value is met.
    pub(crate) deadlines: Arc<dyn Deadlines>,
    pub(crate) tier: ReadTier,
}

/// A cursor over the user keys that a [`View`] can see.
pub(crate) struct VisibleCursor<C> {
    entries: C,
    visibility: Visibility,
    lower: Bound<Vec<u8>>,
    upper: Bound<Vec<u8>>,
    place: Place,
    /// The current key when going backward or at a hidden key. Otherwise a scratch buffer.
    key: Vec<u8>,
    /// The current stored value when going backward. Empty at a hidden key.
    value: Slice,
    /// The expiry time of the current entry.
    deadline: Option<UnixMillis>,
    /// The kind of the current entry. [`Kind::Delete`] at a hidden key.
    kind: Kind,
    /// The sequence number of the current entry, unless it is hidden.
    seq: SeqNo,
    stops_at_hidden: bool,
    unchanged: Option<Unchanged>,
}

/// The keys that a cursor of changes passes.
struct Unchanged {
    filter: ChangeFilter,
    /// The bytes that were passed since the last pause, and the limit that causes the next.
    len: u64,
    len_max: u64,
    /// Whether the last entry was the place of a pause.
    is_pause: bool,
}

impl Unchanged {
    /// Returns `None` if the entry counts as changed, and otherwise whether to pause at it.
    fn pass(&mut self, key: InternalKey<'_>, stored: &[u8]) -> Option<bool> {
        self.is_pause = false;
        if self.filter.accepts(key, stored) {
            return None;
        }
        self.len += (key.user.len() + stored.len()) as u64;
        if self.len >= self.len_max {
            (self.len, self.is_pause) = (0, true);
        }
        Some(self.is_pause)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// The cursor is not positioned.
    Nowhere,
    Forward,
    Backward,
    /// Going forward, at a hidden key. The source is positioned at a change to that key.
    ForwardHidden,
}

impl<C: Cursor> VisibleCursor<C> {
    pub(crate) fn new(entries: C, view: View) -> Self {
        Self {
            entries,
            visibility: Visibility::new(&view),
            lower: view.lower,
            upper: view.upper,
            place: Place::Nowhere,
            key: Vec::new(),
            value: Slice::empty(),
            deadline: None,
            kind: Kind::Put,
            seq: SeqNo::ZERO,
            stops_at_hidden: false,
            unchanged: None,
        }
    }

    /// Makes later moves stop at deleted and expired keys.
    pub(crate) fn stop_at_hidden(&mut self) {
        self.stops_at_hidden = true;
    }

    /// Whether the cursor is positioned at a deleted or expired key.
    #[inline]
    pub(crate) fn is_hidden(&self) -> bool {
        self.kind == Kind::Delete && self.valid() && !self.is_pause()
    }

    pub(crate) fn set_filter(&mut self, filter: Option<ChangeFilter>) {
        self.unchanged = filter.map(|filter| Unchanged {
            filter,
            len: 0,
            len_max: u64::MAX,
            is_pause: false,
        });
    }

    pub(crate) fn pause_after(&mut self, len: u64) {
        if let Some(unchanged) = &mut self.unchanged {
            unchanged.len_max = len;
        }
    }

    #[inline]
    pub(crate) fn is_pause(&self) -> bool {
        self.unchanged.as_ref().is_some_and(|one| one.is_pause) && self.valid()
    }

    pub(crate) fn seq(&self) -> Option<SeqNo> {
        (self.kind != Kind::Delete && self.valid()).then_some(self.seq)
    }

    /// Whether the cursor is positioned at a key.
    #[inline]
    pub(crate) fn valid(&self) -> bool {
        self.place != Place::Nowhere
    }

    pub(crate) fn seek_to_first(&mut self) -> Result<()> {
        self.place = Place::Nowhere;
        match &self.lower {
            Bound::Included(lower) => self.entries.seek(self.visibility.newest_of(lower))?,
            Bound::Excluded(lower) => self.entries.seek(InternalKey::after_all(lower))?,
            Bound::Unbounded => self.entries.seek_to_first()?,
        }
        self.find_forward(false)
    }

    pub(crate) fn seek_to_last(&mut self) -> Result<()> {
        self.place = Place::Nowhere;
        match &self.upper {
            Bound::Included(upper) => self.entries.seek_back(InternalKey::after_all(upper))?,
            Bound::Excluded(upper) => self.entries.seek_back(before_all(upper))?,
            Bound::Unbounded => self.entries.seek_to_last()?,
        }
        self.find_backward()
    }

    /// Moves to the first key at or after `target`.
    pub(crate) fn seek(&mut self, target: &[u8]) -> Result<()> {
        if is_below(&self.lower, target) {
            return self.seek_to_first();
        }
        self.place = Place::Nowhere;
        self.entries.seek(self.visibility.newest_of(target))?;
        self.find_forward(false)
    }

    /// Moves to the last key at or before `target`.
    pub(crate) fn seek_back(&mut self, target: &[u8]) -> Result<()> {
        if is_above(&self.upper, target) {
            return self.seek_to_last();
        }
        self.place = Place::Nowhere;
        self.entries.seek_back(InternalKey::after_all(target))?;
        self.find_backward()
    }

    pub(crate) fn prefetch_seeks(&self, keys: &[&[u8]]) {
        self.entries.prefetch_seeks(keys);
    }

    /// Moves to the next key. Does nothing if the cursor is not positioned.
    pub(crate) fn next(&mut self) -> Result<()> {
        debug_assert!(
            self.place != Place::Forward || self.entries.valid(),
            "visible-2: going forward, the source is at the shown entry"
        );
        match std::mem::replace(&mut self.place, Place::Nowhere) {
            Place::Nowhere => Ok(()),
            Place::Forward | Place::ForwardHidden => {
                self.key.clear();
                self.key.extend_from_slice(self.entries.key().user);
                self.entries.next()?;
                self.find_forward(true)
            }
            Place::Backward => {
                self.entries.seek(InternalKey::after_all(&self.key))?;
                self.find_forward(false)
            }
        }
    }

    /// Moves to the previous key. Does nothing if the cursor is not positioned.
    pub(crate) fn prev(&mut self) -> Result<()> {
        match std::mem::replace(&mut self.place, Place::Nowhere) {
            Place::Nowhere => Ok(()),
            Place::Forward | Place::ForwardHidden => {
                self.key.clear();
                self.key.extend_from_slice(self.entries.key().user);
                self.entries.seek_back(before_all(&self.key))?;
                self.find_backward()
            }
            Place::Backward => self.find_backward(),
        }
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        match self.place {
            Place::Backward | Place::ForwardHidden => &self.key,
            _ => self.entries.key().user,
        }
    }

    /// The current value, without its expiry prefix.
    #[inline]
    pub(crate) fn value(&self) -> &[u8] {
        let stored = match self.place {
            Place::Backward | Place::ForwardHidden => &self.value,
            _ => self.entries.value(),
        };
        &stored[self.prefix_len()..]
    }

    pub(crate) fn pin_value(&self) -> Slice {
        let stored = match self.place {
            Place::Backward | Place::ForwardHidden => self.value.clone(),
            _ => self.entries.pin_value(),
        };
        stored.skip(self.prefix_len())
    }

    /// The current value's expiry time, if any.
    pub(crate) fn deadline(&self) -> Option<UnixMillis> {
        self.deadline
    }

    /// Whether the cursor is positioned at a value log pointer.
    #[inline]
    pub(crate) fn shows_pointer(&self) -> bool {
        self.kind.is_separated() && self.valid()
    }

    /// Invalidates the cursor.
    pub(crate) fn leave(&mut self) {
        self.place = Place::Nowhere;
    }

    fn prefix_len(&self) -> usize {
        self.deadline.map_or(0, |_| DEADLINE_LEN)
    }

    /// Positions the cursor at `self.key`, which is deleted, expired or the place of a pause.
    fn stop_hidden(&mut self, place: Place) {
        (self.place, self.kind) = (place, Kind::Delete);
        (self.value, self.deadline) = (Slice::empty(), None);
    }

    /// Advances the source to the next visible entry. If `passing`, skips the remaining changes to
    /// `self.key`.
    fn find_forward(&mut self, mut passing: bool) -> Result<()> {
        // Reset `passed` at each deleted key: most keys have few changes, so a seek would not pay
        // off.
        let (mut passed, mut covered, mut newer) = (0, 0, None);
        while self.entries.valid() {
            let key = self.entries.key();
            if is_above(&self.upper, key.user) {
                break;
            }
            passed += 1;
            if key.seq() > self.visibility.at {
                self.pass_newer(passed, &mut newer)?;
                continue;
            }
            if passing && equal(key.user, &self.key) {
                self.pass_changes(passed)?;
                continue;
            }
            let unchanged = self.unchanged.as_mut();
            let pauses = unchanged.and_then(|one| one.pass(key, self.entries.value()));
            let verdict = match pauses {
                Some(_) => Verdict::Gone,
                None => self.visibility.verdict(key, || self.entries.value())?,
            };
            match verdict {
                Verdict::Shown { deadline } => {
                    self.deadline = deadline;
                    self.kind = key.kind();
                    self.seq = key.seq();
                    self.place = Place::Forward;
                    break;
                }
                Verdict::Gone => {
                    (passing, passed) = (true, 0);
                    self.key.clear();
                    self.key.extend_from_slice(key.user);
                    if pauses.unwrap_or(self.stops_at_hidden) {
                        self.stop_hidden(Place::ForwardHidden);
                        break;
                    }
                    self.entries.next()?;
                }
                // All other visible changes to this key are older, so they are covered too.
                Verdict::Covered(cover) => {
                    covered += 1;
                    if self.stops_at_hidden && covered == PATIENCE {
                        key.user.clone_into(&mut self.key);
                        self.stop_hidden(Place::ForwardHidden);
                        break;
                    }
                    let end =
                        (covered % PATIENCE == 1).then(|| self.visibility.cover_end(key.user));
                    self.entries.next()?;
                    if let Some(end) = end.filter(|_| self.entries.valid()) {
                        self.entries.skip_older(cover, before_all(end))?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Skips a change that is newer than the read point. `met` is the key at which the step limit
    /// was last reached. A seek helps only if that is the current key, which then has many
    /// versions.
    fn pass_newer(&mut self, passed: u32, met: &mut Option<Vec<u8>>) -> Result<()> {
        if !passed.is_multiple_of(PATIENCE) {
            return self.entries.next();
        }
        let user = self.entries.key().user;
        match met {
            Some(met) if equal(met, user) => self.entries.seek(self.visibility.newest_of(met)),
            _ => {
                user.clone_into(met.get_or_insert_default());
                self.entries.next()
            }
        }
    }

    /// Skips an older change to `self.key`.
    fn pass_changes(&mut self, passed: u32) -> Result<()> {
        if !passed.is_multiple_of(PATIENCE) {
            return self.entries.next();
        }
        self.entries.seek(InternalKey::after_all(&self.key))
    }
}

/// Backward iteration.
impl<C: Cursor> VisibleCursor<C> {
    /// Moves the source back to the previous visible key.
    fn find_backward(&mut self) -> Result<()> {
        let mut keys = 0;
        while self.entries.valid() {
            let user = self.entries.key().user;
            if is_below(&self.lower, user) {
                break;
            }
            self.key.clear();
            self.key.extend_from_slice(user);
            keys += 1;
            let Some(change) = self.pass_key_back()? else {
                continue;
            };
            let key = InternalKey::new(&self.key, change.seq, change.kind);
            match (self.unchanged.as_mut()).and_then(|one| one.pass(key, &change.value)) {
                Some(true) => {
                    self.stop_hidden(Place::Backward);
                    break;
                }
                Some(false) => continue,
                None => {}
            }
            match self.visibility.verdict(key, || &change.value)? {
                Verdict::Shown { deadline } => {
                    self.deadline = deadline;
                    self.value = change.value;
                    self.kind = change.kind;
                    self.seq = change.seq;
                    self.place = Place::Backward;
                    break;
                }
                Verdict::Covered(cover) if keys % PATIENCE == 1 && self.entries.valid() => {
                    let start = self.visibility.cover_start(&self.key);
                    self.entries.skip_older_back(cover, before_all(start))?;
                }
                Verdict::Covered(_) if keys < PATIENCE => {}
                Verdict::Covered(_) | Verdict::Gone if self.stops_at_hidden => {
                    self.stop_hidden(Place::Backward);
                    break;
                }
                Verdict::Covered(_) | Verdict::Gone => {}
            }
        }
        Ok(())
    }

    /// Moves back over all changes to `self.key`, and returns the newest at or before the read
    /// point.
    fn pass_key_back(&mut self) -> Result<Option<Change>> {
        let mut newest = None;
        for _ in 0..PATIENCE {
            match self.change_of_key() {
                None => return Ok(newest),
                Some(change) if change.seq <= self.visibility.at => newest = Some(change),
                Some(_) => {}
            }
            self.entries.prev()?;
        }
        self.entries.seek(self.visibility.newest_of(&self.key))?;
        let newest = self.change_of_key();
        self.entries.seek_back(before_all(&self.key))?;
        Ok(newest)
    }

    /// The source's current entry, if it belongs to `self.key`.
    fn change_of_key(&self) -> Option<Change> {
        if !self.entries.valid() {
            return None;
        }
        let key = self.entries.key();
        equal(key.user, &self.key).then(|| Change {
            seq: key.seq(),
            kind: key.kind(),
            value: self.entries.pin_value(),
        })
    }
}

/// A copy of a change that stays valid after the source moves.
struct Change {
    seq: SeqNo,
    kind: Kind,
    value: Slice,
}

/// Decides whether an entry is visible.
struct Visibility {
    at: SeqNo,
    /// Only the non-empty sets.
    tombstones: Vec<RangeTombstoneCursor>,
    /// The index of the set that caused the last [`Verdict::Covered`].
    covering: usize,
    deadlines: Arc<dyn Deadlines>,
    tier: ReadTier,
    now: Option<UnixMillis>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Shown {
        deadline: Option<UnixMillis>,
    },
    /// Deleted or expired.
    Gone,
    /// Covered by a newer range tombstone with this sequence number.
    Covered(SeqNo),
}

impl Visibility {
    fn new(view: &View) -> Self {
        let filled = view.tombstones.iter().filter(|set| !set.is_empty());
        Self {
            at: view.at,
            tombstones: filled
                .map(|set| RangeTombstoneCursor::new(Arc::clone(set)))
                .collect(),
            covering: 0,
            deadlines: Arc::clone(&view.deadlines),
            tier: view.tier,
            now: None,
        }
    }

    /// The seek key for the newest visible change to `user`.
    fn newest_of<'k>(&self, user: &'k [u8]) -> InternalKey<'k> {
        InternalKey::seek_to(user, self.at)
    }

    /// Judges the newest visible change to a key. Reads its stored value only if necessary.
    #[inline]
    fn verdict<'v>(
        &mut self,
        key: InternalKey<'_>,
        stored: impl FnOnce() -> &'v [u8],
    ) -> Result<Verdict> {
        if !self.tombstones.is_empty()
            && let Some(cover) = self.cover(key)
        {
            return Ok(Verdict::Covered(cover));
        }
        match key.kind() {
            Kind::Put | Kind::Pointer => Ok(Verdict::Shown { deadline: None }),
            Kind::PutExpiring | Kind::PointerExpiring => self.verdict_on_expiring(stored()),
            Kind::Delete | Kind::RangeDelete => Ok(Verdict::Gone),
        }
    }

    fn verdict_on_expiring(&mut self, stored: &[u8]) -> Result<Verdict> {
        let (deadline, _) = split_deadline(stored).ok_or_else(|| {
            Corruption::new(Path::new("(unknown table)"), 0, CorruptionKind::Encoding)
        })?;
        let now = *self.now.get_or_insert_with(|| self.deadlines.now());
        if deadline <= now {
            if self.deadlines.has_passed(deadline, self.tier)? {
                return Ok(Verdict::Gone);
            }
            // Lower the scan's time, so that all entries are judged at one time. Deadlines reported
            // as passed earlier in the scan are lower still.
            self.now = deadline.checked_sub(1);
        }
        Ok(Verdict::Shown {
            deadline: Some(deadline),
        })
    }

    /// The newest visible range tombstone that covers `key`, if it is newer than `key`.
    fn cover(&mut self, key: InternalKey<'_>) -> Option<SeqNo> {
        let mut newest = None;
        for (index, set) in self.tombstones.iter_mut().enumerate() {
            let cover = set.newest_covering(key.user, self.at);
            if cover > newest {
                newest = cover;
                self.covering = index;
            }
        }
        newest.filter(|&cover| cover > key.seq())
    }

    /// The exclusive end of the fragment that covers `user`. Valid only after [`Verdict::Covered`].
    fn cover_end(&mut self, user: &[u8]) -> &[u8] {
        let fragment = self.tombstones[self.covering].fragment_at(user);
        fragment.expect("the verdict was that it is covered").end
    }

    fn cover_start(&mut self, user: &[u8]) -> &[u8] {
        let fragment = self.tombstones[self.covering].fragment_at(user);
        fragment.expect("the verdict was that it is covered").start
    }
}

/// The seek key that sorts before all changes to `user`.
fn before_all(user: &[u8]) -> InternalKey<'_> {
    InternalKey::seek_to(user, SeqNo::MAX)
}

#[inline]
fn is_above(upper: &Bound<Vec<u8>>, key: &[u8]) -> bool {
    match upper {
        Bound::Included(upper) => compare(key, upper).is_gt(),
        Bound::Excluded(upper) => compare(key, upper).is_ge(),
        Bound::Unbounded => false,
    }
}

#[inline]
fn is_below(lower: &Bound<Vec<u8>>, key: &[u8]) -> bool {
    match lower {
        Bound::Included(lower) => compare(key, lower).is_lt(),
        Bound::Excluded(lower) => compare(key, lower).is_le(),
        Bound::Unbounded => false,
    }
}

#[cfg(test)]
mod tests;
