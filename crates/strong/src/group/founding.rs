//! Writes the record with which this node's replica of a shard (its *copy*) starts to run.
//!
//! A copy starts in one of four ways: as an empty shard (a *founding*), from a snapshot, after a
//! replay of its log, or with a jump of its revisions.
//!
//! A *jump* continues an existing copy at a far higher index, so that no revision is issued twice. It
//! is needed when a group is forced to restart from one surviving copy (a *forced generation*), for a
//! renewal, or after buffered entries may have been lost (`group-5`). The copy first applies its whole log, which
//! can take several batches. It then drops the log, so every watch has to resynchronize.

use std::collections::VecDeque;

use ringwood_control::topology::{self, Generation, GroupMember, Seal};
use ringwood_lsm::{Batch, ReadOptions};
use ringwood_protocol::raft::{Index, Members, Term};
use ringwood_types::Epoch;

use super::interface::Config;
use super::job::{Done, Job};
use super::replay::{Before, Replay, Step, apply_some, open_shard};
use crate::format::Slot;
use crate::injected_bugs::{Plant, invariant, is_planted};
use crate::log::{self, Applied, CopyRecord, Entry, Member, Position, Store};
use crate::model::{Error, Revision};
use crate::shard::Shard;

/// A copy whose first record is not stored yet.
#[derive(Debug)]
pub(super) struct Start {
    record: CopyRecord,
    /// The slot of the copy that this one replaces.
    replaces: Option<Slot>,
    jump: Option<Jump>,
    replay: Option<Replay>,
    is_written: bool,
}

/// The copy that is being continued, and the entries that it has yet to apply.
#[derive(Debug)]
struct Jump {
    old: CopyRecord,
    shard: Shard,
    entries: VecDeque<Entry>,
}

impl Start {
    /// Starts the generation of `group` with an empty shard.
    pub(super) fn found(
        store: &Store,
        group: &topology::Group,
        me: GroupMember,
        replaces: Option<Slot>,
    ) -> Self {
        Self::activate(first_record(store.allocate(), group, me), replaces)
    }

    /// Activates a filled slot.
    pub(super) const fn activate(record: CopyRecord, replaces: Option<Slot>) -> Self {
        Self {
            record,
            replaces,
            jump: None,
            replay: None,
            is_written: false,
        }
    }

    /// Restores the state of a copy, if the next step needs that. The group then starts the copy again.
    pub(super) fn replay(
        store: &Store,
        config: &Config,
        record: &CopyRecord,
        before: Before,
    ) -> Result<Option<Self>, Error> {
        let replay = Replay::start(store, config.sharding.clone(), record, before)?;
        Ok(replay.map(|replay| Self {
            replay: Some(replay),
            ..Self::activate(record.clone(), None)
        }))
    }

    /// Starts the generation of `config` with the copy of an earlier generation in `slot`.
    pub(super) fn force(store: &Store, config: &Config, slot: Slot) -> Result<Self, Error> {
        let record = first_record(slot, &config.group, config.me);
        let old = store.record(slot, &ReadOptions::default())?;
        Self::jump(store, config, old, record)
    }

    /// Like [`force`](Self::force), for a renewal. Returns `None` if the copy `old` lacks the `seal`.
    pub(super) fn renew(
        store: &Store,
        config: &Config,
        old: &CopyRecord,
        seal: Seal,
    ) -> Result<Option<Self>, Error> {
        if old.is_lost() || old.generation != Generation::of_index(seal.index) {
            return Ok(None);
        }
        let old = store.record(old.slot, &ReadOptions::default())?;
        let is_seal = |one: &Entry| (one.index.get(), one.term.get()) == (seal.index, seal.term);
        let has_seal = old.applied.is_sealed()
            || store.unapplied(&old)?.iter().any(is_seal)
            || is_planted(Plant::UnsealedCopyFounds);
        has_seal
            .then(|| Self::force(store, config, old.slot))
            .transpose()
    }

    /// Continues a sole member beyond any revision that it may have issued and lost.
    pub(super) fn skip(store: &Store, config: &Config, old: CopyRecord) -> Result<Self, Error> {
        let position = Position {
            index: old.last.index.plus(Revision::GAP_AFTER_LOSS),
            term: old.last.term,
        };
        let mut record = CopyRecord {
            may_lose_entries: false,
            floor: position,
            last: position,
            ..old.clone()
        };
        for entry in &store.unapplied(&old)? {
            record.applied.advance(entry);
        }
        record.applied.position = position;
        Self::jump(store, config, old, record)
    }

    fn jump(
        store: &Store,
        config: &Config,
        old: CopyRecord,
        record: CopyRecord,
    ) -> Result<Self, Error> {
        // INVARIANT log-3: the jump drops the log, so a replay first makes the changes of all applied entries
        // durable. Otherwise a crash could lose them with no entry left to restore them.
        if let Some(replay) = Self::replay(store, config, &old, Before::Jump)? {
            return Ok(replay);
        }
        let jump = Jump {
            shard: open_shard(
                store,
                config.sharding.clone(),
                &old,
                old.applied.position.index,
            )?,
            entries: store.unapplied(&old)?.into(),
            old,
        };
        Ok(Self {
            jump: Some(jump),
            ..Self::activate(record, None)
        })
    }

    /// Returns the record that the copy will have.
    pub(super) const fn record(&self) -> &CopyRecord {
        &self.record
    }

    /// Returns the record of the copy that is being continued, if any.
    pub(super) fn old_record(&self) -> Option<&CopyRecord> {
        let replayed = self.replay.as_ref().map(|_| &self.record);
        replayed.or(self.jump.as_ref().map(|jump| &jump.old))
    }

    pub(super) const fn replaces(&self) -> Option<Slot> {
        self.replaces
    }

    pub(super) fn has_writes(&self) -> bool {
        !self.is_written && self.replay.as_ref().is_none_or(Replay::is_ready)
    }

    /// Returns the next job of the replay, if one is due. No batch of this copy may be in flight.
    pub(super) fn next_job(&mut self, store: &Store, token: u64, len_max: usize) -> Option<Job> {
        let job = self
            .replay
            .as_mut()?
            .next_job(store, &self.record, len_max / 2)?;
        Some(Job::long(token, || Done::Replayed(job())))
    }

    pub(super) fn job_done(&mut self, step: Box<Step>) {
        if let Some(replay) = &mut self.replay {
            replay.job_done(step);
        }
    }

    pub(super) fn write(
        &mut self,
        store: &Store,
        batch: &mut Batch,
        len_max: usize,
    ) -> Result<(), Error> {
        if !self.has_writes() || !log::fits(batch, len_max / 2, len_max) {
            return Ok(());
        }
        if let Some(replay) = &mut self.replay {
            self.is_written = replay.write(store, &mut self.record, batch)?;
            store.put_record(batch, &self.record);
            return Ok(());
        }
        if let Some(jump) = &mut self.jump {
            if !jump.entries.is_empty() {
                return jump.apply_some(store, batch, len_max / 2);
            }
            let old = &jump.old;
            store.delete_entries(batch, old.slot, old.floor.index, old.last.index);
        }
        // INVARIANT group-4: the old copy and the new one trade places atomically.
        if let Some(slot) = self.replaces {
            invariant!(
                slot != self.record.slot,
                "group-4: the deleted copy is not the one that replaces it"
            );
            store.delete_slot(batch, slot);
        }
        store.put_record(batch, &self.record);
        self.is_written = true;
        Ok(())
    }

    /// Reports that a batch is stored. Returns whether the copy can be opened.
    pub(super) fn written(&mut self) -> bool {
        if let Some(jump) = self.jump.as_mut().filter(|_| !self.is_written) {
            jump.shard.written();
        }
        self.is_written
    }
}

impl Jump {
    /// Applies at least one entry, and writes about `len_max` bytes of state.
    fn apply_some(
        &mut self,
        store: &Store,
        batch: &mut Batch,
        len_max: usize,
    ) -> Result<(), Error> {
        let advance = |entry: &Entry| self.old.applied.advance(entry);
        apply_some(&mut self.shard, &mut self.entries, len_max, advance)?;
        let applied = self.shard.applied();
        (self.shard.write(batch, applied)).map_err(log::unreadable)?;
        store.put_record(batch, &self.old);
        Ok(())
    }
}

/// Returns the record with which a founder starts a generation. All founders start alike, even if
/// their views differ, so the epoch is left to the first leader.
pub(super) fn first_record(slot: Slot, group: &topology::Group, me: GroupMember) -> CopyRecord {
    let position = Position {
        index: Index::new(group.generation.first_index()),
        term: Term::ZERO,
    };
    let founder = |host: &GroupMember| Member::new(*host, Index::ZERO);
    CopyRecord {
        slot,
        group: group.id,
        generation: group.generation,
        member: founder(&me),
        is_complete: true,
        may_lose_entries: false,
        term: Term::ZERO,
        vote: None,
        floor: position,
        applied: Applied {
            position,
            members: Members::of_voters(group.founders.iter().map(founder)),
            epoch: Epoch::default(),
            changed: position.index,
        },
        last: position,
        unflushed: None,
    }
}
