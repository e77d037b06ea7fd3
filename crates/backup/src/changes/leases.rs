//! Adds the leases of a strong namespace to a layer, ahead of its keys.
//!
//! If the changes of all shards are known, the layer gets only the changed leases. Otherwise it replaces
//! all leases of the base. A scan cannot compare them shard by shard, because the id of a lease does not
//! show where a split has moved it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_node::Namespace;
use ringwood_strong::model::{CollectionId, LeaseId, SavedLease};
use ringwood_wire::Encoded;

use super::{Entry, Reader, Sink};
use crate::cuts::Pin;
use crate::error::Result;
use crate::replicas::Replicas;
use crate::segment::{Key, ValueList};
use crate::store::Store;
use crate::strong::log::{self, ShardChanges};
use crate::strong::read::read_leases;

impl<S: Store, K: Sink> Reader<'_, S, K> {
    /// Returns whether this backup keeps leases, but the base has omitted any that existed.
    pub(super) const fn base_omits_leases(&self) -> bool {
        let known = &self.current.known;
        self.keeps_leases && known.has_position() && !known.covers_leases
    }

    /// Replaces the leases of the base with those of the shards in `pins`.
    pub(super) async fn scan_leases(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
        pins: &[Pin],
    ) -> Result<()> {
        self.drop_leases().await?;
        if self.keeps_leases {
            for (row, value) in read_leases(replicas, namespace, pins).await? {
                self.write_lease(row, Some(&value)).await?;
            }
        }
        Ok(())
    }

    /// Writes the leases of a stopped cluster.
    pub(super) async fn add_saved_leases(
        &mut self,
        leases: BTreeMap<LeaseId, SavedLease>,
    ) -> Result<()> {
        for (id, lease) in leases {
            let row = Bytes::copy_from_slice(&id.get().to_be_bytes());
            self.write_lease(row, Some(&lease.to_vec())).await?;
        }
        Ok(())
    }

    /// Writes the leases that the logs of `shards` have changed.
    pub(super) async fn add_changed_leases(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
        shards: &[ShardChanges],
    ) -> Result<()> {
        let mut changed = BTreeMap::new();
        for shard in shards.iter().filter(|_| self.keeps_leases) {
            let rows = shard.rows_of(CollectionId::LEASES);
            let mut unread = &rows[..];
            while !unread.is_empty() {
                let id = CollectionId::LEASES;
                changed
                    .extend(log::read_rows(replicas, namespace, shard.pin, id, &mut unread).await?);
            }
        }
        let base_has_leases = self.index.leases.contains(&self.current.id);
        for (row, value) in changed {
            if value.is_some() || base_has_leases {
                self.write_lease(row, value.as_deref()).await?;
            }
        }
        Ok(())
    }

    /// Deletes all leases that the base has in the current namespace.
    pub(super) async fn drop_leases(&mut self) -> Result<()> {
        if !self.index.leases.remove(&self.current.id) {
            return Ok(());
        }
        let mut head = Entry::new(Key::of_lease(self.current.id, None), None);
        head.drops_rows = true;
        self.write(head).await
    }

    async fn write_lease(&mut self, row: Bytes, value: Option<&[u8]>) -> Result<()> {
        self.index.leases.insert(self.current.id);
        self.index.has_leases = true;
        let key = Key::of_lease(self.current.id, Some(row));
        (self.write(Entry::new(key, value.map(ValueList::of_row)))).await
    }
}
