//! The events that a watch delivers.

use bytes::Bytes;
use ringwood_wire::{Encoded, Reader, Writer, encoded_variants};

use super::collection::EventRows;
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
    /// In a watch [with rows](Self::WITH_ROWS): the changed rows, if the key is a collection that has any.
    pub rows: Option<Box<EventRows>>,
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

/// The tags of a known previous state, which precedes the change.
const WAS_ABSENT: u8 = 3;
const HAD_RECORD: u8 = 4;
/// The tag of the changed rows, which precede the previous state. It needs peer protocol 18.
const HAS_ROWS: u8 = 5;

impl Event {
    /// In place of the size limit of a watch, this asks for events whose records are empty.
    pub const KEYS_ONLY: u32 = 0;
    /// In place of the size limit of a watch, this asks for the changed [rows](Self::rows) of collections.
    /// A [joined](super::Chunked::is_joined) string then appears as a collection. It needs peer protocol 18.
    pub const WITH_ROWS: u32 = u32::MAX - 1;
    /// The size limit that both kinds of watches have in each shard, in bytes.
    pub(crate) const KEYS_LEN_MAX: usize = 128 << 10;

    /// Returns whether the size limit of a watch selects a kind of events instead.
    pub(crate) const fn is_selector(len_max: u32) -> bool {
        matches!(len_max, Self::KEYS_ONLY | Self::WITH_ROWS)
    }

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
            rows: None,
        }
    }

    /// Returns the size of the key, the values and the rows, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let mut len = self.key.len() + self.rows.as_deref().map_or(0, EventRows::size);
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
        if let Some(rows) = &self.rows {
            to.u8(HAS_ROWS);
            rows.write(to);
        }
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
        let rows = match *from.0.first()? {
            HAS_ROWS => Some(from.u8().and_then(|_| Encoded::read(from))?),
            _ => None,
        };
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
            rows,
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
