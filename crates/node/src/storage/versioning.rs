//! Gives writes their versions: a dot and a hybrid time, neither ever given twice, whatever crashes.
//!
//! Counters and times are handed out from memory, below marks that are on disk. A write that reaches
//! a mark carries the next one in its own log record. So does every write behind it until the mark is
//! known to be on disk: the first may fail and a later one not.
//!
//! # Invariants
//! - `mint-1`: a version is only visible once the marks above its counter and time are durable. A
//!   write that moves a mark is therefore synced, whatever it asked for; those behind it in the log
//!   become visible after it.
//! - `mint-2`: within a partition, counters and times grow in the order of the log: versions are
//!   given out and submitted under the partition's lock. So of two writes to a key the later version
//!   is the one that stays. A key that is ahead has times of its own, which grow too (`ahead-1`).
//! - `mint-3`: marks only grow in the log, and memory never takes one for durable whose write has not
//!   succeeded.
//!
//! After a crash counters go on from their mark. The dots between name no write; as their minter
//! knows that, it may count them as seen.
//!
//! # Format
//! Keyspace `system`, numbers of the values little-endian:
//! ```text
//! "dots/" partition u16 big-endian → counter mark u64, [incarnation u64]
//! "time"                           → hybrid time mark, milliseconds u64
//! "shared"                         → nothing; there once any partition had other replicas
//! ```
//! Without an incarnation it is that of the node's identity, with which a store begins.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_env::{Clock, UnixMillis};
use ringwood_lsm::{Batch, Db, Durability, Keyspace, Ticket, USUALLY_AHEAD};
use ringwood_protocol::topology::Gone;
use ringwood_types::{
    Dot, Epoch, Hlc, HybridClock, Incarnation, PartitionCount, PartitionId, SkewTooLarge, Version,
};

use super::clock_skew::Lead;
use super::expiry::Elsewhere;
use super::future_versions::Ahead;
use super::max_timestamp::{Ceiling, Slots};
use super::seen_clock::Seen;
use crate::error::OpenError;
use crate::injected_bugs::{Plant, is_planted};

const DOTS: &[u8] = b"dots/";
const TIME: &[u8] = b"time";
const SHARED: &[u8] = b"shared";

/// Counters reserved at once: a mark is moved once in so many writes to a partition.
const COUNTERS_RESERVED: u64 = 1 << 16;
/// Most that the mark of times is set ahead. After a crash times begin there; and a time that is further
/// ahead than clocks may differ is refused by all other nodes, so it is half of that where that is less.
const TIME_RESERVED_MS_MAX: u64 = 10_000;

/// The source of versions of a node's incarnations: one for each partition.
#[derive(Debug)]
pub(crate) struct Mint {
    /// What a partition is minted under that has had one stint here.
    first: Incarnation,
    system: Keyspace,
    hybrid: HybridClock,
    ahead: Ahead,
    pub(crate) lead: Lead,
    time_reserved_ms: u64,
    /// What of `time` is durable, to be read without its lock.
    time_mark: AtomicU64,
    /// The time mark, in milliseconds; locked by whoever is moving it.
    time: Mutex<Mark>,
    counters: Box<[Mutex<Counter>]>,
    elsewhere: Arc<Elsewhere>,
}

#[derive(Debug)]
struct Counter {
    stint: Stint,
    /// An epoch in which it is a replica, as a coordinator knows that has had something stored.
    expected: Epoch,
    last: u64,
    /// The last that the log knew of at the start.
    logged: Dot,
    mark: Mark,
    ceiling: Ceiling,
    /// Knows under which incarnation this node mints.
    seen: Seen,
}

/// What this node is to a partition, as it has applied it in this run. Where no partition ever had others, its only
/// replica from the start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stint {
    /// Of the partition.
    pub(crate) epoch: Epoch,
    /// Its stint as a replica, if it is one.
    pub(crate) incarnation: Option<Incarnation>,
    /// Whether it answers for all that it should hold: it neither joins nor rebuilds.
    pub(crate) is_whole: bool,
    /// Whether nobody else is a replica, current or pending.
    pub(crate) is_alone: bool,
}

/// A mark: as it is on disk, and as it is on its way there.
#[derive(Debug)]
struct Mark {
    durable: u64,
    /// The highest that was queued, whatever became of it.
    queued: u64,
    /// The oldest move whose outcome was not seen yet. Later ones are not waited for: under a steady
    /// stream of writes the last one never settles.
    moving: Option<(u64, Ticket)>,
}

impl Mark {
    fn at(durable: u64) -> Self {
        Self {
            durable,
            queued: durable,
            moving: None,
        }
    }

    /// What is durable, as far as is known by now.
    fn settle(&mut self) -> u64 {
        if let Some((mark, ticket)) = self.moving.take_if(|(_, ticket)| ticket.is_done())
            && ticket.wait().is_ok()
        {
            self.durable = mark;
        }
        self.durable
    }

    /// Takes note that `mark` was queued with the write of `ticket`.
    fn queue(&mut self, mark: u64, ticket: &Ticket) {
        self.queued = mark;
        self.moving.get_or_insert_with(|| (mark, ticket.clone()));
    }
}

impl Mint {
    /// Goes on where the store left off. `is_alone`: no other node is a replica of anything, as far as is known.
    pub(crate) fn open(
        system: Keyspace,
        is_alone: bool,
        incarnation: Incarnation,
        partitions: PartitionCount,
        (skew_max, clock): (Duration, Arc<dyn Clock>),
        elsewhere: Arc<Elsewhere>,
    ) -> Result<Self, OpenError> {
        // Until it is told otherwise, a node that had others beside it is not alone.
        let is_alone = is_alone && system.get(SHARED)?.is_none();
        let time_mark = match system.get(TIME)? {
            Some(stored) => read_mark(TIME, &stored)?,
            None => 0,
        };
        let counters = partitions
            .iter()
            .map(|partition| {
                let key = dots_key(partition);
                let (mark, incarnation) = match system.get(&key)? {
                    Some(stored) => read_dots(&key, &stored, incarnation)?,
                    None => (0, incarnation),
                };
                let stint = Stint {
                    epoch: Epoch::default(),
                    incarnation: Some(incarnation),
                    is_whole: true,
                    is_alone,
                };
                elsewhere.set(partition, !is_alone);
                let seen = Seen::open(&system, partition, incarnation)?;
                let logged = Dot {
                    incarnation,
                    counter: seen.known().last(incarnation),
                };
                Ok(Mutex::new(Counter {
                    stint,
                    expected: Epoch::default(),
                    last: match is_planted(Plant::CountsFromZero) {
                        true => 0,
                        false => mark,
                    },
                    logged,
                    mark: Mark::at(mark),
                    ceiling: Ceiling::at(time_mark),
                    seen,
                }))
            })
            .collect::<Result<_, OpenError>>()?;
        let skew_max_ms = u64::try_from(skew_max.as_millis()).unwrap_or(u64::MAX);
        Ok(Self {
            first: incarnation,
            ahead: Ahead::open(&system)?,
            system,
            hybrid: HybridClock::starting_after(Hlc::at(time_mark), skew_max_ms),
            lead: Lead::new(clock, skew_max_ms),
            time_reserved_ms: (skew_max_ms / 2).clamp(1, TIME_RESERVED_MS_MAX),
            time_mark: AtomicU64::new(time_mark),
            time: Mutex::new(Mark::at(time_mark)),
            counters,
            elsewhere,
        })
    }

    /// The latest time that this node knows of, as others are told of it.
    pub(crate) fn time(&self, now: UnixMillis) -> Hlc {
        self.lead.told(self.own_time(now))
    }

    /// The same, as it is here.
    pub(crate) fn own_time(&self, now: UnixMillis) -> Hlc {
        self.hybrid.last().max(Hlc::at(now))
    }

    /// The last dot of a partition that this node's log knew of when it came up: no later one had left it.
    pub(crate) fn logged(&self, partition: PartitionId) -> Dot {
        let shared = self.counters[partition.index()].lock();
        shared.unwrap_or_else(PoisonError::into_inner).logged
    }

    /// Locks partitions for writing. They must be sorted, without repetition.
    pub(crate) fn lock(&self, partitions: &[PartitionId]) -> Minting<'_> {
        debug_assert!(partitions.is_sorted_by(|a, b| a < b), "or threads deadlock");
        let lock = |&partition: &PartitionId| {
            let shared = self.counters[partition.index()]
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            let last = shared.last;
            Locked {
                partition,
                shared,
                last,
                moved: None,
            }
        };
        Minting {
            mint: self,
            locked: partitions.iter().map(lock).collect(),
            time_needed: 0,
            ahead: None,
            slots: None,
        }
    }

    /// This node is that to the partition from now on: nothing more is minted or stored for an earlier epoch.
    /// Where another stint begins it is durable on return.
    ///
    /// # Errors
    /// As a synced write; then the partition is where it was.
    pub(crate) fn enter(
        &self,
        db: &Db,
        partition: PartitionId,
        stint: Stint,
    ) -> ringwood_lsm::Result<()> {
        let mut shared = self.counters[partition.index()]
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let present = shared.seen.incarnation();
        if let Some(incarnation) = stint.incarnation.filter(|one| *one != present) {
            self.begin_stint(db, partition, &mut shared, (incarnation, stint.is_whole))?;
        }
        shared.stint = stint;
        self.elsewhere.set(partition, !stint.is_alone);
        Ok(())
    }

    /// These incarnations of the partition are gone, and no others. Durable on return.
    ///
    /// # Errors
    /// As a synced write; then it is not known.
    pub(crate) fn retire(
        &self,
        db: &Db,
        partition: PartitionId,
        gone: &[Gone],
    ) -> ringwood_lsm::Result<()> {
        let mut shared = self.counters[partition.index()]
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let last = shared.last;
        shared.seen.settle(last);
        let is_replica = shared.stint.incarnation.is_some();
        let known = shared.seen.known().without(gone, is_replica);
        if known.clocks().seen() != shared.seen.known().clocks().seen() {
            let mut batch = Batch::new().essential();
            known.write(&self.system, partition, &mut batch)?;
            db.write(&batch, Durability::Synced)?;
        }
        shared.seen.know(known);
        Ok(())
    }

    fn begin_stint(
        &self,
        db: &Db,
        partition: PartitionId,
        shared: &mut Counter,
        (incarnation, is_whole): (Incarnation, bool),
    ) -> ringwood_lsm::Result<()> {
        shared.seen.settle(shared.last);
        let known = shared.seen.known().in_stint(incarnation, is_whole);
        let mut batch = Batch::new().essential();
        // Nothing, but for a caller whose view is behind, which names an ended stint: no dot is given twice.
        let last = known.last(incarnation);
        self.put_dots(&mut batch, partition, last, incarnation)?;
        known.write(&self.system, partition, &mut batch)?;
        db.write(&batch, Durability::Synced)?;
        shared.seen.know(known);
        shared.last = last;
        shared.mark = Mark::at(last);
        Ok(())
    }

    fn put_dots(
        &self,
        batch: &mut Batch,
        partition: PartitionId,
        mark: u64,
        incarnation: Incarnation,
    ) -> ringwood_lsm::Result<()> {
        let mut value = mark.to_le_bytes().to_vec();
        if incarnation != self.first {
            value.extend_from_slice(&incarnation.get().to_le_bytes());
        }
        batch.put(self.system.id(), &dots_key(partition), &value)
    }

    /// The lock is held until the batch is queued, so that marks only grow in the log.
    fn move_time_mark(
        &self,
        time_needed: u64,
        batch: &mut Batch,
    ) -> ringwood_lsm::Result<Option<(u64, MutexGuard<'_, Mark>)>> {
        if time_needed < self.time_mark.load(Ordering::Acquire) {
            return Ok(None);
        }
        let mut time = self.time.lock().unwrap_or_else(PoisonError::into_inner);
        let durable = time.settle();
        self.time_mark.store(durable, Ordering::Release);
        if time_needed < durable {
            return Ok(None);
        }
        // INVARIANT mint-3: a writer to another partition may have queued a later time already.
        let mark = time.queued.max(time_needed + self.time_reserved_ms);
        batch.put(self.system.id(), TIME, &mark.to_le_bytes())?;
        Ok(Some((mark, time)))
    }
}

/// Partitions locked for writing, until the write is in the queue of the log.
pub(crate) struct Minting<'a> {
    mint: &'a Mint,
    locked: Vec<Locked<'a>>,
    /// Milliseconds that the time mark must be above.
    time_needed: u64,
    /// The latest time that the write brings and this node's does not follow.
    ahead: Option<Hlc>,
    /// The keys that the write is for, if it says so.
    slots: Option<Slots>,
}

struct Locked<'a> {
    partition: PartitionId,
    shared: MutexGuard<'a, Counter>,
    /// The last counter, if the write is taken.
    last: u64,
    /// The mark that the write carries.
    moved: Option<u64>,
}

impl<'a> Minting<'a> {
    fn locked(&mut self, partition: PartitionId) -> &mut Locked<'a> {
        let index = self
            .locked
            .binary_search_by_key(&partition, |locked| locked.partition)
            .expect("the partition is locked");
        &mut self.locked[index]
    }

    /// The next version in a partition that is locked.
    pub(crate) fn version(&mut self, partition: PartitionId, now: UnixMillis) -> Version {
        self.versions(partition, 1, now)
    }

    /// The next versions in a partition that is locked, at least one, for writes that belong together: the last of
    /// them, see [`in_group`].
    pub(super) fn versions(
        &mut self,
        partition: PartitionId,
        count: usize,
        now: UnixMillis,
    ) -> Version {
        let count = count as u64;
        let time = self.mint.hybrid.ticks(now, count);
        self.time_needed = self.time_needed.max(time.millis());
        let locked = self.locked(partition);
        locked.last += count;
        let dot = Dot {
            incarnation: locked.shared.seen.incarnation(),
            counter: locked.last,
        };
        Version { time, dot }
    }

    /// Takes note of a time that another node gave out: all later versions are above it, also after
    /// a restart, once the write that is submitted next is durable.
    pub(super) fn observe(&mut self, time: Hlc, now: UnixMillis) -> Result<(), SkewTooLarge> {
        self.mint.hybrid.observe(time, now)?;
        self.time_needed = self.time_needed.max(time.millis());
        Ok(())
    }

    /// The write that is submitted next brings a version of that time, however late it is (`ahead-1`).
    pub(super) fn hold(&mut self, time: Hlc, now: UnixMillis) {
        if self.observe(time, now).is_err() {
            self.ahead = self.ahead.max(Some(time));
        }
    }

    /// Whether something may be held that is later than the next version.
    pub(super) fn may_hold_later(&self, now: UnixMillis) -> bool {
        self.mint.ahead.mark() >= self.mint.own_time(now)
    }

    /// The write that is submitted next changes no other keys than these (`ceiling-1`).
    pub(super) fn confine_to<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        self.slots = Some(Slots::of(keys));
    }

    /// Whether a time is surely later than all that a key has, in any namespace.
    pub(super) fn is_above_ceiling(
        &mut self,
        partition: PartitionId,
        key: &[u8],
        time: Hlc,
    ) -> bool {
        time.millis() > self.locked(partition).shared.ceiling.of(key)
            && time > self.mint.ahead.mark()
    }

    /// Nothing is minted before the present time, also after a restart, once the write that is submitted next is durable.
    pub(super) fn promise(&mut self) {
        self.time_needed = self.time_needed.max(self.mint.hybrid.last().millis());
    }

    /// The latest time that this node knows of, as others are told of it.
    pub(super) fn time(&self) -> Hlc {
        self.mint.lead.told(self.mint.hybrid.last())
    }

    /// A version beside those that are held of a key, later than the latest of them. Nothing else hangs on its time: so
    /// others take it, also where this node's is far ahead of theirs.
    pub(super) fn sibling(
        &mut self,
        partition: PartitionId,
        latest: Option<Version>,
        now: UnixMillis,
    ) -> Version {
        let version = self.version(partition, now);
        let above = latest.map_or(0, |latest| latest.time.later(1).to_bits());
        let time = self.mint.lead.told(version.time).to_bits().max(above);
        Version {
            time: Hlc::from_bits(time),
            ..version
        }
    }

    /// What this node is to a partition that is locked: it stands still while the lock is held.
    pub(super) fn stint(&mut self, partition: PartitionId) -> Stint {
        self.locked(partition).shared.stint
    }

    /// Something is stored here for `epoch`.
    pub(super) fn expect(&mut self, partition: PartitionId, epoch: Epoch) {
        let shared = &mut self.locked(partition).shared;
        shared.expected = shared.expected.max(epoch);
    }

    /// Whether this node is no replica of a partition that is locked, and nobody knows better.
    pub(super) fn is_over(&mut self, partition: PartitionId) -> bool {
        let shared = &self.locked(partition).shared;
        shared.stint.incarnation.is_none() && shared.expected <= shared.stint.epoch
    }

    /// The partitions that are locked have other replicas from now on. Durable on return.
    ///
    /// # Errors
    /// As a synced write; then they have none yet.
    pub(super) fn share(&mut self, db: &Db) -> ringwood_lsm::Result<()> {
        let mut batch = Batch::new().essential();
        batch.put(self.mint.system.id(), SHARED, &[])?;
        db.write(&batch, Durability::Synced)?;
        for locked in &mut self.locked {
            locked.shared.stint.is_alone = false;
            self.mint.elsewhere.set(locked.partition, true);
        }
        Ok(())
    }

    /// Whether this node is the only replica of all partitions that are locked.
    pub(super) fn is_alone(&self) -> bool {
        let mut locked = self.locked.iter();
        locked.all(|locked| locked.shared.stint.is_alone)
    }

    /// What was seen by now of a partition that is locked: by arrival, or as the one who minted it. What lies
    /// below the mark at a start was, for nobody else can name it.
    pub(super) fn seen(&mut self, partition: PartitionId) -> &mut Seen {
        let shared = &mut self.locked(partition).shared;
        let last = shared.last;
        shared.seen.settle(last);
        &mut shared.seen
    }

    /// Queues the write, together with the marks that its versions need.
    /// The locks are held until this value goes.
    pub(crate) fn submit(
        &mut self,
        db: &Db,
        batch: &mut Batch,
        durability: Durability,
    ) -> ringwood_lsm::Result<Ticket> {
        let moves_dots = self.move_dot_marks(batch)?;
        let mint = self.mint;
        let moving_time = mint.move_time_mark(self.time_needed, batch)?;
        let _raising = match self.ahead {
            Some(time) => Some(mint.ahead.raise(time, &mint.system, batch)?),
            None => None,
        };
        // INVARIANT mint-1.
        let durability = if moves_dots || moving_time.is_some() {
            Durability::Synced
        } else {
            durability
        };
        let ticket = db.submit(batch, durability)?;
        for locked in &mut self.locked {
            locked.shared.last = locked.last;
            locked.shared.ceiling.raise(self.slots, self.time_needed);
            if let Some(mark) = locked.moved {
                locked.shared.mark.queue(mark, &ticket);
            }
        }
        if let Some((mark, mut time)) = moving_time {
            time.queue(mark, &ticket);
        }
        Ok(ticket)
    }

    fn move_dot_marks(&mut self, batch: &mut Batch) -> ringwood_lsm::Result<bool> {
        let mut moved = false;
        for locked in &mut self.locked {
            if locked.last > locked.shared.mark.settle() {
                let mark = locked.last + COUNTERS_RESERVED;
                let incarnation = locked.shared.seen.incarnation();
                self.mint
                    .put_dots(batch, locked.partition, mark, incarnation)?;
                locked.moved = Some(mark);
                moved = true;
            }
        }
        Ok(moved)
    }
}

/// The versions of writes that were minted together, in their order: times and dots are in a row, so the last one
/// names them all. Where there cannot be so many, as another node may say, the first are none: their counter is 0.
pub(crate) fn in_group(last: Version, count: usize) -> impl Iterator<Item = Version> {
    (0..count as u64).rev().map(move |before| Version {
        time: Hlc::from_bits(last.time.to_bits().saturating_sub(before)),
        dot: Dot {
            counter: last.dot.counter.saturating_sub(before),
            ..last.dot
        },
    })
}

/// Sets the mark of times back to `now`, where it is further ahead than it comes by itself: then a wrong
/// clock moved it. Returns where it was. The one exception from `mint-3`; nobody mints meanwhile.
pub(crate) fn take_time_back(
    db: &Db,
    system: &Keyspace,
    now: UnixMillis,
) -> Result<Option<UnixMillis>, OpenError> {
    let Some(stored) = system.get(TIME)? else {
        return Ok(None);
    };
    let mark = read_mark(TIME, &stored)?;
    if Duration::from_millis(mark.saturating_sub(now)) <= USUALLY_AHEAD {
        return Ok(None);
    }
    // Also on a full disk: the engine's time was taken back by now.
    let mut batch = Batch::new().essential();
    batch.put(system.id(), TIME, &now.to_le_bytes())?;
    // INVARIANT ahead-1: what was minted meanwhile stays.
    drop(Ahead::open(system)?.raise(Hlc::at(mark), system, &mut batch)?);
    db.write(&batch, Durability::Synced)?;
    Ok(Some(mark))
}

fn dots_key(partition: PartitionId) -> [u8; DOTS.len() + 2] {
    let mut key = [0; DOTS.len() + 2];
    key[..DOTS.len()].copy_from_slice(DOTS);
    key[DOTS.len()..].copy_from_slice(&partition.get().to_be_bytes());
    key
}

fn read_dots(
    key: &[u8],
    stored: &[u8],
    first: Incarnation,
) -> Result<(u64, Incarnation), OpenError> {
    match stored.split_at_checked(8) {
        Some((mark, [])) => Ok((read_mark(key, mark)?, first)),
        Some((mark, incarnation)) => {
            let incarnation = Incarnation::new(read_mark(key, incarnation)?);
            Ok((read_mark(key, mark)?, incarnation))
        }
        None => read_mark(key, stored).map(|mark| (mark, first)),
    }
}

fn read_mark(key: &[u8], stored: &[u8]) -> Result<u64, OpenError> {
    let bytes = stored
        .try_into()
        .map_err(|_| OpenError::DamagedSystemRecord {
            record: key.escape_ascii().to_string(),
        })?;
    Ok(u64::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests;
