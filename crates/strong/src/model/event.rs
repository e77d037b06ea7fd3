//! The events that a watch delivers.

use bytes::Bytes;
use ringwood_wire::{encoded_fields, encoded_variants};

use super::id::Revision;
use super::record::Record;

/// The change of one key by one log entry. An entry has at most one event for each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The revision of the entry.
    pub revision: Revision,
    /// The key.
    pub key: Bytes,
    /// The change.
    pub change: Change,
}

encoded_fields!(Event {
    revision,
    key,
    change
});

/// The new state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The key was created or overwritten.
    Put {
        /// The new record.
        record: Record,
    },
    /// The key was deleted.
    Delete {
        /// The reason.
        cause: DeleteCause,
    },
}

encoded_variants!(Change {
    1 => Put { record },
    2 => Delete { cause },
});

/// The reason why a key was deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteCause {
    /// A client deleted the key.
    Requested,
    /// The key's time to live passed.
    Expired,
    /// The key's lease expired or was revoked.
    LeaseEnded,
}

encoded_variants!(DeleteCause {
    1 => Requested {},
    2 => Expired {},
    3 => LeaseEnded {},
});
