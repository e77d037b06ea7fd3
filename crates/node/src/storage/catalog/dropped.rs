//! Deletes the keys of dropped namespaces again, before a damaged file is removed.
//!
//! A drop writes a range delete, and compactions remove the keys later. If the table with that delete
//! is damaged in between, its removal uncovers the keys. No client can read them, because ids are never
//! reused, but nothing would ever free their space.
//!
//! The catalog keeps no list of dropped namespaces. They are the gaps between the existing ids. For
//! example, if 1 and 4 exist and 6 is the next id, then 2, 3 and 5 were dropped.

use std::ops::{Range, RangeInclusive};

use ringwood_lsm::{Batch, Durability};
use ringwood_types::NamespaceId;

use super::{Catalog, DEFAULT_ID};
use crate::namespace::chunks_id;
use crate::storage::PartitionStore;

impl Catalog {
    /// INVARIANT catalog-4: deletes the keys and chunks of dropped namespaces within the `damaged` ranges
    /// of engine keys. Durable on return.
    pub(crate) fn delete_dropped(
        &self,
        store: &PartitionStore,
        damaged: &[RangeInclusive<Vec<u8>>],
    ) -> ringwood_lsm::Result<()> {
        // The lock keeps a namespace whose creation is under way from looking like a gap.
        let next = self.lock();
        let mut batch = Batch::new().allow_on_full_disk();
        for ids in self.gaps(*next) {
            for ids in [chunks_id(ids.start)..chunks_id(ids.end), ids] {
                let [first, after] = [ids.start, ids.end].map(|id| id.get().to_be_bytes());
                for keys in damaged {
                    let after_keys = [keys.end(), &[0][..]].concat();
                    let start = keys.start().as_slice().max(&first);
                    let end = after_keys.as_slice().min(&after);
                    if start < end {
                        batch.delete_range(store.data.id(), start, end)?;
                    }
                }
            }
        }
        if !batch.is_empty() {
            store.db().write(&batch, Durability::Synced)?;
        }
        Ok(())
    }

    /// Returns the ranges of the ids below `next` that have no namespace.
    fn gaps(&self, next: NamespaceId) -> Vec<Range<NamespaceId>> {
        let mut existing = Vec::from_iter(self.list().iter().map(|one| one.id));
        existing.sort_unstable();
        let starts = existing.iter().filter_map(|id| id.next());
        let ends = existing.iter().copied().chain([next]);
        let gaps = [DEFAULT_ID].into_iter().chain(starts).zip(ends);
        Vec::from_iter(
            gaps.map(|(start, end)| start..end)
                .filter(|ids| !ids.is_empty()),
        )
    }
}
