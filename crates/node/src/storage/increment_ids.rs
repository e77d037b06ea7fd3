//! Where and how long the ids of counts are remembered, in the system's keyspace (CAUSALITY rule 21).

use ringwood_types::PartitionId;

/// How long the ids of what was counted are remembered.
pub(super) const REMEMBERED_MS: u64 = 60 * 60 * 1000;

const COUNTED: &[u8] = b"counted/";

pub(super) fn counted_key(partition: PartitionId, id: u128) -> Vec<u8> {
    let partition = partition.get().to_be_bytes();
    [COUNTED, &partition, &id.to_be_bytes()].concat()
}

/// Start and end of all of them in a partition.
pub(super) fn counted_range(partition: PartitionId) -> (Vec<u8>, Vec<u8>) {
    let mut end = counted_key(partition, u128::MAX);
    end.push(0);
    (counted_key(partition, 0), end)
}
