//! Leases as a backup reads them.
//!
//! The [reads of a snapshot](super::PinnedRead) and the [logged changes](super::LoggedChanges) show the
//! leases of a shard as the rows of the collection [`CollectionId::LEASES`], which is not stored. A leader
//! before peer protocol 18 shows no such rows.
//!
//! ```text
//! id (8 bytes, big-endian)  ->  TTL in seconds (4 bytes) | remaining milliseconds (varint)
//! ```

use ringwood_wire::{Encoded, Reader, Writer};

use super::collection::CollectionId;
use super::id::Revision;

/// The state of a lease that outlasts its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedLease {
    /// The time to live in seconds.
    pub ttl_seconds: u32,
    /// The time that a new leader would give the lease, in milliseconds. The lease has no more time left.
    pub remaining_ms: u64,
}

impl Encoded for SavedLease {
    fn write(&self, to: &mut Writer) {
        to.u32(self.ttl_seconds);
        to.varint(self.remaining_ms);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            ttl_seconds: from.u32()?,
            remaining_ms: from.varint()?,
        })
    }
}

impl CollectionId {
    /// The collection whose rows are the [saved leases](SavedLease) of a shard. No log reaches its revision.
    pub const LEASES: Self = Self {
        revision: Revision::new(u64::MAX),
        number: 0,
    };
}
