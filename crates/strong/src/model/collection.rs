//! Collections: keys whose data is spread over a head and any number of element rows.

mod patch;
mod scratch;

use bytes::Bytes;
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields};
use xxhash_rust::xxh3::xxh3_64;

use super::id::Revision;
use super::range::KeyRange;

pub(crate) use patch::row_hash;
pub use patch::{CollectionPatch, EventRows, RowChange, RowSummary, row_number};
pub(crate) use scratch::{is_scratch_key, routed_key, scratch_key};

/// The type of a key. The interpreter assigns the numbers from 1 to its types of collections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind(pub u8);

impl Kind {
    /// A key that holds one value.
    pub const PLAIN: Self = Self(0);
    /// A past record whose value is [not kept](super::Record::is_kept). No present key has this type.
    pub const NOT_KEPT: Self = Self(253);
    /// A key that holds a [chunked](super::Chunked) string.
    pub const CHUNKED: Self = Self(254);
    /// A key that holds the manifest of a large value. A program may delete or replace the key and
    /// change its expiry, but cannot change or move the manifest, and must not return it.
    pub const LARGE: Self = Self(u8::MAX);
}

impl Encoded for Kind {
    fn write(&self, to: &mut Writer) {
        to.u8(self.0);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        from.u8().map(Self)
    }
}

/// Names the elements of one collection within its shard. An id is never reused, so the elements of
/// a deleted collection are unreachable as soon as its head is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CollectionId {
    /// The entry that created the collection, or that prepared its creation.
    pub revision: Revision,
    /// The number of collections that this entry created earlier. The two highest bits are flags.
    pub number: u32,
}

encoded_fields!(CollectionId { revision, number });

impl CollectionId {
    /// The flag in the number of a [reversible](Self::is_reversible) string.
    pub(crate) const REVERSIBLE: u32 = 1 << 30;

    /// Returns whether this is a chunked string whose changes log the bytes that they replace, for as
    /// long as it [is joined](super::Chunked::is_joined).
    #[must_use]
    pub const fn is_reversible(self) -> bool {
        self.number & Self::REVERSIBLE != 0
    }

    /// Returns the key of the element `row` in the elements table. The empty row gives the prefix of
    /// all elements.
    #[must_use]
    pub fn row_key(self, row: &[u8]) -> Bytes {
        let (revision, number) = (self.revision.get().to_be_bytes(), self.number.to_be_bytes());
        [&revision[..], &number, row].concat().into()
    }

    /// Returns the keys of all elements in the elements table.
    #[must_use]
    pub fn rows(self) -> KeyRange {
        KeyRange::prefix(self.row_key(&[]))
    }

    /// Splits a key of the elements table into the id and the element's row.
    #[must_use]
    pub fn of_row_key(row_key: &[u8]) -> Option<(Self, &[u8])> {
        let mut from = Reader(row_key);
        let revision = Revision::new(u64::from_be_bytes(from.array()?));
        let number = u32::from_be_bytes(from.array()?);
        Some((Self { revision, number }, from.0))
    }
}

/// The part of a [`Record`](super::Record) that makes it the head of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Collection {
    /// The type, which is not [`Kind::PLAIN`].
    pub kind: Kind,
    /// The id.
    pub id: CollectionId,
    /// The size of the element rows with their keys, in bytes. It is 0 only if there are none.
    pub elements_len: u64,
    /// The [checksum](CollectionPatch) of the rows. It is absent if there are no rows, or if they were last
    /// changed before all members had peer protocol 18.
    pub checksum: Option<u64>,
}

impl Collection {
    /// Returns the checksum of the rows, if the head determines it.
    #[must_use]
    pub fn known_checksum(self) -> Option<u64> {
        self.checksum
            .or_else(|| (self.elements_len == 0).then_some(0))
    }

    /// Returns the odd number that stands for the rows of a collection without a checksum. `salt` differs
    /// between namespaces.
    pub(crate) fn assumed_checksum(self, salt: u32) -> u64 {
        xxh3_64(&(salt, (self.id, self.elements_len)).to_vec()) | 1
    }
}
