//! The events that a watch delivers.

use bytes::Bytes;
use ringwood_wire::{Encoded, Reader, Writer, encoded_variants};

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
    /// The state of the key before the change.
    pub previous: Previous,
}

/// The state of a key before an [`Event`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Previous {
    /// The shard kept no versions at the time of the event.
    #[default]
    Unknown,
    /// The key did not exist.
    Absent,
    /// The key had this record, whose value may not be [kept](Record::is_kept).
    Record(Box<Record>),
}

/// The tags of a known previous state, which precedes the change. They need peer protocol 16.
const WAS_ABSENT: u8 = 3;
const HAD_RECORD: u8 = 4;

impl Event {
    /// In place of the size limit of a watch, this asks for events whose records are empty. Before peer
    /// protocol 16, a replica sends the whole events of one entry instead.
    pub const KEYS_ONLY: u32 = 0;
    /// The size limit of such a watch, in bytes.
    pub(crate) const KEYS_LEN_MAX: usize = 128 << 10;

    /// Returns the event for a watch with [`KEYS_ONLY`](Self::KEYS_ONLY).
    pub(crate) fn without_records(&self) -> Self {
        Self {
            revision: self.revision,
            key: self.key.clone(),
            change: match self.change {
                Change::Put { .. } => Change::Put {
                    record: Record::default(),
                },
                Change::Delete { cause } => Change::Delete { cause },
            },
            previous: Previous::Unknown,
        }
    }

    /// Returns the size of the key and the values, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let mut len = self.key.len();
        if let Change::Put { record } = &self.change {
            len += record.value.len();
        }
        if let Previous::Record(record) = &self.previous {
            len += record.value.len();
        }
        len
    }
}

impl Encoded for Event {
    fn write(&self, to: &mut Writer) {
        self.revision.write(to);
        self.key.write(to);
        match &self.previous {
            Previous::Unknown => {}
            Previous::Absent => to.u8(WAS_ABSENT),
            Previous::Record(record) => {
                to.u8(HAD_RECORD);
                record.write(to);
            }
        }
        self.change.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let (revision, key) = Encoded::read(from)?;
        let previous = match *from.0.first()? {
            WAS_ABSENT => from.u8().map(|_| Previous::Absent)?,
            HAD_RECORD => {
                from.u8()?;
                Previous::Record(Encoded::read(from)?)
            }
            _ => Previous::Unknown,
        };
        let change = Encoded::read(from)?;
        Some(Self {
            revision,
            key,
            change,
            previous,
        })
    }
}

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
