//! Lists the keys that a part of the log has changed, for incremental backups.
//!
//! The log has every change, is the same on all replicas, and survives restarts and moves. A backup
//! leaves a [`BackupHold`], so that the log still has the entries when the next backup asks for them.

use std::collections::BTreeSet;

use ringwood_env::UnixMillis;
use ringwood_lsm::ReadOptions;
use ringwood_protocol::raft::Index;
use ringwood_wire::Encoded;

use super::super::barriers::Held;
use super::super::job::{Done, Job};
use super::{Replica, Turn};
use crate::format::{BackupHold, Command, Effect, Effects, Slot, Table, moved_collection};
use crate::log::{self, Store};
use crate::model::{CollectionId, Error, LoggedChanges, Revision, is_scratch_key};
use crate::shard::{Barrier, RequestId, ShardResponse};

/// The bytes of the log that one job reads.
const READ_LEN: usize = 4 << 20;

impl Replica {
    /// Starts a job that reads the applied entries after `after` and up to `last`.
    pub(super) fn read_changes(
        &mut self,
        id: RequestId,
        (after, last): (Revision, Revision),
        turn: &mut Turn<'_>,
    ) {
        let last = last.min(self.storage.shard.applied());
        let (store, slot) = (self.host.store.clone(), self.record().slot);
        let job = Job::new(self.token, move || Done::Changes {
            id,
            result: read(&store, slot, (after, last)),
        });
        turn.out.jobs.push(job.in_bulk(true));
    }

    pub(super) fn on_changes_read(
        &mut self,
        id: RequestId,
        result: Result<Box<LoggedChanges>, Error>,
        turn: &mut Turn<'_>,
    ) {
        let mut changes = match result {
            Ok(changes) => changes,
            Err(error) => return turn.out.responses.push((id, Err(error))),
        };
        let shard = &self.storage.shard;
        let is_held =
            |hold: BackupHold| turn.now.latest() + BackupHold::DURATION_MS / 2 < hold.until;
        changes.usage = shard.usage();
        // A prepared transaction may have been acknowledged before its effects are in this log.
        changes.is_current = log::index(changes.through) == self.raft.last()
            && shard.prepared() == 0
            && shard.is_open()
            && shard.backup_hold().is_some_and(is_held);
        let barrier = match changes.is_current {
            true => Barrier::Confirmed(changes.through),
            false => Barrier::None,
        };
        let response = Ok(ShardResponse::Changes { changes });
        self.hold(Held::Response(id, response), barrier, turn.out);
    }

    /// Returns the index after which a backup needs the entries. The cut of a backup counts before its
    /// hold is logged.
    pub(super) fn backup_needs_after(&self, now: UnixMillis) -> Option<Index> {
        let floor = log::revision(self.record().floor.index);
        let hold = self.storage.shard.backup_hold();
        let hold = hold.filter(|hold| now < hold.until && floor <= hold.cut);
        let cut = self.storage.shard.oldest_backup_cut();
        let needed = hold.map(|hold| hold.after).into_iter().chain(cut);
        needed.min().map(log::index)
    }
}

fn read(
    store: &Store,
    slot: Slot,
    (after, last): (Revision, Revision),
) -> Result<Box<LoggedChanges>, Error> {
    let snapshot = store.db.snapshot();
    let options = ReadOptions {
        snapshot: Some(&snapshot),
        fill_cache: false,
        ..ReadOptions::default()
    };
    let mut changes = Box::new(LoggedChanges {
        through: after,
        ..LoggedChanges::default()
    });
    if after >= last {
        return Ok(changes);
    }
    let floor = log::revision(store.record(slot, &options)?.floor.index);
    if after < floor {
        return Err(Error::HistoryCompacted { floor });
    }
    let range = (log::index(after), log::index(last));
    let entries = store.entries(slot, range, READ_LEN, &options)?;
    let (mut keys, mut elements) = (BTreeSet::new(), BTreeSet::new());
    for entry in &entries.ok_or_else(|| log::unreadable("the log has a gap"))? {
        changes.through = log::revision(entry.index);
        let Some(effects) = Command::effects_of(entry)? else {
            continue;
        };
        let effects: Effects = log::decode("log entry", effects)?;
        changes.has_unlisted |= effects.keeps_load();
        for effect in effects.changes {
            match effect {
                // INVARIANT scratch-2
                Effect::Put { key, .. } | Effect::Delete { key, .. } if is_scratch_key(&key) => {}
                Effect::Put { key, .. } | Effect::Delete { key, .. } => drop(keys.insert(key)),
                Effect::Row {
                    table: Table::Elements,
                    key,
                    ..
                } => drop(elements.insert(key)),
                Effect::Row {
                    table: Table::Leases | Table::LeaseCheckpoints,
                    key,
                    ..
                } => drop(elements.insert(CollectionId::LEASES.row_key(&key))),
                Effect::Row {
                    table: Table::Fence,
                    key,
                    value,
                } => {
                    changes.moved.extend(moved_collection(&key));
                    let hold = value.filter(|_| key == BackupHold::KEY);
                    let hold = hold.and_then(|row| BackupHold::decode(&row).ok());
                    changes.holds.extend(hold.map(|one| (one.cut, one.stamp)));
                }
                Effect::Truncate { table, .. } | Effect::Row { table, .. } => {
                    changes.has_unlisted |= matches!(table, Table::Keys | Table::Elements);
                }
                Effect::DropElements { .. } | Effect::Undo { .. } | Effect::Replaced { .. } => {}
            }
        }
    }
    changes.keys = keys.into_iter().collect();
    changes.elements = elements.into_iter().collect();
    Ok(changes)
}
