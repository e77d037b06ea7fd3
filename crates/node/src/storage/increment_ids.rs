//! Keys and retention period of the ids that make counter increments idempotent.
//!
//! The replica that applies an increment stores its id for one hour. A retry with the same id
//! returns the first version and does not count again (`docs/internals/causality.md`, rule 21).
//!
//! # Format
//! Keyspace `system`:
//! ```text
//! "counted/" partition u16 big-endian | id u128 → version of the increment, as a tombstone record
//! ```

use ringwood_types::PartitionId;

/// How long an increment id is kept, in milliseconds.
pub(super) const RETENTION_MS: u64 = 60 * 60 * 1000;

const COUNTED: &[u8] = b"counted/";

pub(super) fn increment_id_key(partition: PartitionId, id: u128) -> Vec<u8> {
    let partition = partition.get().to_be_bytes();
    [COUNTED, &partition, &id.to_be_bytes()].concat()
}

/// Returns the start and the exclusive end of a partition's increment ids.
pub(super) fn increment_id_range(partition: PartitionId) -> (Vec<u8>, Vec<u8>) {
    let mut end = increment_id_key(partition, u128::MAX);
    end.push(0);
    (increment_id_key(partition, 0), end)
}
