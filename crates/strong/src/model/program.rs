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
    /// The maximum size of a [chunked](super::Chunked) string, in bytes. The accepting node sets it.
    /// With 0, the program neither stores such a string nor [is large](super::Transaction::may_be_large).
    pub string_len_max: u32,
    /// Whether [joined](super::Chunked::is_joined) strings must be
    /// [reversible](super::CollectionId::is_reversible). Their log entries lack the value, so a namespace
    /// that clients can watch needs this.
    pub logs_undo: bool,
    /// Whether the program checks earlier reads of its sender, which [claims](super::Want::Claim) its keys
    /// after a conflict. Such a program never waits for a claim.
    pub is_optimistic: bool,
}

/// The flags in the encoding of a program.
const READ_ONLY: u8 = 1;
const HAS_STRING_LIMIT: u8 = 2;
const LOGS_UNDO: u8 = 4;
const OPTIMISTIC: u8 = 16;
/// These flags permit long elements (8) and annotated heads (128). A leader with peer protocol 17 needs them,
/// and also the `true` after the limit for strings, which permits joined strings. The reader ignores all three.
///
/// They accompany that limit, which the accepting node sets last. The encoding of a program without it is part of
/// the stored fingerprint of an idempotency key, and must never change.
const PERMISSIONS: u8 = 8 | 128;
const ALL_FLAGS: u8 = READ_ONLY | HAS_STRING_LIMIT | LOGS_UNDO | OPTIMISTIC | PERMISSIONS;

impl Encoded for Program {
    fn write(&self, to: &mut Writer) {
        let has_limit = self.string_len_max > 0;
        self.shard.write(to);
        self.code.write(to);
        to.u8(u8::from(self.is_read_only) * READ_ONLY
            + u8::from(has_limit) * (HAS_STRING_LIMIT | PERMISSIONS)
            + u8::from(self.logs_undo) * LOGS_UNDO
            + u8::from(self.is_optimistic) * OPTIMISTIC);
        (self.commands, (self.value_len_max, self.default_ttl_ms)).write(to);
        if has_limit {
            to.u32(self.string_len_max);
            to.bool(true);
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let (shard, code) = Encoded::read(from)?;
        let flags = from.u8().filter(|&flags| flags & !ALL_FLAGS == 0)?;
        let (commands, (value_len_max, default_ttl_ms)) = Encoded::read(from)?;
        let mut string_len_max = 0;
        if flags & HAS_STRING_LIMIT != 0 {
            string_len_max = from.u32().filter(|&len| len > 0)?;
            from.bool()?;
        }
        Some(Self {
            shard,
            code,
            is_read_only: flags & READ_ONLY != 0,
            commands,
            value_len_max,
            default_ttl_ms,
            string_len_max,
            logs_undo: flags & LOGS_UNDO != 0,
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
            logs_undo: false,
            is_optimistic: false,
        }
    }
}

/// Returns the encoded size of the code or the output of a program, in bytes.
pub(crate) fn parts_len(parts: &[Bytes]) -> usize {
    parts.iter().map(|part| size_of::<u32>() + part.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A retry that another release receives must have the fingerprint of the first attempt.
    #[test]
    fn new_program_keeps_the_encoding_of_stored_fingerprints() {
        let shard = ShardId::default();
        let code = vec![Bytes::from_static(b"code")];
        let mut expected = Writer::new();
        shard.write(&mut expected);
        code.write(&mut expected);
        let flags = 0;
        expected.u8(flags);
        let commands = 1_u32;
        let limits = (u64::MAX, None::<u64>);
        (commands, limits).write(&mut expected);

        let program = Program::new(shard, code, false);
        assert_eq!(program.to_vec(), expected.as_slice());
    }
}
