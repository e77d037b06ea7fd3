//! The division of a strong namespace into shards.

use ringwood_types::NamespaceId;

use crate::model::{KeyRange, ShardId, Sharding};

/// A strong namespace and its division into shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The mapping from keys to shards.
    pub sharding: Sharding,
}

impl Layout {
    /// Returns the shards that can have keys in `range`, in order.
    pub(super) fn shards_of(&self, range: &KeyRange) -> Vec<ShardId> {
        let only = self.only_shard_of(range);
        only.map_or_else(|| self.sharding.shards().collect(), |shard| vec![shard])
    }

    pub(super) fn only_shard_of(&self, range: &KeyRange) -> Option<ShardId> {
        let start = &range.start;
        if self.sharding.count() == 1 {
            Some(ShardId::default())
        } else if *range == KeyRange::key(start.clone()) {
            Some(self.sharding.of_key(start))
        } else {
            self.sharding.of_prefix(&range.common_prefix())
        }
    }
}
