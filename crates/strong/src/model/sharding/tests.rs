//! Tests of the mapping from keys to shards.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;

#[test]
fn shard_is_the_top_bits_of_the_routing_hash() {
    for count in [1, 2, 16, 1 << 16] {
        let shards = PartitionCount::new(count).unwrap();
        let sharding = Sharding::new(shards, 7, Routing::Before(b'/'));
        for n in 0..50 {
            let key = format!("user{n}/name").into_bytes();
            let shard = sharding.of_key(&key);
            let slice = Ring::new(shards, 7).partition(&key, Routing::Before(b'/'));
            assert_eq!(shard.get(), slice.get());
            assert_eq!(sharding.of_prefix(&key[..key.len() - 4]), Some(shard));
            let lease = LeaseId::at(sharding.position(&key), u64::MAX - n);
            assert_eq!(sharding.of_lease(lease), shard);
        }
    }
}

impl Sharding {
    /// Returns the mapping after a merge of `parents`, sealed at index 150 and filled at index 200.
    pub(crate) fn after_merge(&self, parents: [u16; 2]) -> Self {
        let mut table = self.table().unwrap().clone();
        let child = table.begin_merge(parents).unwrap();
        for (shard, index) in [(child, 200), (parents[0], 150), (parents[1], 150)] {
            table.record_ready(shard, child, index, 0).unwrap();
        }
        self.clone().with_table(Some(Arc::new(table)))
    }

    /// Returns the mapping after a split of `shard`, sealed at index 50 and filled at index 100.
    pub(crate) fn after_split(&self, shard: ShardId, boundary: Option<&Boundary>) -> Self {
        let mut table = match self.table() {
            Some(table) => table.clone(),
            None if self.is_ranged() => ShardTable::ranged(),
            None => ShardTable::hashed(self.count().try_into().unwrap()),
        };
        table.begin(shard.get(), boundary).unwrap();
        table.finish(shard.get(), 50, [100, 100]);
        self.clone().with_table(Some(Arc::new(table)))
    }
}

/// Returns keys with bytes on both sides of the separator.
fn keys() -> impl Strategy<Value = Bytes> {
    "[-/ab]{1,4}".prop_map(Bytes::from)
}

proptest! {
    #[test]
    fn spans_1_each_routing_group_has_one_owner_after_any_splits(
        is_ranged: bool,
        splits in prop::collection::vec(keys(), 0..10),
        probes in prop::collection::vec(keys(), 20),
        (start, end) in (keys(), prop::option::of(keys())),
    ) {
        let routing = Routing::Before(b'/');
        let mut sharding = Sharding::new(PartitionCount::new(1).unwrap(), 7, routing).splittable(is_ranged);
        for key in &splits {
            let shard = sharding.of_key(key);
            let boundary = sharding.boundary_at(shard, key);
            if boundary.is_some() == is_ranged {
                sharding = sharding.after_split(shard, boundary.as_ref());
            }
        }
        let range = KeyRange { start, end };
        for key in probes {
            let shard = sharding.of_key(&key);
            let owners = sharding.shards().filter(|&one| sharding.owns(one, &key));
            prop_assert_eq!(Vec::from_iter(owners), [shard]);
            prop_assert_eq!(sharding.of_key(routing.group(&key)), shard);
            prop_assert!(!range.contains(&key) || sharding.of_range(&range).contains(&shard));
            prop_assert_eq!(sharding.of_range(&KeyRange::key(key)), [shard]);
        }
    }
}
