//! The stored records of region hints.
//!
//! # Format
//! Keyspace `shipping`; numbers in keys are big-endian:
//! ```text
//! region u8 | partition u16               → flag, [time varint] | age is unknown bool
//! region u8 | partition u16 | offset u64  → number u64 | time u64 | minter u64 | PeerRequest
//! ```
//! The first record is the repair flag, and exists only while the flag is raised. `offset` is the
//! total size of the queue's hints up to and including this one, and `number` is their count. The
//! first and the last hint therefore give the size of a queue, and opening it needs no scan.

use ringwood_control::topology::RegionId;
use ringwood_env::UnixMillis;
use ringwood_types::bytes::Reader;
use ringwood_types::{Incarnation, PartitionId};
use ringwood_wire::encoded_fields;

const FLAG_KEY_LEN: usize = 3;
const HINT_KEY_LEN: usize = FLAG_KEY_LEN + 8;
const HEADER_LEN: usize = 24;

/// Identifies the hints of one partition for one region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueId {
    pub(crate) region: RegionId,
    pub(crate) partition: PartitionId,
}

/// Records that a region may lack writes that are not in the queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RepairFlag {
    /// The time of the oldest dropped hint.
    pub(crate) since: Option<UnixMillis>,
    /// Whether a queue was lost, so that writes of any age may be missing.
    pub(crate) is_unknown: bool,
}

encoded_fields!(RepairFlag { since, is_unknown });

/// A position between two hints of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// The total size of the hints before this position, in bytes.
    pub(super) offset: u64,
    /// The number of those hints.
    pub(super) number: u64,
}

/// The fields of a hint that precede its request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    /// The position after this hint.
    pub(super) end: Position,
    /// When the write was minted.
    pub(super) time: UnixMillis,
    pub(super) minter: Incarnation,
}

impl RepairFlag {
    pub(super) const UNKNOWN: Self = Self {
        since: None,
        is_unknown: true,
    };

    pub(crate) const fn is_raised(self) -> bool {
        self.since.is_some() || self.is_unknown
    }

    /// Adds a write that was minted at `time`.
    pub(super) fn with_loss(self, time: UnixMillis) -> Self {
        Self {
            since: Some(self.since.map_or(time, |since| since.min(time))),
            ..self
        }
    }

    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            since: self.since.into_iter().chain(other.since).min(),
            is_unknown: self.is_unknown || other.is_unknown,
        }
    }
}

impl Position {
    /// Returns the position after a further hint of `len` bytes.
    pub(super) const fn after(self, len: u64) -> Self {
        Self {
            offset: self.offset.saturating_add(len),
            number: self.number.saturating_add(1),
        }
    }

    /// Returns the position before the hint of `len` bytes that ends here.
    pub(super) const fn before(self, len: u64) -> Self {
        Self {
            offset: self.offset.saturating_sub(len),
            number: self.number.saturating_sub(1),
        }
    }
}

impl Header {
    pub(super) fn to_bytes(self) -> [u8; HEADER_LEN] {
        let mut bytes = [0; HEADER_LEN];
        let fields = [self.end.number, self.time, self.minter.get()];
        for (place, field) in bytes.as_chunks_mut().0.iter_mut().zip(fields) {
            *place = field.to_le_bytes();
        }
        bytes
    }
}

/// Returns the size that the hint of `request` has in its queue.
pub(super) const fn hint_len(request: &[u8]) -> u64 {
    (HINT_KEY_LEN + HEADER_LEN + request.len()) as u64
}

/// Splits a stored hint into its header and its request. Returns `None` for any other record.
pub(super) fn read_hint<'a>(key: &[u8], value: &'a [u8]) -> Option<(Header, &'a [u8])> {
    let offset = u64::from_be_bytes(key.get(FLAG_KEY_LEN..)?.try_into().ok()?);
    let mut reader = Reader(value);
    let mut field = || reader.array().map(u64::from_le_bytes);
    let (number, time, minter) = (field()?, field()?, Incarnation::new(field()?));
    let end = Position { offset, number };
    Some((Header { end, time, minter }, reader.0))
}

pub(super) fn flag_key(id: QueueId) -> [u8; FLAG_KEY_LEN] {
    let [high, low] = id.partition.get().to_be_bytes();
    [id.region.get(), high, low]
}

pub(super) fn hint_key(id: QueueId, offset: u64) -> [u8; HINT_KEY_LEN] {
    let mut key = [0; HINT_KEY_LEN];
    key[..FLAG_KEY_LEN].copy_from_slice(&flag_key(id));
    key[FLAG_KEY_LEN..].copy_from_slice(&offset.to_be_bytes());
    key
}

pub(super) fn queue_of_key(key: &[u8]) -> Option<QueueId> {
    let &[region, high, low] = key.first_chunk()?;
    Some(QueueId {
        region: RegionId::new(region),
        partition: PartitionId::new(u16::from_be_bytes([high, low])),
    })
}
