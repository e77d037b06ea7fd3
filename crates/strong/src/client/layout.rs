//! The division of a strong namespace into shards.

use ringwood_types::NamespaceId;

use super::request::Request;
use crate::commit::home_shard;
use crate::model::{KeyRange, ShardId, Sharding};

/// A strong namespace and its division into shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The mapping from keys to shards.
    pub sharding: Sharding,
}

impl Layout {
    /// Returns the only shard that `request` needs, or else the first one. The request may be invalid.
    #[must_use]
    pub fn home_of(&self, request: &Request) -> ShardId {
        let sharding = &self.sharding;
        match request {
            Request::Get { key, .. } => sharding.of_key(key),
            Request::Transact(transaction) => home_shard(transaction, sharding),
            Request::Lease { lease, .. } => sharding.of_lease(*lease),
            Request::Lock(lock) => sharding.of_key(&lock.key),
            Request::Queue { shard, .. } | Request::Pinned { shard, .. } => *shard,
            Request::Scan(page) => self.only_shard_of(&page.scan.range).unwrap_or_default(),
            Request::Watch(watch) => self.only_shard_of(&watch.range).unwrap_or_default(),
        }
    }

    /// Returns the shards that can have keys in `range`, in order.
    pub(super) fn shards_of(&self, range: &KeyRange) -> Vec<ShardId> {
        let only = self.only_shard_of(range);
        only.map_or_else(|| self.sharding.shards().collect(), |shard| vec![shard])
    }

    fn only_shard_of(&self, range: &KeyRange) -> Option<ShardId> {
        let KeyRange { start, end } = range;
        if self.sharding.count() == 1 {
            Some(ShardId::default())
        } else if *range == KeyRange::key(start.clone()) {
            Some(self.sharding.of_key(start))
        } else if *range == KeyRange::prefix(start.clone()) {
            self.sharding.of_prefix(start)
        } else {
            let pairs = start.iter().zip(end.iter().flatten());
            let common = pairs.take_while(|(a, b)| a == b).count();
            self.sharding.of_prefix(&start[..common])
        }
    }
}
