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
    /// Adopts `sharding` if it is a later one.
    pub(crate) fn follow(&mut self, sharding: &Sharding) {
        if sharding.version() > self.sharding.version() {
            self.sharding = sharding.clone();
        }
    }

    /// Returns the shard of all keys in `range`, if the routing gives them one.
    pub(super) fn only_shard_of(&self, range: &KeyRange) -> Option<ShardId> {
        let sharding = &self.sharding;
        (sharding.count() == 1 || sharding.is_one_group(range))
            .then(|| sharding.of_key(&range.start))
    }
}
