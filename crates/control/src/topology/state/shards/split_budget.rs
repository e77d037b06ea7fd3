//! The limits on successive splits and merges.
//!
//! Each step uses a generation, and a restore must skip all generations that the lost cluster may have used.
//! A range shard may always reach [`RANGE_DEPTH_MAX`]. Deeper splits and all merges need a *budget*, which
//! exists only in the lower generations, so that its large skips cannot use up all generations.
//!
//! # Invariants
//! - `spans-5`: splits and merges take a range namespace at most [`Generation::range_reach`] beyond its
//!   highest generation of any earlier moment.

use alloc::sync::Arc;

use ringwood_types::NamespaceId;

use crate::topology::group::{Generation, GroupId};
use crate::topology::shard_table::{HASH_DEPTH_MAX, RANGE_DEPTH_MAX, ShardTable};
use crate::topology::state::replay::Rule;
use crate::topology::state::{Groups, Topology};

/// The budget of successive splits and merges.
const DEPTH_MAX: u16 = 4096;
/// The generation from which a namespace has no budget.
const GENERATION_MAX: u16 = 5 * DEPTH_MAX;
/// The budget for the tables of all namespaces, in bytes. A snapshot must fit into one stored value.
pub(crate) const TABLES_LEN_MAX: usize = 4 << 20;

impl Generation {
    /// INVARIANT spans-5: returns how many generations after this one range shards can use.
    #[must_use]
    pub fn range_reach(self) -> u16 {
        GENERATION_MAX
            .saturating_sub(self.get())
            .clamp(RANGE_DEPTH_MAX, DEPTH_MAX)
    }
}

impl Topology {
    /// Returns whether a shard cannot split, because it or its namespace has split too often.
    #[must_use]
    pub fn has_exhausted_splits(&self, id: GroupId) -> bool {
        let Some(table) = self.groups.table(id.namespace) else {
            return false;
        };
        let depth = table
            .depths()
            .get(usize::from(id.shard))
            .copied()
            .unwrap_or(0);
        let is_too_deep = match table.spans()[0].0.start() {
            None => depth >= HASH_DEPTH_MAX,
            Some(_) => depth >= RANGE_DEPTH_MAX && !self.allows_merges(id.namespace),
        };
        is_too_deep || !table.has_ids()
    }

    /// Returns whether a namespace may merge shards and split them deeply, because it has not used up its budget.
    #[must_use]
    pub fn allows_merges(&self, namespace: NamespaceId) -> bool {
        self.follows(Rule::MERGES)
            && self
                .groups
                .split_budget_used(namespace)
                .is_none_or(|used| used < 100)
    }
}

impl Groups {
    /// Returns the percentage of its budget that a namespace has used, or `None` unless it has begun a range
    /// split. The scarcest resource counts: depth, generations, shard ids, or room for the former shards.
    #[must_use]
    pub fn split_budget_used(&self, namespace: NamespaceId) -> Option<usize> {
        let has_ranges = |table: &&Arc<ShardTable>| table.spans()[0].0.start().is_some();
        let table = self.table(namespace).filter(has_ranges)?;
        let depth = table.depths().into_iter().max()?;
        let generation = self.of(namespace).map(|one| one.generation.get()).max()?;
        let counts = [
            (depth, DEPTH_MAX),
            (generation, GENERATION_MAX),
            (table.next_id(), u16::MAX - 1),
        ];
        let counts = counts.map(|(used, limit)| (usize::from(used), usize::from(limit)));
        let resources = counts
            .into_iter()
            .chain([(self.tables_len(), TABLES_LEN_MAX)]);
        resources
            .map(|(used, limit)| 100 * used.min(limit) / limit)
            .max()
    }

    /// Returns an upper bound on the size of all shard tables in a snapshot, in bytes.
    #[must_use]
    pub fn tables_len(&self) -> usize {
        self.tables.values().map(|one| one.encoded_len()).sum()
    }
}
