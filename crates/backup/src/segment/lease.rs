//! The entries of a segment that describe leases.
//!
//! The leases of a namespace are rows of the empty key, which no client can write. They therefore precede
//! all keys, so a restore grants a lease before it writes the lease's keys. The row key is the big-endian
//! id, and the value is a [`SavedLease`]. Leases count neither as keys nor as bytes of their namespace.

use bytes::Bytes;
use ringwood_strong::model::{LeaseId, Revision, SavedLease};
use ringwood_wire::{Encoded, encoded_fields};

use super::{Key, Record};

/// The lease of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attachment {
    pub(crate) id: LeaseId,
    /// The revision that created the key. It orders the clients that wait for one of etcd's locks.
    pub(crate) created: Revision,
}

encoded_fields!(Attachment { id, created });

impl Key {
    /// Returns the key of the lease with the row key `row`. Without one, it is the head of all leases.
    pub(crate) const fn of_lease(namespace: u32, row: Option<Bytes>) -> Self {
        Self {
            namespace,
            key: Bytes::new(),
            row,
        }
    }

    /// Returns whether this is the key of a lease, or their head.
    pub(crate) fn is_of_lease(&self) -> bool {
        self.key.is_empty()
    }
}

impl Record {
    /// Returns the lease that the record describes, or `None` if it is no valid record of a lease.
    pub(crate) fn saved_lease(&self) -> Option<(LeaseId, SavedLease)> {
        let row = self.key.row.as_deref().filter(|_| self.key.is_of_lease())?;
        let id = LeaseId::new(u64::from_be_bytes(row.try_into().ok()?));
        Some((id, SavedLease::decode(&self.values.first()?.data).ok()?))
    }
}
