//! The rows that describe leases. A lease is a timer whose end deletes the keys attached to it.
//!
//! A *checkpoint* has the time that a lease had left, so that a new leader does not start the timer
//! again. A *home* has the position on the hash ring to which a split has moved a lease. Every row
//! key starts with the big-endian id of a lease.
//!
//! ```text
//! leases       id        ->  kind | TTL in seconds (4 bytes) | keys | size of the keys
//! lease keys   id | key  ->  empty
//! checkpoints  id        ->  format (1) | remaining milliseconds | revision
//! homes        id        ->  format (1) | position (2 bytes)
//! ```

use bytes::Bytes;
use ringwood_wire::{Encoded, Reader, Writer, encoded_variants};

use crate::model::{LeaseId, Revision, SavedLease};

/// The format of checkpoints and homes.
const FORMAT: u8 = 1;

/// Returns the key of a lease's row, which is also the prefix of the rows of its keys.
pub(crate) fn lease_key(lease: LeaseId) -> Bytes {
    Bytes::copy_from_slice(&lease.get().to_be_bytes())
}

/// The inverse of [`lease_key`].
pub(crate) fn lease_of_key(row_key: &[u8]) -> Option<LeaseId> {
    Some(LeaseId::new(u64::from_be_bytes(row_key.try_into().ok()?)))
}

/// Returns the key of the row that attaches `key` to `lease`.
pub(crate) fn lease_member_key(lease: LeaseId, key: &[u8]) -> Bytes {
    [&lease.get().to_be_bytes()[..], key].concat().into()
}

/// A row of the leases table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseRow {
    pub(crate) kind: LeaseKind,
    pub(crate) ttl_seconds: u32,
    /// The number of attached keys.
    pub(crate) keys: u64,
    /// The total size of the attached keys, in bytes.
    pub(crate) keys_len: u64,
}

impl LeaseRow {
    /// Returns the lease as a backup stores it. The log of the shard ends at `last`.
    pub(crate) fn saved(self, checkpoint: Option<LeaseCheckpoint>, last: Revision) -> SavedLease {
        let checkpoint = checkpoint.filter(|one| one.is_valid_at(last));
        let ttl_ms = u64::from(self.ttl_seconds) * 1000;
        SavedLease {
            ttl_seconds: self.ttl_seconds,
            remaining_ms: checkpoint.map_or(ttl_ms, |one| one.remaining_ms),
        }
    }
}

/// The rules that a lease got when it was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseKind {
    /// A stored lease of the first format, which no new grant uses. It covers any keys of its shard, and has no checkpoints.
    Legacy,
    /// Covers any keys of its shard.
    WholeShard,
    /// Granted in a namespace that splits. It covers only the keys at the position of its id.
    OneGroup,
}

encoded_variants!(LeaseKind {
    1 => Legacy {},
    2 => WholeShard {},
    3 => OneGroup {},
});

impl Encoded for LeaseRow {
    fn write(&self, to: &mut Writer) {
        self.kind.write(to);
        to.u32(self.ttl_seconds);
        to.varint(self.keys);
        to.varint(self.keys_len);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            kind: Encoded::read(from)?,
            ttl_seconds: from.u32()?,
            keys: from.varint()?,
            keys_len: from.varint()?,
        })
    }
}

/// The time that a lease had left at a revision. The next keep-alive deletes the row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseCheckpoint {
    pub(crate) remaining_ms: u64,
    pub(crate) revision: Revision,
}

impl LeaseCheckpoint {
    /// Returns whether the log has lost no entries between the checkpoint and `last`. A lost entry may
    /// have deleted the row.
    pub(crate) const fn is_valid_at(self, last: Revision) -> bool {
        self.revision.precedes_no_loss_until(last)
    }
}

impl Encoded for LeaseCheckpoint {
    fn write(&self, to: &mut Writer) {
        to.u8(FORMAT);
        to.varint(self.remaining_ms);
        self.revision.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        from.u8().filter(|&format| format == FORMAT)?;
        Some(Self {
            remaining_ms: from.varint()?,
            revision: Encoded::read(from)?,
        })
    }
}

/// The position on the hash ring to which a split has moved a lease. It overrides the position in the
/// id for good, so the row outlives the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseHome(pub(crate) u16);

impl Encoded for LeaseHome {
    fn write(&self, to: &mut Writer) {
        to.u8(FORMAT);
        to.u16(self.0);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        from.u8().filter(|&format| format == FORMAT)?;
        from.u16().map(Self)
    }
}
