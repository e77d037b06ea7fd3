//! [`Collected`]: the events of one page of a strong namespace, within the limits of its request.
//!
//! A step of a watch is bounded only by its bytes. If it has more events than fit, the page moves the watch cursor
//! back to the first write that it leaves out. A cursor cannot point into a write, so a page may exceed its limit
//! by the keys that one write has changed in one shard.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_strong::client::{Layout, WatchCursor, WatchPage};
use ringwood_strong::model::{Change, Event, EventRows, KeyRange, Record, Revision};
use xxhash_rust::xxh3::xxh3_64;

use crate::data::changes::{ChangedState, ChangesRequest, KeyChange};
use crate::data::strong::EVENTS_LEN;

/// The bytes that a shard counts for a small event.
const SMALL_EVENT_LEN: usize = 64;
/// The bytes that a step requests at least, so that the events of other parts do not take many steps.
const STEP_LEN_MIN: u32 = 4 << 10;

/// The events of one page, while the watch advances.
pub(super) struct Collected<'a> {
    request: &'a ChangesRequest,
    /// The changes of keys that earlier pages have covered.
    pub(super) events: Vec<KeyChange>,
    /// The keys that this page has scanned, and their latest known records.
    pub(super) scanned_range: Option<KeyRange>,
    pub(super) scanned: BTreeMap<Bytes, Record>,
    /// The size of the keys and values that the watch has added, and the size at which the page is full.
    len: usize,
    len_max: usize,
}

impl<'a> Collected<'a> {
    pub(super) const fn new(request: &'a ChangesRequest, len_max: usize) -> Self {
        Self {
            request,
            events: Vec::new(),
            scanned_range: None,
            scanned: BTreeMap::new(),
            len: 0,
            len_max,
        }
    }

    pub(super) const fn is_full(&self) -> bool {
        self.room() == 0 || self.len >= self.len_max
    }

    /// Returns the bytes of a step that about fills the page. The next page reads any surplus again.
    pub(super) fn step_len(&self) -> u32 {
        let mean_len = self.len.checked_div(self.events.len()).unwrap_or(0);
        let events = self.room() * self.request.part.count() as usize;
        let len = u32::try_from(events.saturating_mul(SMALL_EVENT_LEN + mean_len));
        len.unwrap_or(u32::MAX).clamp(STEP_LEN_MIN, EVENTS_LEN)
    }

    /// Adds the events of `step` that fit, and returns the position after them.
    pub(super) fn add_step(
        &mut self,
        step: WatchPage,
        layout: &Layout,
        unscanned: Option<&Bytes>,
    ) -> WatchCursor {
        let mut events = step.events.into_iter();
        let mut last: Option<(Revision, Bytes)> = None;
        while let Some(next) = events.as_slice().first() {
            let continues_write = |(revision, key): &(Revision, Bytes)| {
                let shard_of = |key| layout.sharding.of_key(key);
                *revision == next.revision && shard_of(key) == shard_of(&next.key)
            };
            if self.is_full()
                && !last.as_ref().is_some_and(continues_write)
                && let Some(cursor) = cursor_before(events.as_slice(), &step.cursor, layout)
            {
                return cursor;
            }
            last = Some((next.revision, next.key.clone()));
            self.add(events.next().expect("it has a first event"), unscanned);
        }
        step.cursor
    }

    /// Adds the scanned records that fit, and returns the first key that does not.
    pub(super) fn deliver_scanned(&mut self) -> Option<Bytes> {
        for (key, record) in std::mem::take(&mut self.scanned) {
            if self.room() == 0 {
                return Some(key);
            }
            self.deliver(key, ChangedState::Strong(record), None);
        }
        None
    }

    const fn room(&self) -> usize {
        self.request.page.limit.saturating_sub(self.events.len())
    }

    fn add(&mut self, event: Event, unscanned: Option<&Bytes>) {
        if unscanned.is_none_or(|unscanned| event.key < *unscanned) {
            let len = event.size();
            let state = match event.change {
                Change::Put { record } => ChangedState::Strong(record),
                Change::Delete { .. } => ChangedState::Deleted(event.revision),
            };
            if self.deliver(event.key, state, event.rows) {
                self.len += len;
            }
        } else if (self.scanned_range.as_ref()).is_some_and(|range| range.contains(&event.key)) {
            self.len += event.size();
            match event.change {
                Change::Put { record } => self.scanned.insert(event.key, record),
                Change::Delete { .. } => self.scanned.remove(&event.key),
            };
        }
    }

    /// Adds an event to the page, and returns `true`, if its key is in the consumer's part. Shards split and
    /// merge, so only the key can decide that.
    fn deliver(
        &mut self,
        key: Bytes,
        mut state: ChangedState,
        rows: Option<Box<EventRows>>,
    ) -> bool {
        let part = self.request.part;
        if xxh3_64(&key) % u64::from(part.count()) + 1 != u64::from(part.number()) {
            return false;
        }
        if let ChangedState::Strong(record) = &mut state
            && self.request.page.keys_only
        {
            record.value = Bytes::new();
        }
        self.events.push(KeyChange {
            key,
            element: None,
            counter: None,
            state,
            rows,
        });
        true
    }
}

/// Moves `cursor` back to before `events`. Returns `None` if `layout` does not know their shards yet.
fn cursor_before(events: &[Event], cursor: &WatchCursor, layout: &Layout) -> Option<WatchCursor> {
    let mut revisions = cursor.revisions().to_vec();
    let mut at = 0;
    for event in events {
        let owns_key = |&(shard, _): &_| layout.sharding.owns(shard, &event.key);
        // The events of one shard usually follow each other.
        if !revisions.get(at).is_some_and(owns_key) {
            at = revisions.iter().position(owns_key)?;
        }
        let before = Revision::new(event.revision.get() - 1);
        revisions[at].1 = revisions[at].1.min(before);
    }
    Some(WatchCursor::new(layout, revisions))
}
