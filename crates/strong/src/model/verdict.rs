//! The results of transactions and of their operations.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::{Encoded, Reader, Writer, encoded_variants};

use super::error::Error;
use super::id::Revision;
use super::nested::NestedResult;
use super::program::parts_len;
use super::record::{Item, Lease, Record};

/// The result of a transaction that was evaluated to its end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The index of the first condition that did not hold. `None` if all held.
    pub failed: Option<u32>,
    /// One result for each operation of the branch that ran.
    pub results: Vec<OpResult>,
    /// The revision of the shard after the transaction. It is [`Revision::NONE`] for a cross-shard
    /// transaction, and if the only operation is a writing program that has changed nothing.
    pub revision: Revision,
    /// Whether this is the recorded result of an earlier request with the same idempotency key.
    pub replayed: bool,
    /// Whether the transaction was bulk work: the leader evaluated it on another thread, or logged it in
    /// several entries. Admission control then does not count it as a short request.
    ///
    /// Only a transaction that
    /// [may be large](super::Transaction::may_be_large) gets it. It is never stored.
    pub is_long: bool,
}

/// The flags in the last byte of the encoding.
const REPLAYED: u8 = 1;
const LONG: u8 = 2;

impl Encoded for Verdict {
    fn write(&self, to: &mut Writer) {
        self.failed.write(to);
        self.results.write(to);
        self.revision.write(to);
        to.u8(u8::from(self.replayed) * REPLAYED + u8::from(self.is_long) * LONG);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let (failed, results, revision) = (
            Encoded::read(from)?,
            Encoded::read(from)?,
            Encoded::read(from)?,
        );
        let flags = from.u8().filter(|&flags| flags <= REPLAYED + LONG)?;
        Some(Self {
            failed,
            results,
            revision,
            replayed: flags & REPLAYED != 0,
            is_long: flags & LONG != 0,
        })
    }
}

impl Verdict {
    /// Returns whether all conditions held.
    #[must_use]
    pub const fn succeeded(&self) -> bool {
        self.failed.is_none()
    }
}

/// The result of one [`Operation`](super::Operation).
///
/// In a cross-shard transaction, a revision that the transaction itself assigns is [`Revision::NONE`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResult {
    /// The result of a get.
    Got {
        /// The record, if the key exists.
        record: Option<Record>,
    },
    /// The result of a put.
    Stored {
        /// The key's new revision.
        revision: Revision,
        /// The time at which the key expires.
        expires_at: Option<UnixMillis>,
    },
    /// The result of a delete, of a range delete, or of revoking a lease.
    Deleted {
        /// The number of keys that existed and were deleted.
        keys: u64,
    },
    /// The result of an increment.
    Counted {
        /// The new total.
        value: i64,
        /// The key's new revision.
        revision: Revision,
    },
    /// The result of granting a lease.
    Granted {
        /// The new lease.
        lease: Lease,
    },
    /// The lease holds the lock.
    Locked {
        /// The fencing token: the revision that created the lock's key.
        token: Revision,
    },
    /// Another lease holds the lock, or the key is an ordinary key.
    Busy {
        /// The fencing token of the holder.
        token: Revision,
    },
    /// An operation of an [independent](super::Transaction::independent) transaction failed and had
    /// no effect.
    Failed {
        /// The reason.
        error: Error,
    },
    /// The leader of each shard keeps a snapshot.
    Pinned {
        /// The revisions of the snapshots, in the order of the shards.
        revisions: Vec<Revision>,
    },
    /// The result of a program.
    Ran {
        /// The output of the interpreter.
        output: Vec<Bytes>,
    },
    /// The result of a range read.
    Range {
        /// The selected keys, in the order of the read.
        items: Vec<Item>,
        /// The number of keys in the whole range, if the read asks for it.
        count: Option<u64>,
        /// Whether the limit has excluded a key.
        more: bool,
    },
    /// The result of a nested transaction.
    Nested {
        /// The results of its steps.
        result: NestedResult,
    },
}

encoded_variants!(OpResult {
    1 => Got { record },
    2 => Stored { revision, expires_at },
    3 => Deleted { keys },
    4 => Counted { value, revision },
    5 => Granted { lease },
    6 => Locked { token },
    7 => Busy { token },
    8 => Failed { error },
    9 => Pinned { revisions },
    10 => Ran { output },
    11 => Range { items, count, more },
    12 => Nested { result },
});

impl OpResult {
    /// Returns the size in bytes of the stored value, the items or the output that the result contains.
    #[must_use]
    pub fn value_len(&self) -> usize {
        match self {
            Self::Got {
                record: Some(record),
            } => record.value.len(),
            Self::Ran { output } => parts_len(output),
            Self::Nested { result } => result.size(),
            Self::Range { items, .. } => items.iter().map(Item::size).sum(),
            _ => 0,
        }
    }
}
