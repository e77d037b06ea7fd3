//! Descriptions of the amount of stored data.

use serde::Deserialize;

/// The estimated size of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct NamespaceSize {
    /// The name of the namespace.
    pub namespace: String,
    /// The number of keys. Each element of an eventual set counts as a key.
    pub keys: u64,
    /// The size of the keys and values in bytes, before compression and replication.
    pub bytes: u64,
}

/// A finished compaction of one node's store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Compaction {
    /// The id of the node.
    pub node: String,
    /// The approximate size of the node's tables and value logs before the compaction, in bytes.
    pub bytes_before: u64,
    /// Their approximate size afterwards, in bytes.
    pub bytes_after: u64,
}
