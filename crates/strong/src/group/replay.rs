//! Restores the state of a copy from the applied entries in its log (`log-3`).
//!
//! Entries set and delete rows without reading them. A replay up to the applied index therefore has the
//! same result if the engine already has some of its changes, and a crash can interrupt it at any point.
//! Only the usage is a sum, so it is restored from the record.

use std::collections::VecDeque;

use ringwood_lsm::Batch;
use ringwood_protocol::raft::Index;
use ringwood_wire::Encoded;

use super::interface::Config;
use crate::format::Table;
use crate::log::{self, CopyRecord, Entry, Store, Unflushed};
use crate::model::{Error, ShardId, Usage};
use crate::shard::Shard;

/// The size of a logged step on a full disk. It fits the smallest segment of the write-ahead log.
const FULL_DISK_LEN_MAX: usize = 64 << 10;

/// The step that follows a replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Before {
    /// The copy opens with its log. The restored rows skip the write-ahead log again.
    Opening,
    /// The copy drops its log, so the restored rows must be durable. A jump also follows an offline
    /// repair, which has reported its losses, so the replay accepts a log with gaps.
    Jump,
}

/// A replay in progress.
#[derive(Debug)]
pub(super) struct Replay {
    before: Before,
    shard: Shard,
    /// The entries that are read and not applied.
    entries: VecDeque<Entry>,
    /// The usage at the end of the replay.
    usage: Usage,
}

impl Replay {
    /// Starts the replay that the copy needs, if any.
    pub(super) fn start(
        store: &Store,
        config: &Config,
        record: &CopyRecord,
        before: Before,
    ) -> Result<Option<Self>, Error> {
        let Some(Unflushed { usage, .. }) = record.unflushed else {
            return Ok(None);
        };
        let after = match before {
            Before::Opening => store.present_through(record),
            Before::Jump => store.durable_through(record),
        };
        if before == Before::Opening && after == record.applied.position.index {
            return Ok(None);
        }
        Ok(Some(Self {
            before,
            shard: open_shard(store, config, record, after)?,
            entries: VecDeque::new(),
            usage,
        }))
    }

    /// Adds about `len_max` bytes of state to `batch`. Returns whether that completes the replay. The
    /// caller adds `record` to the same batch.
    pub(super) fn write(
        &mut self,
        store: &Store,
        record: &mut CopyRecord,
        batch: &mut Batch,
        len_max: usize,
    ) -> Result<bool, Error> {
        let len_max = match self.before {
            Before::Jump if store.db.is_disk_full() => len_max.min(FULL_DISK_LEN_MAX),
            _ => len_max,
        };
        // The batch of the previous call is stored by now.
        self.shard.written();
        if self.entries.is_empty() {
            self.entries = self.read(store, record, len_max)?.into();
        }
        let is_exhausted = self.entries.is_empty();
        apply_some(&mut self.shard, &mut self.entries, len_max, |_| {})?;
        let (slot, after, usage) = (record.slot, log::index(self.shard.applied()), self.usage);
        let is_done = is_exhausted || after == record.applied.position.index;
        let mut write = |batch: &mut Batch| {
            self.shard.write(batch, log::revision(after))?;
            batch.put(
                store.state.id(),
                &slot.key(Table::Usage, &[]),
                &usage.to_vec(),
            )
        };
        if self.before == Before::Opening {
            batch.without_log(write).map_err(log::unreadable)?;
            store.put_mark(batch, slot, after);
            return Ok(is_done);
        }
        write(batch).map_err(log::unreadable)?;
        // These rows may replace later ones that the mark vouches for.
        store.delete_mark(batch, slot);
        let deleted = record.last_unneeded();
        record.unflushed = (!is_done).then_some(Unflushed { after, usage });
        store.delete_entries(batch, slot, deleted, record.last_unneeded());
        Ok(is_done)
    }

    fn read(
        &self,
        store: &Store,
        record: &CopyRecord,
        len_max: usize,
    ) -> Result<Vec<Entry>, Error> {
        let after = log::index(self.shard.applied());
        let entries = store.surviving_entries(record, after, len_max)?;
        let end = after.plus(entries.len() as u64);
        if self.before == Before::Opening && entries.last().is_none_or(|last| last.index != end) {
            return Err(log::unreadable("the log has a gap"));
        }
        Ok(entries)
    }
}

/// Applies the first of `entries`, and further ones until the unwritten state has about `len_max` bytes.
pub(super) fn apply_some(
    shard: &mut Shard,
    entries: &mut VecDeque<Entry>,
    len_max: usize,
    mut on_applied: impl FnMut(&Entry),
) -> Result<(), Error> {
    while let Some(entry) = entries.pop_front() {
        shard.apply(log::revision(entry.index), log::data_of(&entry))?;
        on_applied(&entry);
        let next_len = entries.front().map_or(0, log::entry_len);
        if shard.unwritten_len() + 2 * next_len > len_max {
            break;
        }
    }
    Ok(())
}

/// Opens the shard of a copy whose stored state includes the entries up to `applied`.
pub(super) fn open_shard(
    store: &Store,
    config: &Config,
    record: &CopyRecord,
    applied: Index,
) -> Result<Shard, Error> {
    let (id, applied) = (ShardId::new(record.group.shard), log::revision(applied));
    Shard::open(
        store.state_store(),
        record.slot,
        id,
        config.sharding,
        applied,
    )
}
