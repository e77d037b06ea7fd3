//! Deletes the keys of dropped namespaces again, before a damaged file is removed.
//!
//! A drop writes a range delete, and compactions remove the keys later. If the table with that delete
//! is damaged in between, its removal uncovers the keys. No client can read them, because ids are never
//! reused, but nothing would ever free their space.
//!
//! The catalog keeps no list of dropped namespaces, so this module deletes the *gaps* between the
//! existing ids. For example, if 1 and 4 exist and 6 is the next id, the gaps are 2 to 3, and 5. An id in
//! a gap was either dropped, or has never had keys on this node.

use std::cmp::{max, min};
use std::ops::{Range, RangeInclusive};

use ringwood_lsm::{Batch, Durability};
use ringwood_types::NamespaceId;

use super::{Catalog, DEFAULT_ID};
use crate::namespace::chunks_id;
use crate::storage::PartitionStore;

impl Catalog {
    /// INVARIANT catalog-4: deletes the keys and chunks of dropped namespaces, from the first of the
    /// sorted `damaged` ranges of engine keys to the last. Durable on return.
    pub(crate) fn delete_dropped(
        &self,
        store: &PartitionStore,
        damaged: &[RangeInclusive<Vec<u8>>],
    ) -> ringwood_lsm::Result<()> {
        // A damaged value log has one range for each key. A delete for each could overflow a batch.
        let Some((first, last)) = damaged.first().zip(damaged.last()) else {
            return Ok(());
        };
        let (damage_start, damage_end) = (first.start(), [last.end(), &[0][..]].concat());
        // The lock keeps a gap from getting a namespace before the delete is written.
        let next = self.lock();
        let mut batch = Batch::new().allow_on_full_disk();
        for gap in self.gaps(*next) {
            for ids in [chunks_id(gap.start)..chunks_id(gap.end), gap] {
                let [start, end] = [ids.start, ids.end].map(|id| id.get().to_be_bytes());
                let (start, end) = (max(&start[..], damage_start), min(&end[..], &damage_end));
                if start < end {
                    batch.delete_range(store.data.id(), start, end)?;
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
