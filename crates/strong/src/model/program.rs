//! [`Program`]: the operation that the node's interpreter runs.

use bytes::Bytes;
use ringwood_wire::{Encoded, Reader, Writer};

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
    /// The maximum size of a [chunked](super::Chunked) string, in bytes. The accepting node leaves it
    /// at 0 until all members have peer protocol 12. The program then neither stores such a string
    /// nor [is large](super::Transaction::may_be_large).
    pub string_len_max: u32,
    /// Whether the program may store [joined](super::Chunked::is_joined) strings. Their log entries lack
    /// the value, so a namespace that clients can watch also needs `logs_undo`. It needs a
    /// `string_len_max` above 0.
    pub may_join: bool,
    /// Whether joined strings must be [reversible](super::CollectionId::is_reversible). It needs peer
    /// protocol 13.
    pub logs_undo: bool,
    /// Whether the program may store the heads of collections in the format that needs peer protocol 15.
    pub annotates_heads: bool,
    /// Whether an element of a collection may be as large as a string. It needs peer protocol 15.
    pub has_long_elements: bool,
    /// Whether the program checks earlier reads of its sender, which [claims](super::Want::Claim) its keys
    /// after a conflict. Such a program never waits for a claim. It needs peer protocol 15.
    pub is_optimistic: bool,
}

/// The flags in the encoding of a program. Before peer protocol 12, there is only the first.
const READ_ONLY: u8 = 1;
const HAS_STRING_LIMIT: u8 = 2;
const LOGS_UNDO: u8 = 4;
const LONG_ELEMENTS: u8 = 8;
const OPTIMISTIC: u8 = 16;
const ANNOTATES_HEADS: u8 = 128;

impl Encoded for Program {
    fn write(&self, to: &mut Writer) {
        let has_limit = self.string_len_max > 0;
        self.shard.write(to);
        self.code.write(to);
        to.u8(u8::from(self.is_read_only) * READ_ONLY
            + u8::from(has_limit) * HAS_STRING_LIMIT
            + u8::from(self.annotates_heads) * ANNOTATES_HEADS
            + u8::from(self.logs_undo) * LOGS_UNDO
            + u8::from(self.has_long_elements) * LONG_ELEMENTS
            + u8::from(self.is_optimistic) * OPTIMISTIC);
        (self.commands, (self.value_len_max, self.default_ttl_ms)).write(to);
        if has_limit {
            to.u32(self.string_len_max);
            to.bool(self.may_join);
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let (shard, code) = Encoded::read(from)?;
        let flags = from
            .u8()
            .filter(|&flags| flags & !ANNOTATES_HEADS < 2 * OPTIMISTIC)?;
        let (commands, (value_len_max, default_ttl_ms)) = Encoded::read(from)?;
        Some(Self {
            shard,
            code,
            is_read_only: flags & READ_ONLY != 0,
            commands,
            value_len_max,
            default_ttl_ms,
            string_len_max: match flags & HAS_STRING_LIMIT {
                0 => 0,
                _ => from.u32().filter(|&len| len > 0)?,
            },
            may_join: flags & HAS_STRING_LIMIT != 0 && from.bool()?,
            logs_undo: flags & LOGS_UNDO != 0,
            annotates_heads: flags & ANNOTATES_HEADS != 0,
            has_long_elements: flags & LONG_ELEMENTS != 0,
            is_optimistic: flags & OPTIMISTIC != 0,
        })
    }
}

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
            string_len_max: 0,
            may_join: false,
            logs_undo: false,
            annotates_heads: false,
            has_long_elements: false,
            is_optimistic: false,
        }
    }
}

/// Returns the encoded size of the code or the output of a program, in bytes.
pub(crate) fn parts_len(parts: &[Bytes]) -> usize {
    parts.iter().map(|part| size_of::<u32>() + part.len()).sum()
}
