//! Assigns each write a version: a dot and a hybrid timestamp that are never reused, even after a
//! crash.
//!
//! Counters and timestamps are allocated in memory, below high-water marks that are stored on disk.
//! A write that reaches a mark carries a higher mark in its own log record. So does every following
//! write until the new mark is known to be durable, because the first write may fail while a later
//! one succeeds.
//!
//! After a crash, counters continue from the stored mark. The skipped dots name no write, so the
//! replica may count them as seen.
//!
//! [`VersionAllocator`] holds the per-partition state. Writers lock it through a
//! [`PartitionGuard`].
//!
//! # Invariants
//! - `mint-1`: a version becomes visible only after the marks above its counter and timestamp are
//!   durable. A write that raises a mark is therefore synced, whatever durability it requested.
//!   Later writes in the log become visible after it.
//! - `mint-2`: within a partition, counters and timestamps increase in log order, because versions
//!   are assigned and submitted under the partition lock. Of two writes to a key, the later version
//!   is therefore the one that remains. A key with a future timestamp has its own increasing
//!   sequence (`ahead-1`).
//! - `mint-3`: marks never decrease in the log, and a mark counts as durable only after its write
//!   has succeeded.
//!
//! # Format
//! Keyspace `system`; numbers in values are little-endian:
//! ```text
//! "dots/" partition u16 big-endian → counter mark u64, [incarnation u64]
//! "time"                           → hybrid time mark, milliseconds u64
//! "shared"                         → empty; present once any partition has had other replicas
//! ```
//! If the incarnation is omitted, it is the one in the node's identity.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_env::{Clock, UnixMillis};
use ringwood_lsm::{Batch, Db, Durability, Keyspace, Ticket, USUALLY_AHEAD};
use ringwood_protocol::topology::Gone;
use ringwood_types::{
    Dot, Epoch, Hlc, HybridClock, Incarnation, PartitionCount, PartitionId, SkewTooLarge, Version,
};

use super::clock_skew::PeerTime;
use super::expiry::Elsewhere;
use super::future_versions::FutureMark;
use super::max_timestamp::{MaxTimestamps, Slots};
use super::seen_clock::SeenClock;
use crate::error::OpenError;
use crate::injected_bugs::{Plant, is_planted};

const DOTS: &[u8] = b"dots/";
const TIME: &[u8] = b"time";
const SHARED: &[u8] = b"shared";

/// Counters reserved by each raise of a partition's counter mark.
const COUNTERS_RESERVED: u64 = 1 << 16;
/// Maximum distance by which the time mark is set ahead, in milliseconds.
///
/// Timestamps resume at the mark after a crash, and peers reject timestamps beyond the skew limit.
/// The distance is therefore also limited to half of the skew limit.
const TIME_RESERVED_MS_MAX: u64 = 10_000;

/// Allocates versions, and holds the replica state and seen-clock of each partition.
#[derive(Debug)]
// rename: VersionAllocator
pub(crate) struct Mint {
    /// The incarnation in the node's identity. A partition uses it until it receives another one.
    first_incarnation: Incarnation,
    system: Keyspace,
    hybrid: HybridClock,
    future: FutureMark,
    pub(crate) peer_time: PeerTime,
    time_reserved_ms: u64,
    /// A copy of the durable time mark that can be read without the lock.
    time_mark: AtomicU64,
    /// The time mark in milliseconds. A writer holds the lock while it raises the mark.
    time: Mutex<HighWaterMark>,
    states: Box<[Mutex<PartitionState>]>,
    replicated: Arc<Elsewhere>,
}

/// The state of one partition that its lock protects.
#[derive(Debug)]
struct PartitionState {
    replica: Stint,
    /// The highest epoch for which a coordinator has asked this node to store a write. The node is
    /// a replica in that epoch, even if it has not applied the epoch yet.
    expected_epoch: Epoch,
    /// The last counter that was assigned.
    last: u64,
    /// The last local dot that the log contained at start-up.
    logged: Dot,
    mark: HighWaterMark,
    max_timestamps: MaxTimestamps,
    /// Also holds the incarnation under which this node assigns dots.
    seen: SeenClock,
}

/// This node's role in a partition, according to the last topology that it applied.
///
/// A node that has never shared a partition starts as the sole replica of all partitions.
#[derive(Clone, Copy, Debug)]
// rename: ReplicaState
pub(crate) struct Stint {
    /// The partition's epoch.
    pub(crate) epoch: Epoch,
    /// This node's incarnation, or `None` if it is not a replica.
    pub(crate) incarnation: Option<Incarnation>,
    /// Whether the replica is complete: it is neither joining nor rebuilding.
    // rename: is_in_sync
    pub(crate) is_whole: bool,
    /// Whether there is no other replica, current or pending.
    // rename: is_sole_replica
    pub(crate) is_alone: bool,
}

/// A high-water mark, with its durable value and the raises that are still in flight.
#[derive(Debug)]
struct HighWaterMark {
    durable: u64,
    /// The highest value that was queued, whether or not its write succeeded.
    queued: u64,
    /// The oldest raise whose outcome is not known yet. Later raises are not tracked, because under
    /// a steady stream of writes the newest one would always be pending.
    pending: Option<(u64, Ticket)>,
}

impl HighWaterMark {
    fn at(durable: u64) -> Self {
        Self {
            durable,
            queued: durable,
            pending: None,
        }
    }

    /// Checks the pending raise and returns the highest value known to be durable.
    fn poll_durable(&mut self) -> u64 {
        if let Some((mark, ticket)) = self.pending.take_if(|(_, ticket)| ticket.is_done())
            && ticket.wait().is_ok()
        {
            self.durable = mark;
        }
        self.durable
    }

    /// Records that the write of `ticket` carries `mark`.
    fn queue(&mut self, mark: u64, ticket: &Ticket) {
        self.queued = mark;
        self.pending.get_or_insert_with(|| (mark, ticket.clone()));
    }
}

impl Mint {
    /// Loads the marks and seen-clocks. `is_alone` is true if no other node is known to be a
    /// replica of any partition.
    pub(crate) fn open(
        system: Keyspace,
        is_alone: bool,
        incarnation: Incarnation,
        partitions: PartitionCount,
        (skew_max, clock): (Duration, Arc<dyn Clock>),
        replicated: Arc<Elsewhere>,
    ) -> Result<Self, OpenError> {
        // A node that has ever shared a partition assumes other replicas until it applies a
        // topology.
        let is_alone = is_alone && system.get(SHARED)?.is_none();
        let time_mark = match system.get(TIME)? {
            Some(stored) => read_mark(TIME, &stored)?,
            None => 0,
        };
        let states = partitions
            .iter()
            .map(|partition| {
                let key = dots_key(partition);
                let (mark, incarnation) = match system.get(&key)? {
                    Some(stored) => read_dots(&key, &stored, incarnation)?,
                    None => (0, incarnation),
                };
                let replica = Stint {
                    epoch: Epoch::default(),
                    incarnation: Some(incarnation),
                    is_whole: true,
                    is_alone,
                };
                replicated.set(partition, !is_alone);
                let seen = SeenClock::open(&system, partition, incarnation)?;
                let logged = Dot {
                    incarnation,
                    counter: seen.known().last(incarnation),
                };
                Ok(Mutex::new(PartitionState {
                    replica,
                    expected_epoch: Epoch::default(),
                    last: match is_planted(Plant::CountsFromZero) {
                        true => 0,
                        false => mark,
                    },
                    logged,
                    mark: HighWaterMark::at(mark),
                    max_timestamps: MaxTimestamps::at(time_mark),
                    seen,
                }))
            })
            .collect::<Result<_, OpenError>>()?;
        let skew_max_ms = u64::try_from(skew_max.as_millis()).unwrap_or(u64::MAX);
        Ok(Self {
            first_incarnation: incarnation,
            future: FutureMark::open(&system)?,
            system,
            hybrid: HybridClock::starting_after(Hlc::at(time_mark), skew_max_ms),
            peer_time: PeerTime::new(clock, skew_max_ms),
            time_reserved_ms: (skew_max_ms / 2).clamp(1, TIME_RESERVED_MS_MAX),
            time_mark: AtomicU64::new(time_mark),
            time: Mutex::new(HighWaterMark::at(time_mark)),
            states,
            replicated,
        })
    }

    /// Returns the hybrid time to report to peers, corrected if the local clock is too far ahead.
    pub(crate) fn time(&self, now: UnixMillis) -> Hlc {
        self.peer_time.corrected(self.own_time(now))
    }

    /// Returns the hybrid time without correction for clock skew.
    pub(crate) fn own_time(&self, now: UnixMillis) -> Hlc {
        self.hybrid.last().max(Hlc::at(now))
    }

    /// Returns the last local dot of a partition that the log contained at start-up. No later dot
    /// was sent to another node before the restart.
    // rename: last_logged_dot
    pub(crate) fn logged(&self, partition: PartitionId) -> Dot {
        let state = self.states[partition.index()].lock();
        state.unwrap_or_else(PoisonError::into_inner).logged
    }

    /// Locks partitions for writing. They must be sorted and distinct.
    pub(crate) fn lock(&self, partitions: &[PartitionId]) -> PartitionGuard<'_> {
        debug_assert!(partitions.is_sorted_by(|a, b| a < b), "or threads deadlock");
        let lock = |&partition: &PartitionId| {
            let state = self.states[partition.index()]
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            let last = state.last;
            LockedPartition {
                partition,
                state,
                last,
                moved: None,
            }
        };
        PartitionGuard {
            allocator: self,
            locked: partitions.iter().map(lock).collect(),
            time_needed: 0,
            future: None,
            slots: None,
        }
    }

    /// Applies a new replica state. Afterwards, no write of an earlier epoch is versioned or
    /// stored. A change of incarnation is durable on return.
    ///
    /// # Errors
    /// Fails if the synced write fails. The partition then keeps its previous state.
    // rename: set_replica_state
    pub(crate) fn enter(
        &self,
        db: &Db,
        partition: PartitionId,
        replica: Stint,
    ) -> ringwood_lsm::Result<()> {
        let mut state = self.states[partition.index()]
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let present = state.seen.incarnation();
        if let Some(incarnation) = replica.incarnation.filter(|one| *one != present) {
            self.begin_incarnation(db, partition, &mut state, (incarnation, replica.is_whole))?;
        }
        state.replica = replica;
        self.replicated.set(partition, !replica.is_alone);
        Ok(())
    }

    /// Replaces the list of the partition's retired incarnations. Durable on return.
    ///
    /// # Errors
    /// Fails if the synced write fails. The new list is then not applied in memory.
    pub(crate) fn retire(
        &self,
        db: &Db,
        partition: PartitionId,
        gone: &[Gone],
    ) -> ringwood_lsm::Result<()> {
        let mut state = self.states[partition.index()]
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let last = state.last;
        state.seen.refresh(last);
        let is_replica = state.replica.incarnation.is_some();
        let known = state.seen.known().with_retired(gone, is_replica);
        if known.clocks().seen() != state.seen.known().clocks().seen() {
            let mut batch = Batch::new().essential();
            known.write(&self.system, partition, &mut batch)?;
            db.write(&batch, Durability::Synced)?;
        }
        state.seen.set_known(known);
        Ok(())
    }

    fn begin_incarnation(
        &self,
        db: &Db,
        partition: PartitionId,
        state: &mut PartitionState,
        (incarnation, is_whole): (Incarnation, bool),
    ) -> ringwood_lsm::Result<()> {
        state.seen.refresh(state.last);
        let known = state.seen.known().with_incarnation(incarnation, is_whole);
        let mut batch = Batch::new().essential();
        // Normally zero. A caller with an outdated view may name an incarnation that has ended;
        // continuing from its last counter ensures that no dot is reused.
        let last = known.last(incarnation);
        self.put_dots(&mut batch, partition, last, incarnation)?;
        known.write(&self.system, partition, &mut batch)?;
        db.write(&batch, Durability::Synced)?;
        state.seen.set_known(known);
        state.last = last;
        state.mark = HighWaterMark::at(last);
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
        if incarnation != self.first_incarnation {
            value.extend_from_slice(&incarnation.get().to_le_bytes());
        }
        batch.put(self.system.id(), &dots_key(partition), &value)
    }

    /// Adds a higher time mark to `batch` if `time_needed` has reached the durable one.
    ///
    /// The caller must hold the returned lock until the batch is queued, so that the mark never
    /// decreases in the log.
    fn move_time_mark(
        &self,
        time_needed: u64,
        batch: &mut Batch,
    ) -> ringwood_lsm::Result<Option<(u64, MutexGuard<'_, HighWaterMark>)>> {
        if time_needed < self.time_mark.load(Ordering::Acquire) {
            return Ok(None);
        }
        let mut time = self.time.lock().unwrap_or_else(PoisonError::into_inner);
        let durable = time.poll_durable();
        self.time_mark.store(durable, Ordering::Release);
        if time_needed < durable {
            return Ok(None);
        }
        // INVARIANT mint-3: a writer to another partition may already have queued a higher mark.
        let mark = time.queued.max(time_needed + self.time_reserved_ms);
        batch.put(self.system.id(), TIME, &mark.to_le_bytes())?;
        Ok(Some((mark, time)))
    }
}

/// Holds the locks of one or more partitions while a write is versioned and queued for the log.
pub(crate) struct PartitionGuard<'a> {
    allocator: &'a Mint,
    locked: Vec<LockedPartition<'a>>,
    /// The time mark must be above this time, in milliseconds.
    time_needed: u64,
    /// The latest future timestamp in the write, which the hybrid clock does not follow.
    future: Option<Hlc>,
    /// The hash slots of the keys that the write changes. `None` means any key.
    slots: Option<Slots>,
}

struct LockedPartition<'a> {
    partition: PartitionId,
    state: MutexGuard<'a, PartitionState>,
    /// The last assigned counter. Takes effect only if the write is queued.
    last: u64,
    /// The new counter mark that the write carries, if any.
    moved: Option<u64>,
}

impl<'a> PartitionGuard<'a> {
    fn locked(&mut self, partition: PartitionId) -> &mut LockedPartition<'a> {
        let index = self
            .locked
            .binary_search_by_key(&partition, |locked| locked.partition)
            .expect("the partition is locked");
        &mut self.locked[index]
    }

    /// Assigns the next version in a locked partition.
    pub(crate) fn version(&mut self, partition: PartitionId, now: UnixMillis) -> Version {
        self.versions(partition, 1, now)
    }

    /// Assigns `count` consecutive versions (at least one) in a locked partition, and returns the
    /// last. [`group_versions`] derives the others.
    pub(super) fn versions(
        &mut self,
        partition: PartitionId,
        count: usize,
        now: UnixMillis,
    ) -> Version {
        let count = count as u64;
        let time = self.allocator.hybrid.ticks(now, count);
        self.time_needed = self.time_needed.max(time.millis());
        let locked = self.locked(partition);
        locked.last += count;
        let dot = Dot {
            incarnation: locked.state.seen.incarnation(),
            counter: locked.last,
        };
        Version { time, dot }
    }

    /// Advances the hybrid clock to a timestamp from another node. Once the next submitted write is
    /// durable, all later versions are above that timestamp, even after a restart.
    pub(super) fn observe(&mut self, time: Hlc, now: UnixMillis) -> Result<(), SkewTooLarge> {
        self.allocator.hybrid.observe(time, now)?;
        self.time_needed = self.time_needed.max(time.millis());
        Ok(())
    }

    /// Records that the next submitted write stores a version with this timestamp, even if it is
    /// beyond the skew limit (`ahead-1`).
    pub(super) fn observe_stored(&mut self, time: Hlc, now: UnixMillis) {
        if self.observe(time, now).is_err() {
            self.future = self.future.max(Some(time));
        }
    }

    /// Returns whether a stored version may be later than the next assigned one.
    pub(super) fn may_have_future_versions(&self, now: UnixMillis) -> bool {
        self.allocator.future.mark() >= self.allocator.own_time(now)
    }

    /// Declares that the next submitted write changes only these keys (`ceiling-1`).
    pub(super) fn restrict_to_keys<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        self.slots = Some(Slots::of(keys));
    }

    /// Returns whether `time` is certainly later than every version of the key, in any namespace.
    pub(super) fn is_above_max_timestamp(
        &mut self,
        partition: PartitionId,
        key: &[u8],
        time: Hlc,
    ) -> bool {
        time.millis() > self.locked(partition).state.max_timestamps.of(key)
            && time > self.allocator.future.mark()
    }

    /// Ensures that no later version is below the current hybrid time, even after a restart. Takes
    /// effect when the next submitted write is durable.
    pub(super) fn persist_time(&mut self) {
        self.time_needed = self.time_needed.max(self.allocator.hybrid.last().millis());
    }

    /// Returns the hybrid time to report to peers, corrected if the local clock is too far ahead.
    pub(super) fn time(&self) -> Hlc {
        self.allocator
            .peer_time
            .corrected(self.allocator.hybrid.last())
    }

    /// Assigns a version for a new sibling, later than `latest`, the key's newest stored version.
    ///
    /// Nothing else depends on a sibling's timestamp. It is therefore corrected for clock skew, so
    /// that peers accept it even if the local clock is far ahead.
    pub(super) fn sibling(
        &mut self,
        partition: PartitionId,
        latest: Option<Version>,
        now: UnixMillis,
    ) -> Version {
        let version = self.version(partition, now);
        let above = latest.map_or(0, |latest| latest.time.later(1).to_bits());
        let time = self
            .allocator
            .peer_time
            .corrected(version.time)
            .to_bits()
            .max(above);
        Version {
            time: Hlc::from_bits(time),
            ..version
        }
    }

    /// Returns the replica state of a locked partition, which cannot change while the lock is held.
    pub(super) fn replica_state(&mut self, partition: PartitionId) -> Stint {
        self.locked(partition).state.replica
    }

    /// Records that a coordinator treats this node as a replica in `epoch`.
    pub(super) fn expect_epoch(&mut self, partition: PartitionId, epoch: Epoch) {
        let state = &mut self.locked(partition).state;
        state.expected_epoch = state.expected_epoch.max(epoch);
    }

    /// Returns whether this node is not a replica of a locked partition, and has not received a
    /// write for a later epoch in which it is one.
    pub(super) fn is_removed(&mut self, partition: PartitionId) -> bool {
        let state = &self.locked(partition).state;
        state.replica.incarnation.is_none() && state.expected_epoch <= state.replica.epoch
    }

    /// Records that the locked partitions have other replicas. Durable on return.
    ///
    /// # Errors
    /// Fails if the synced write fails. The node then remains their sole replica.
    pub(super) fn mark_shared(&mut self, db: &Db) -> ringwood_lsm::Result<()> {
        let mut batch = Batch::new().essential();
        batch.put(self.allocator.system.id(), SHARED, &[])?;
        db.write(&batch, Durability::Synced)?;
        for locked in &mut self.locked {
            locked.state.replica.is_alone = false;
            self.allocator.replicated.set(locked.partition, true);
        }
        Ok(())
    }

    /// Returns whether this node is the sole replica of all locked partitions.
    pub(super) fn is_alone(&self) -> bool {
        let mut locked = self.locked.iter();
        locked.all(|locked| locked.state.replica.is_alone)
    }

    /// Returns the up-to-date seen-clock of a locked partition, covering received and locally
    /// assigned dots. Local dots below the mark found at start-up count as seen, because no other
    /// node can assign them.
    pub(super) fn seen(&mut self, partition: PartitionId) -> &mut SeenClock {
        let state = &mut self.locked(partition).state;
        let last = state.last;
        state.seen.refresh(last);
        &mut state.seen
    }

    /// Queues the write together with the marks that its versions need. The locks stay held until
    /// the guard is dropped.
    pub(crate) fn submit(
        &mut self,
        db: &Db,
        batch: &mut Batch,
        durability: Durability,
    ) -> ringwood_lsm::Result<Ticket> {
        let moves_dots = self.move_dot_marks(batch)?;
        let allocator = self.allocator;
        let moving_time = allocator.move_time_mark(self.time_needed, batch)?;
        let _raising = match self.future {
            Some(time) => Some(allocator.future.raise(time, &allocator.system, batch)?),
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
            locked.state.last = locked.last;
            locked
                .state
                .max_timestamps
                .raise(self.slots, self.time_needed);
            if let Some(mark) = locked.moved {
                locked.state.mark.queue(mark, &ticket);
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
            if locked.last > locked.state.mark.poll_durable() {
                let mark = locked.last + COUNTERS_RESERVED;
                let incarnation = locked.state.seen.incarnation();
                self.allocator
                    .put_dots(batch, locked.partition, mark, incarnation)?;
                locked.moved = Some(mark);
                moved = true;
            }
        }
        Ok(moved)
    }
}

/// Returns, in order, the versions of `count` writes that were versioned together.
///
/// Their timestamps and counters are consecutive, so the last version determines all of them. If a
/// peer claims more versions than can exist, the first ones have the invalid counter 0.
// rename: group_versions
pub(crate) fn in_group(last: Version, count: usize) -> impl Iterator<Item = Version> {
    (0..count as u64).rev().map(move |before| Version {
        time: Hlc::from_bits(last.time.to_bits().saturating_sub(before)),
        dot: Dot {
            counter: last.dot.counter.saturating_sub(before),
            ..last.dot
        },
    })
}

/// Resets the time mark to `now` if it is further ahead than normal operation can explain, which
/// means that a wrong clock raised it. Returns the old mark in that case.
///
/// This is the only exception to `mint-3`. No versions may be assigned concurrently.
// rename: reset_time_mark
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
    // Must succeed on a full disk too, because the engine's clock has already been reset.
    let mut batch = Batch::new().essential();
    batch.put(system.id(), TIME, &now.to_le_bytes())?;
    // INVARIANT ahead-1: the versions with future timestamps remain stored.
    drop(FutureMark::open(system)?.raise(Hlc::at(mark), system, &mut batch)?);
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
    first_incarnation: Incarnation,
) -> Result<(u64, Incarnation), OpenError> {
    match stored.split_at_checked(8) {
        Some((mark, [])) => Ok((read_mark(key, mark)?, first_incarnation)),
        Some((mark, incarnation)) => {
            let incarnation = Incarnation::new(read_mark(key, incarnation)?);
            Ok((read_mark(key, mark)?, incarnation))
        }
        None => read_mark(key, stored).map(|mark| (mark, first_incarnation)),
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
