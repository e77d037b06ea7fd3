//! [`Program`]: the operation that the node's interpreter runs.

use bytes::Bytes;
use ringwood_wire::encoded_fields;

use super::id::ShardId;

/// Code for the [interpreter](crate::program::Interpreter) on the leader of one shard.
///
/// A program may use any key of its shard. It declares none, because the leader derives its locks
/// from the keys that it reads and writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// The shard.
    pub shard: ShardId,
    /// The code. It has several parts, so that large values need not be copied into it.
    pub code: Vec<Bytes>,
    /// Whether the program only reads. The shard then refuses its writes.
    pub is_read_only: bool,
    /// The number of commands, which count towards the namespace's rate limit.
    pub commands: u32,
    /// The maximum size of a plain value, in bytes. The node that accepts the request sets it.
    pub value_len_max: u64,
    /// The time to live of keys that are put without one. The accepting node sets it too.
    pub default_ttl_ms: Option<u64>,
}

encoded_fields!(Program {
    shard,
    code,
    is_read_only,
    commands,
    value_len_max,
    default_ttl_ms
});

impl Program {
    /// Returns a program that counts as one command.
    #[must_use]
    pub const fn new(shard: ShardId, code: Vec<Bytes>, is_read_only: bool) -> Self {
        Self {
            shard,
            code,
            is_read_only,
            commands: 1,
            value_len_max: u64::MAX,
            default_ttl_ms: None,
        }
    }
}

/// Returns the encoded size of the code or the output of a program, in bytes.
pub(crate) fn parts_len(parts: &[Bytes]) -> usize {
    parts.iter().map(|part| size_of::<u32>() + part.len()).sum()
}
