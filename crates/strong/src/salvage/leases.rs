//! [`ShardLeases`]: the leases of one shard in the store of a stopped node.
//!
//! The stored rows are read only on request, so that damage to them does not stop a caller who needs none.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_lsm::{Keyspace, ReadOptions};

use super::rows::read_all;
use crate::format::{LeaseRow, Slot, Table, lease_of_key};
use crate::log::{decode, seek, unreadable};
use crate::model::{Error, LeaseId, Revision, SavedLease};

/// The changes of leases and their checkpoints that the stored state of a shard lacks.
#[derive(Debug, Default)]
pub(super) struct ShardLeases {
    /// The end of the shard's log.
    last: Revision,
    /// The tables whose stored rows the changes have deleted.
    cleared: Vec<Table>,
    /// `None` deletes the row.
    changed: BTreeMap<(Table, Bytes), Option<Bytes>>,
}

impl ShardLeases {
    pub(super) fn new(last: Revision) -> Self {
        Self {
            last,
            ..Self::default()
        }
    }

    pub(super) fn set(&mut self, table: Table, key: Bytes, value: Option<Bytes>) {
        self.changed.insert((table, key), value);
    }

    pub(super) fn clear(&mut self, table: Table) {
        self.changed.retain(|(other, _), _| *other != table);
        self.cleared.push(table);
    }

    /// Returns the leases of the copy in `slot`. Blocks on disk I/O.
    pub(super) fn read(
        &self,
        state: &Keyspace,
        slot: Slot,
    ) -> Result<Vec<(LeaseId, SavedLease)>, Error> {
        let checkpoints = self.rows(state, slot, Table::LeaseCheckpoints)?;
        let mut leases = Vec::new();
        for (key, row) in self.rows(state, slot, Table::Leases)? {
            let id = lease_of_key(&key).ok_or_else(|| unreadable("a lease is malformed"))?;
            let lease: LeaseRow = decode("lease", &row)?;
            let checkpoint = checkpoints.get(&key).map(|row| decode("lease", row));
            leases.push((id, lease.saved(checkpoint.transpose()?, self.last)));
        }
        Ok(leases)
    }

    fn rows(
        &self,
        state: &Keyspace,
        slot: Slot,
        table: Table,
    ) -> Result<BTreeMap<Bytes, Bytes>, Error> {
        let mut rows = BTreeMap::new();
        if !self.cleared.contains(&table) {
            let (start, end) = (slot.key(table, &[]), slot.end_of(table));
            rows = read_all(seek(state, &start, &end, &ReadOptions::default())?)?;
        }
        for ((_, key), value) in self.changed.iter().filter(|(key, _)| key.0 == table) {
            match value {
                Some(value) => rows.insert(key.clone(), value.clone()),
                None => rows.remove(key),
            };
        }
        Ok(rows)
    }
}
