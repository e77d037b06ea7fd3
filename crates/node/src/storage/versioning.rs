//! Assigns each write a version: a dot and a hybrid timestamp that are never reused, even after a
//! crash.
//!
//! A *dot* identifies a write by the replica's incarnation and a counter. Syncing the counter for
//! every write would be too slow. Counters and timestamps are therefore allocated in memory, below
//! *marks*: upper limits (high-water marks) that are stored on disk. A write that reaches a mark
//! carries a higher mark in its own log record. So does every following write until the new mark is
//! known to be durable, because the first write may fail while a later one succeeds.
//!
//! After a crash, counters continue from the stored mark. For example, if the mark is 1,000 and the
//! last write had the counter 700, the counters in between are skipped. The skipped dots name no
//! write, so the replica may count them as seen.
//!
//! [`VersionAllocator`] holds the per-partition state. Writers lock it through a
//! [`PartitionGuard`]. The child module `journal` stores the dots of a batch in one record.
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

mod guard;
mod journal;
mod max_timestamp;

#[cfg(fuzzing)]
pub(crate) use journal::fuzz as fuzz_journal;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_control::topology::RetiredIncarnation;
use ringwood_env::{Clock, UnixMillis};
use ringwood_lsm::{Batch, CLOCK_LEAD_TOLERANCE, Db, Durability, Keyspace, Ticket};
use ringwood_types::{
    Dot, DotSet, Epoch, Hlc, HybridClock, Incarnation, PartitionCount, PartitionId, Version,
};

use super::clock_skew::PeerTime;
use super::expiry::ReplicatedPartitions;
use super::future_versions::FutureMark;
use super::seen_clock::SeenClock;
use crate::error::OpenError;
use crate::injected_bugs::{Plant, invariant, is_planted};
use journal::DotJournal;
use max_timestamp::MaxTimestamps;

pub(super) use guard::PartitionGuard;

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
pub(crate) struct VersionAllocator {
    /// The incarnation in the node's identity. A partition uses it until it receives another one.
    first_incarnation: Incarnation,
    system: Keyspace,
    hybrid: HybridClock,
    future: FutureMark,
    journal: DotJournal,
    pub(crate) peer_time: PeerTime,
    time_reserved_ms: u64,
    /// A copy of the durable time mark that can be read without the lock.
    time_mark: AtomicU64,
    /// The time mark in milliseconds. A writer holds the lock while it raises the mark.
    time: Mutex<HighWaterMark>,
    states: Box<[Mutex<PartitionState>]>,
    replicated: Arc<ReplicatedPartitions>,
}

/// The state of one partition that its lock protects.
#[derive(Debug)]
struct PartitionState {
    replica: ReplicaState,
    /// The highest epoch for which a coordinator has asked this node to store a write. The node is
    /// a replica in that epoch, even if it has not applied the epoch yet.
    expected_epoch: Epoch,
    /// The last counter that was assigned.
    last: u64,
    /// The last local dot that the log contained at start-up.
    logged: Dot,
    /// The counter mark at start-up.
    resumed_at: u64,
    mark: HighWaterMark,
    max_timestamps: MaxTimestamps,
    /// Also holds the incarnation under which this node assigns dots.
    seen: SeenClock,
}

/// This node's role in a partition, according to the last topology that it applied.
///
/// A node that has never shared a partition starts as the sole replica of all partitions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaState {
    /// The partition's epoch.
    pub(crate) epoch: Epoch,
    /// This node's incarnation, or `None` if it is not a replica.
    pub(crate) incarnation: Option<Incarnation>,
    /// Whether the replica is complete: it is neither joining nor rebuilding.
    pub(crate) is_in_sync: bool,
    /// Whether there is no other replica, current or pending, and no write of a former replica can
    /// arrive any more.
    pub(crate) is_sole_replica: bool,
    /// Whether the replica accepts no versions, because it is about to drop damaged rows.
    pub(crate) is_quarantined: bool,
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
        invariant!(
            mark >= self.queued,
            "mint-3: marks never decrease in the log"
        );
        self.queued = mark;
        self.pending.get_or_insert_with(|| (mark, ticket.clone()));
    }
}

impl VersionAllocator {
    /// Loads the marks and seen-clocks. `is_sole_replica` is true if no other node is known to be a
    /// replica of any partition.
    pub(crate) fn open(
        system: Keyspace,
        is_sole_replica: bool,
        incarnation: Incarnation,
        partitions: PartitionCount,
        (skew_max, clock): (Duration, Arc<dyn Clock>),
        replicated: Arc<ReplicatedPartitions>,
    ) -> Result<Self, OpenError> {
        // A node that has ever shared a partition assumes other replicas until it applies a
        // topology.
        let is_sole_replica = is_sole_replica && system.get(SHARED)?.is_none();
        let time_mark = match system.get(TIME)? {
            Some(stored) => read_mark(TIME, &stored)?,
            None => 0,
        };
        let (mut marks, mut clocks) = (Vec::new(), Vec::new());
        for partition in partitions.iter() {
            let key = dots_key(partition);
            let (mark, incarnation) = match system.get(&key)? {
                Some(stored) => read_dots(&key, &stored, incarnation)?,
                None => (0, incarnation),
            };
            marks.push(mark);
            clocks.push(SeenClock::open(&system, partition, incarnation)?);
            replicated.set(partition, !is_sole_replica);
        }
        // ORDER: the rollback check needs the local dots of the journal in `logged`.
        let journal = DotJournal::replay(&system, &mut clocks)?;
        let states = (marks.into_iter().zip(clocks))
            .map(|(mark, seen)| {
                let incarnation = seen.incarnation();
                let replica = ReplicaState {
                    epoch: Epoch::default(),
                    incarnation: Some(incarnation),
                    is_in_sync: true,
                    is_sole_replica,
                    is_quarantined: false,
                };
                let logged = Dot {
                    incarnation,
                    counter: seen.known().last(incarnation),
                };
                Mutex::new(PartitionState {
                    replica,
                    expected_epoch: Epoch::default(),
                    last: match is_planted(Plant::CountsFromZero) {
                        true => 0,
                        false => mark,
                    },
                    logged,
                    resumed_at: mark,
                    mark: HighWaterMark::at(mark),
                    max_timestamps: MaxTimestamps::at(time_mark),
                    seen,
                })
            })
            .collect();
        let skew_max_ms = u64::try_from(skew_max.as_millis()).unwrap_or(u64::MAX);
        Ok(Self {
            first_incarnation: incarnation,
            future: FutureMark::open(&system)?,
            journal,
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
    pub(crate) fn last_logged_dot(&self, partition: PartitionId) -> Dot {
        let state = self.states[partition.index()].lock();
        state.unwrap_or_else(PoisonError::into_inner).logged
    }

    /// Returns the local dots of a partition that this start has skipped. No other node has a version of them.
    pub(super) fn skipped_dots(&self, partition: PartitionId) -> DotSet {
        let state = self.states[partition.index()].lock();
        let state = state.unwrap_or_else(PoisonError::into_inner);
        let mut skipped = DotSet::new();
        let first = state.logged.counter.saturating_add(1);
        skipped.add_range(state.logged.incarnation, first, state.resumed_at);
        skipped
    }

    /// Starts to use the dot journal. The store must have a node format that includes it.
    pub(super) fn enable_journal(&self) {
        self.journal.enable();
    }

    /// Folds the dot journal into the clock records if it is long enough. Waits for the log.
    pub(super) fn fold_journal(
        &self,
        db: &Db,
        partitions: PartitionCount,
    ) -> ringwood_lsm::Result<()> {
        self.journal
            .fold_if_due(db, partitions, |partition, first| {
                let mut guard = self.lock(&[partition]);
                let seen = guard.seen(partition);
                if seen.journal_position() < first {
                    return Ok(None);
                }
                let mut batch = Batch::new();
                seen.known().write(&self.system, partition, &mut batch)?;
                db.submit(&batch, Durability::Buffered).map(Some)
            })
    }

    /// Applies a new replica state. Afterwards, no write of an earlier epoch is versioned or
    /// stored. A change of incarnation is durable after the next synced write, such as the first
    /// mint or the end of `set_view`. Thousands of partitions can thus share one sync.
    ///
    /// # Errors
    /// Fails if the write fails. The partition then keeps its previous state.
    pub(crate) fn set_replica_state(
        &self,
        db: &Db,
        partition: PartitionId,
        replica: ReplicaState,
    ) -> ringwood_lsm::Result<()> {
        let mut state = self.states[partition.index()]
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let present = state.seen.incarnation();
        if let Some(incarnation) = replica.incarnation.filter(|one| *one != present) {
            self.begin_incarnation(db, partition, &mut state, (incarnation, replica.is_in_sync))?;
        }
        state.replica = ReplicaState {
            is_quarantined: state.replica.is_quarantined,
            ..replica
        };
        self.replicated.set(partition, !replica.is_sole_replica);
        Ok(())
    }

    /// Replaces the list of the partition's retired incarnations. Durable after the next synced
    /// write.
    ///
    /// # Errors
    /// Fails if the write fails. The new list is then not applied in memory.
    pub(crate) fn retire(
        &self,
        db: &Db,
        partition: PartitionId,
        gone: &[RetiredIncarnation],
    ) -> ringwood_lsm::Result<()> {
        let mut state = self.states[partition.index()]
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let last = state.last;
        state.seen.refresh(last);
        let is_replica = state.replica.incarnation.is_some();
        let known = state.seen.known().with_retired(gone, is_replica);
        if known.clocks().seen() != state.seen.known().clocks().seen() {
            let mut batch = Batch::new().allow_on_full_disk();
            known.write(&self.system, partition, &mut batch)?;
            db.write(&batch, Durability::Buffered)?;
        }
        state.seen.set_known(known);
        state.seen.retired = gone.iter().map(|one| one.incarnation).collect();
        Ok(())
    }

    fn begin_incarnation(
        &self,
        db: &Db,
        partition: PartitionId,
        state: &mut PartitionState,
        (incarnation, is_in_sync): (Incarnation, bool),
    ) -> ringwood_lsm::Result<()> {
        state.seen.refresh(state.last);
        let known = state.seen.known().with_incarnation(incarnation, is_in_sync);
        let mut batch = Batch::new().allow_on_full_disk();
        // Normally zero. A caller with an outdated view may name an incarnation that has ended;
        // continuing from its last counter ensures that no dot is reused.
        let last = known.last(incarnation);
        self.put_dots(&mut batch, partition, last, incarnation)?;
        known.write(&self.system, partition, &mut batch)?;
        db.write(&batch, Durability::Buffered)?;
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

/// Returns, in order, the versions of `count` writes that were versioned together.
///
/// Their timestamps and counters are consecutive, so the last version determines all of them. If a
/// peer claims more versions than can exist, the first ones have the invalid counter 0.
pub(crate) fn group_versions(last: Version, count: usize) -> impl Iterator<Item = Version> {
    (0..count as u64).rev().map(move |before| {
        Version::new(
            Hlc::from_bits(last.time.to_bits().saturating_sub(before)),
            Dot {
                counter: last.dot.counter.saturating_sub(before),
                ..last.dot
            },
        )
    })
}

/// Returns a time that a stopped node had certainly reached, if it has ever stored a time mark.
/// Unlike the engine's time, this does not advance when a tool opens the store.
pub(crate) fn time_reached(system: &Keyspace) -> Result<Option<UnixMillis>, OpenError> {
    let mark = system.get(TIME)?.map(|stored| read_mark(TIME, &stored));
    Ok((mark.transpose()?).map(|mark| mark.saturating_sub(TIME_RESERVED_MS_MAX)))
}

/// Resets the time mark to `now` if it is further ahead than normal operation can explain, which
/// means that a wrong clock raised it. Returns the old mark in that case.
///
/// This is the only exception to `mint-3`. No versions may be assigned concurrently.
pub(crate) fn reset_time_mark(
    db: &Db,
    system: &Keyspace,
    now: UnixMillis,
) -> Result<Option<UnixMillis>, OpenError> {
    let Some(stored) = system.get(TIME)? else {
        return Ok(None);
    };
    let mark = read_mark(TIME, &stored)?;
    if Duration::from_millis(mark.saturating_sub(now)) <= CLOCK_LEAD_TOLERANCE {
        return Ok(None);
    }
    // Must succeed on a full disk too, because the engine's clock has already been reset.
    let mut batch = Batch::new().allow_on_full_disk();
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
