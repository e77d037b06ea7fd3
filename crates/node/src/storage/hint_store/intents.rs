//! Durable storage for intents: writes that this node holds because no replica was available.
//!
//! An intent may be the only copy of an acknowledged write. Unlike a hint, it is therefore never
//! dropped because of its age or a size limit; a full store rejects new intents.
//!
//! An intent is delivered with its original timestamp, so a tombstone must stay until all earlier
//! intents have been delivered. To establish that, the store keeps two timestamps, together called
//! its *marks* (`docs/internals/causality.md`, rule 24):
//!
//! - The *fence*. This node accepts only intents above it. On request, the node raises the fence
//!   and returns a *promise*: the latest time up to the fence that precedes all its intents. With
//!   the fence at 50 and an intent at 30, it promises the time just before 30.
//! - The *floor*, which is the lowest promise of all data nodes. Replicas reject intents at or
//!   below it, and purge no tombstone above it.
//!
//! `reset-clock` lowers both marks. Other nodes may still rely on the old fence, so the store keeps
//! it as the *withdrawn* fence. It accepts no intent up to there until it knows the marks of all nodes.
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `intents-1` (1): a promise covers no intent that is stored here or will be accepted later, even
//!   after a restart.
//! - `intents-2` (10): the floor is durable before any caller sees it, and never decreases.
//!
//! # Format
//! Keyspace `hints`, under the node id 0, which no hint queue has; numbers in keys are big-endian:
//! ```text
//! 0 u64                                      → fence u64 | floor u64 [| withdrawn fence u64]
//! 0 u64 | partition u16 | time u64 | id u64  → PeerRequest
//! ```
//! `time` is the earliest timestamp in the intent, and `id` is random. The queues of a partition
//! share its key range, so a read of one queue skips the intents of other namespaces.
//!
//! From node format 13, the first record moves to the key `intent marks` of the keyspace `system`. A
//! node cannot start without its marks, but it can give up everything else in `hints`.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_env::UnixMillis;
use ringwood_lsm::{
    Batch, CLOCK_LEAD_TOLERANCE, Db, Durability, Error, Keyspace, ReadOptions, Ticket,
};
use ringwood_protocol::intents::delivery::IntentQueue;
use ringwood_types::bytes::{Reader, Writer};
use ringwood_types::{Hlc, PartitionId};

use super::reserve::{Reserve, Usage, namespace_of};
use super::{HINT_LEN_MAX, PAGE_LEN};
use crate::injected_bugs::{Plant, invariant, is_planted};

const MARKS: [u8; 8] = [0; 8];
const MOVED_MARKS: &[u8] = b"intent marks";
/// The first key after all records of this module.
pub(super) const END: [u8; 8] = 1_u64.to_be_bytes();
const KEY_LEN: usize = 26;
/// The maximum number of intents in a page.
const PAGE_INTENTS: usize = 64;

/// The intents on this node, with an in-memory summary for each queue.
#[derive(Debug)]
pub(crate) struct IntentStore {
    db: Db,
    keyspace: Keyspace,
    system: Keyspace,
    /// Whether the marks are written to `system`. It changes only under `raising`.
    are_marks_moved: AtomicBool,
    state: Mutex<State>,
    reserve: Reserve,
    /// Whether `state` has no queues. The path of every request reads this.
    is_empty: AtomicBool,
    /// Held while the marks are written, so that they never decrease in the log.
    raising: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    queues: BTreeMap<IntentQueue, Queue>,
    /// Total bytes of all intents.
    len: u64,
    len_max: u64,
    durable: Marks,
    /// The fence that new intents must exceed. It is raised before the durable fence.
    fence: Hlc,
    /// The fence before a reset of the clock, or zero. New intents must exceed it too.
    withdrawn: Hlc,
    /// Counts the writes to all queues.
    changes: u64,
}

/// The summary of one queue. It may include intents whose write failed.
#[derive(Debug, Default)]
struct Queue {
    count: u64,
    len: u64,
    /// No intent has an earlier timestamp.
    oldest: Hlc,
    /// No intent is stored under a later timestamp.
    newest: Hlc,
    /// The latest write to the queue, with its number in `State::changes`.
    changed: Option<(u64, Ticket)>,
}

/// The two times that a node records for rule 24. Both are zero until a collector has raised them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks {
    /// This node accepts no intent at or below this time. It is never below the floor.
    pub(crate) fence: Hlc,
    /// All intents up to this time have been delivered, on every node.
    pub(crate) floor: Hlc,
}

/// The totals of all intents on this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IntentTotals {
    pub(crate) count: u64,
    pub(crate) len: u64,
    /// A lower bound on the timestamps, or `None` if there are no intents.
    pub(crate) oldest: Option<Hlc>,
}

/// Identifies a stored intent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IntentId {
    key: [u8; KEY_LEN],
    len: u64,
}

/// Consecutive intents of one queue that were read for delivery.
#[derive(Debug, Default)]
pub(crate) struct IntentPage {
    /// The id and the encoded request of each intent, oldest first.
    pub(crate) intents: Vec<(IntentId, Box<[u8]>)>,
    /// Whether the queue may have further intents.
    pub(crate) has_more: bool,
}

impl IntentStore {
    /// Loads the marks, and reads all intents to build the summaries.
    pub(super) fn open(db: Db, system: Keyspace, keyspace: Keyspace) -> Result<Self, Error> {
        let ((durable, withdrawn), are_marks_moved) = load_marks(&system, &keyspace)?;
        let mut state = State {
            durable,
            withdrawn,
            fence: durable.fence,
            ..State::default()
        };
        let range = (Bound::Unbounded, Bound::Excluded(&END[..]));
        let mut iter = keyspace.range(range, &ReadOptions::default())?;
        iter.seek_to_first()?;
        while iter.valid() {
            if let Some((partition, time)) = split(iter.key()) {
                state.add(partition, time, iter.value());
            }
            iter.next()?;
        }
        Ok(Self {
            db,
            keyspace,
            system,
            are_marks_moved: are_marks_moved.into(),
            is_empty: state.queues.is_empty().into(),
            state: Mutex::new(state),
            reserve: Reserve::default(),
            raising: Mutex::default(),
        })
    }

    /// Sets the total size in bytes above which new intents are rejected.
    pub(super) fn set_len_max(&self, len_max: u64) {
        self.lock().len_max = len_max;
    }

    /// Queues an intent whose earliest timestamp is `time`. `id` must be random.
    ///
    /// Returns `None` if the store has no floor yet, has no room, has promised to accept nothing at
    /// that time, or if `may_hold` returns false. `may_hold` runs under the lock that
    /// [`IntentStore::totals`] takes.
    pub(crate) fn append(
        &self,
        (partition, time, id): (PartitionId, Hlc, u64),
        request: &[u8],
        may_hold: impl FnOnce() -> bool,
    ) -> Result<Option<Ticket>, Error> {
        let mut state = self.lock();
        let usage = Usage {
            len: state.len,
            len_max: state.len_max,
        };
        let has_room =
            || request.len() <= HINT_LEN_MAX && self.reserve.admit(usage, request, len_of(request));
        invariant!(
            state.fence >= state.durable.fence,
            "intents-1: new intents exceed every fence that was promised"
        );
        // INVARIANT intents-1: an intent at or below the fence could break an earlier promise.
        let is_promised = time <= state.fence
            || time <= state.withdrawn && !is_planted(Plant::WithdrawnFenceIgnored);
        if state.durable.floor == Hlc::ZERO || is_promised || !may_hold() || !has_room() {
            return Ok(None);
        }
        let mut batch = Batch::new();
        batch.put(self.keyspace.id(), &key(partition, time, id), request)?;
        let ticket = self.db.submit(&batch, Durability::Synced)?;
        let change = state.next_change(&ticket);
        state.add(partition, time, request).changed = change;
        self.is_empty.store(false, Ordering::Release);
        Ok(Some(ticket))
    }

    /// Returns the intents of a queue that follow `after`, or its earliest ones. Reading the earliest
    /// also corrects the summary. Blocks on disk I/O.
    pub(crate) fn read_page(
        &self,
        queue: IntentQueue,
        after: Option<IntentId>,
    ) -> Result<IntentPage, Error> {
        let summary = |queue: &Queue| (queue.oldest, queue.newest, queue.changed.clone());
        let Some((oldest, newest, changed)) = self.lock().queues.get(&queue).map(summary) else {
            return Ok(IntentPage::default());
        };
        let (change, ticket) = changed.unzip();
        // Writes complete in order. A write that failed leaves nothing to read.
        let _ = ticket.map(|ticket| self.db.wait_for(ticket));
        let first = key(queue.partition, oldest, 0);
        let last = key(queue.partition, newest, u64::MAX);
        let start = match &after {
            Some(id) => Bound::Excluded(&id.key[..]),
            None => Bound::Included(&first[..]),
        };
        let range = (start, Bound::Included(&last[..]));
        let mut iter = self.keyspace.range(range, &ReadOptions::default())?;
        iter.seek_to_first()?;
        let (mut intents, mut page_len) = (Vec::new(), 0);
        while iter.valid() && intents.len() < PAGE_INTENTS && page_len < PAGE_LEN {
            if let Ok(key) = iter.key().try_into()
                && namespace_of(iter.value()) == queue.namespace
            {
                let len = len_of(iter.value());
                intents.push((IntentId { key, len }, iter.value().into()));
                page_len += iter.value().len();
            }
            iter.next()?;
        }
        if after.is_none() {
            let first = intents.first().and_then(|(id, _)| split(&id.key));
            let mut state = self.lock();
            state.correct(queue, change, first.map(|(_, time)| time));
            (self.is_empty).store(state.queues.is_empty(), Ordering::Release);
        }
        let has_more = iter.valid();
        Ok(IntentPage { intents, has_more })
    }

    /// Queues the deletion of delivered intents. A crash may undo it, and they are delivered again.
    pub(crate) fn remove(&self, queue: IntentQueue, ids: &[IntentId]) -> Result<(), Error> {
        let mut batch = Batch::new().allow_on_full_disk();
        for id in ids {
            batch.delete(self.keyspace.id(), &id.key)?;
        }
        let mut state = self.lock();
        let ticket = self.db.submit(&batch, Durability::Buffered)?;
        let change = state.next_change(&ticket);
        if let Some(queue) = state.queues.get_mut(&queue) {
            let len = queue.len.min(ids.iter().map(|id| id.len).sum());
            queue.count = queue.count.saturating_sub(ids.len() as u64);
            queue.len -= len;
            queue.changed = change;
            state.len -= len;
        }
        Ok(())
    }

    /// Returns whether this node certainly holds no intents.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.is_empty.load(Ordering::Acquire)
    }

    /// Returns whether this node may hold intents of a partition.
    pub(crate) fn holds(&self, partition: PartitionId) -> bool {
        (self.lock().queues.keys()).any(|queue| queue.partition == partition)
    }

    /// Returns the queues that may have intents, in order.
    pub(crate) fn queues(&self) -> Vec<IntentQueue> {
        self.lock().queues.keys().copied().collect()
    }

    pub(crate) fn totals(&self) -> IntentTotals {
        let state = self.lock();
        IntentTotals {
            count: state.queues.values().map(|queue| queue.count).sum(),
            len: state.len,
            oldest: state.queues.values().map(|queue| queue.oldest).min(),
        }
    }

    /// Returns the durable marks.
    pub(crate) fn marks(&self) -> Marks {
        self.lock().durable
    }

    /// Returns the time up to which this node holds no intent and will accept none.
    pub(crate) fn promise(&self) -> Hlc {
        // ORDER: every intent that is accepted after this read is later than the fence.
        let fence = self.marks().fence;
        match self.totals().oldest {
            Some(oldest) if !is_planted(Plant::HeldIntentNotReported) => {
                fence.min(Hlc::from_bits(oldest.to_bits().saturating_sub(1)))
            }
            _ => fence,
        }
    }

    /// Raises the marks to at least `to`. Durable on return, and does not write if they are that
    /// high already.
    pub(crate) fn raise(&self, to: Marks) -> Result<(), Error> {
        let _raising = self.raising.lock().unwrap_or_else(PoisonError::into_inner);
        let mut state = self.lock();
        let marks = Marks {
            fence: state.durable.fence.max(to.fence).max(to.floor),
            floor: state.durable.floor.max(to.floor),
        };
        if marks == state.durable {
            return Ok(());
        }
        state.fence = state.fence.max(marks.fence);
        drop(state);
        // INVARIANT intents-1, intents-2: publish the marks only once they are durable. A restart
        // could otherwise take back a promise or lower the floor.
        self.write_marks(marks)?;
        let mut state = self.lock();
        invariant!(
            marks.floor >= state.durable.floor && marks.fence >= state.durable.fence,
            "intents-2: the marks never decrease"
        );
        state.durable = marks;
        Ok(())
    }

    /// Returns whether other nodes may rely on a higher fence than this node has.
    pub(crate) fn has_withdrawn_fence(&self) -> bool {
        let state = self.lock();
        state.withdrawn > state.durable.fence
    }

    /// Replaces the withdrawn fence with `highest`, the highest fence of all data nodes. Durable on
    /// return.
    pub(crate) fn replace_withdrawn_fence(&self, highest: Hlc) -> Result<(), Error> {
        self.raise(Marks {
            fence: highest,
            floor: Hlc::ZERO,
        })?;
        self.lock().withdrawn = Hlc::ZERO;
        self.rewrite_marks()
    }

    /// Stores the marks again, because their record may be damaged. Durable on return.
    pub(super) fn rewrite_marks(&self) -> Result<(), Error> {
        let _raising = self.raising.lock().unwrap_or_else(PoisonError::into_inner);
        self.write_marks(self.marks())
    }

    /// Moves the marks to `system`, so that damage in the hints cannot affect them. Only the first call writes.
    pub(crate) fn move_marks(&self) -> Result<(), Error> {
        if self.are_marks_moved.load(Ordering::Relaxed) {
            return Ok(());
        }
        let _raising = self.raising.lock().unwrap_or_else(PoisonError::into_inner);
        // INVARIANT intents-2: set the flag before the write. A write that fails may still reach
        // the disk, and its record in `system` would then hide later marks in `hints`. If it does
        // not reach the disk, the next rise of the marks completes the move.
        self.are_marks_moved.store(true, Ordering::Relaxed);
        self.write_marks(self.marks())
    }

    /// The caller holds `raising`.
    fn write_marks(&self, marks: Marks) -> Result<(), Error> {
        let is_moved = self.are_marks_moved.load(Ordering::Relaxed);
        let withdrawn = self.lock().withdrawn;
        let key = marks_key(&self.system, &self.keyspace, is_moved);
        write_marks(&self.db, key, marks, withdrawn)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn add(&mut self, partition: PartitionId, time: Hlc, request: &[u8]) -> &mut Queue {
        let id = IntentQueue {
            partition,
            namespace: namespace_of(request),
        };
        let queue = self.queues.entry(id).or_insert_with(|| Queue {
            oldest: time,
            ..Queue::default()
        });
        queue.count += 1;
        queue.len += len_of(request);
        queue.oldest = queue.oldest.min(time);
        queue.newest = queue.newest.max(time);
        self.len += len_of(request);
        queue
    }

    fn next_change(&mut self, ticket: &Ticket) -> Option<(u64, Ticket)> {
        self.changes += 1;
        Some((self.changes, ticket.clone()))
    }

    /// Records the time of the first intent that a read found after the write `change`.
    fn correct(&mut self, id: IntentQueue, change: Option<u64>, first: Option<Hlc>) {
        // INVARIANT intents-1: if the queue has changed since, the read may have missed an intent.
        // Raising `oldest` would then let a promise cover that intent.
        let is_unchanged = |queue: &&mut Queue| queue.is_unchanged_since(change);
        let Some(queue) = self.queues.get_mut(&id).filter(is_unchanged) else {
            return;
        };
        match first {
            Some(first) => queue.oldest = first,
            None => {
                self.len -= queue.len;
                self.queues.remove(&id);
            }
        }
    }
}

impl Queue {
    fn is_unchanged_since(&self, change: Option<u64>) -> bool {
        self.changed.as_ref().map(|(number, _)| *number) == change
    }
}

/// Resets the marks of a stopped node if a wrong clock has raised them far beyond `now`. This is the
/// only exception to `intents-2`.
///
/// The floor restarts from its lowest value, because other nodes may hold intents from before `now`.
/// The old fence stays as the withdrawn one, because other nodes may not have been reset.
pub(crate) fn reset_intent_marks(
    db: &Db,
    system: &Keyspace,
    hints: &Keyspace,
    now: UnixMillis,
) -> Result<(), Error> {
    let ((Marks { fence, floor }, withdrawn), is_moved) = load_marks(system, hints)?;
    let is_ahead =
        |time: Hlc| Duration::from_millis(time.millis().saturating_sub(now)) > CLOCK_LEAD_TOLERANCE;
    if !is_ahead(fence) {
        return Ok(());
    }
    let floor = if is_ahead(floor) {
        Hlc::from_bits(1)
    } else {
        floor
    };
    let withdrawn = withdrawn.max(fence);
    let fence = Hlc::at(now).max(floor);
    let key = marks_key(system, hints, is_moved);
    write_marks(db, key, Marks { fence, floor }, withdrawn)
}

/// Returns whether the latest marks are outside all damage, so that its removal cannot lower them.
pub(crate) fn can_read_intent_marks(system: &Keyspace, hints: &Keyspace) -> bool {
    load_marks(system, hints).is_ok()
}

/// Returns the stored marks with the withdrawn fence, and whether they have moved to `system`.
fn load_marks(system: &Keyspace, hints: &Keyspace) -> Result<((Marks, Hlc), bool), Error> {
    let moved = system.get(MOVED_MARKS)?;
    let is_moved = moved.is_some();
    let stored = if is_moved { moved } else { hints.get(&MARKS)? };
    let marks = stored.and_then(|stored| read_marks(&stored));
    Ok((marks.unwrap_or_default(), is_moved))
}

fn marks_key<'a>(
    system: &'a Keyspace,
    hints: &'a Keyspace,
    is_moved: bool,
) -> (&'a Keyspace, &'static [u8]) {
    if is_moved {
        (system, MOVED_MARKS)
    } else {
        (hints, &MARKS)
    }
}

fn write_marks(
    db: &Db,
    (keyspace, key): (&Keyspace, &[u8]),
    marks: Marks,
    withdrawn: Hlc,
) -> Result<(), Error> {
    let mut value = Writer::new();
    value.u64(marks.fence.to_bits());
    value.u64(marks.floor.to_bits());
    if withdrawn > marks.fence {
        value.u64(withdrawn.to_bits());
    }
    // Tombstone GC depends on the marks, and a full disk depends on tombstone GC.
    let mut batch = Batch::new().allow_on_full_disk();
    batch.put(keyspace.id(), key, &value.into_vec())?;
    db.write(&batch, Durability::Synced).map(drop)
}

fn len_of(request: &[u8]) -> u64 {
    (KEY_LEN + request.len()) as u64
}

fn key(partition: PartitionId, time: Hlc, id: u64) -> [u8; KEY_LEN] {
    let mut key = [0; KEY_LEN];
    key[8..10].copy_from_slice(&partition.get().to_be_bytes());
    key[10..18].copy_from_slice(&time.to_bits().to_be_bytes());
    key[18..].copy_from_slice(&id.to_be_bytes());
    key
}

/// Returns the partition and the time in the key of an intent, or `None` for any other key.
fn split(key: &[u8]) -> Option<(PartitionId, Hlc)> {
    let mut reader = Reader(key.strip_prefix(&MARKS)?);
    let partition = PartitionId::new(u16::from_be_bytes(reader.array()?));
    Some((
        partition,
        Hlc::from_bits(u64::from_be_bytes(reader.array()?)),
    ))
}

fn read_marks(stored: &[u8]) -> Option<(Marks, Hlc)> {
    let mut reader = Reader(stored);
    let marks = Marks {
        fence: Hlc::from_bits(reader.u64()?),
        floor: Hlc::from_bits(reader.u64()?),
    };
    Some((marks, Hlc::from_bits(reader.u64().unwrap_or(0))))
}
