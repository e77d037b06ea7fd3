//! Sorted rows of a partition on the wire: their encoding, their compression and their validation.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_types::{NamespaceId, PartitionId};
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields, packed};

use crate::namespace::Namespace;
use crate::request::limits::check_key;
use crate::storage::{PartitionKey, PartitionStore, Rejection, ReplicatedVersion};
use crate::validate::is_valid_record;

/// One stored record of the source. It may be a tombstone or have expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamEntry {
    /// The namespace and the key.
    pub place: PartitionKey,
    /// The expiry time, if the record has one.
    pub deadline: Option<UnixMillis>,
    /// The record in its stored encoding.
    pub record: Bytes,
}

impl StreamEntry {
    /// Returns the size in bytes that counts towards progress and throttling.
    pub(super) fn len(&self) -> u64 {
        (self.place.key.len() + self.record.len()) as u64
    }
}

impl Encoded for StreamEntry {
    fn write(&self, to: &mut Writer) {
        write_entry(
            to,
            (self.place.namespace, &self.place.key),
            self.deadline,
            &[&self.record],
        );
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        read_entry(from, Bytes::copy_from_slice)
    }
}

/// Encodes a [`StreamEntry`] whose record is in several parts.
pub(super) fn write_entry(
    to: &mut Writer,
    (namespace, key): (NamespaceId, &[u8]),
    deadline: Option<UnixMillis>,
    record: &[&[u8]],
) {
    namespace.write(to);
    to.bytes(key);
    deadline.write(to);
    to.count(record.iter().map(|part| part.len()).sum());
    record.iter().for_each(|part| to.put(part));
}

fn read_entry(from: &mut Reader<'_>, keep: impl Fn(&[u8]) -> Bytes) -> Option<StreamEntry> {
    let place = PartitionKey {
        namespace: NamespaceId::read(from)?,
        key: keep(from.bytes()?),
    };
    Some(StreamEntry {
        place,
        deadline: Encoded::read(from)?,
        record: keep(from.bytes()?),
    })
}

/// A list of [`StreamEntry`] in one [`packed`] buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedRows {
    bytes: Bytes,
}

encoded_fields!(PackedRows { bytes });

impl PackedRows {
    pub(super) fn of(entries: &[StreamEntry]) -> Self {
        let mut plain = Writer::new();
        plain.reserve(
            entries
                .iter()
                .map(|one| one.place.key.len() + one.record.len() + 24)
                .sum(),
        );
        entries.iter().for_each(|entry| entry.write(&mut plain));
        Self::of_encoded(plain.as_slice())
    }

    pub(crate) fn of_encoded(plain: &[u8]) -> Self {
        Self {
            bytes: packed::pack(plain),
        }
    }

    /// Returns the entries, which share one buffer, or `None` if they are malformed.
    pub(crate) fn unpack(&self) -> Option<Vec<StreamEntry>> {
        let plain = packed::unpack(&self.bytes)?;
        let (mut from, mut entries) = (Reader(&plain), Vec::new());
        while !from.is_empty() {
            entries.push(read_entry(&mut from, |part| plain.slice_ref(part))?);
        }
        Some(entries)
    }
}

/// Checks that all entries are valid records of this namespace and partition.
pub(super) fn validate<'a>(
    store: &PartitionStore,
    (namespace, partition): (&Namespace, PartitionId),
    entries: &'a [StreamEntry],
) -> Result<Vec<ReplicatedVersion<'a>>, Rejection> {
    let mut rows = Vec::with_capacity(entries.len());
    for StreamEntry {
        place,
        deadline,
        record,
    } in entries
    {
        let is_valid = place.namespace == namespace.id()
            && check_key(&place.key).is_ok()
            && is_valid_record(namespace, record, *deadline)
            && store.partition(namespace, &place.key) == partition;
        let row = ReplicatedVersion::new(partition, &place.key, record, *deadline).ok();
        rows.push(row.filter(|_| is_valid).ok_or(Rejection::Malformed)?);
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_rows_unpack_only_if_they_are_whole() {
        let entries = [1, 2].map(|key| StreamEntry {
            place: PartitionKey {
                namespace: NamespaceId::new(1),
                key: vec![key].into(),
            },
            deadline: Some(5),
            record: vec![7; 300].into(),
        });
        assert_eq!(PackedRows::of(&entries).unpack().unwrap(), entries);
        let first = entries[0].to_vec();
        assert!(
            (1..first.len()).all(|end| PackedRows::of_encoded(&first[..end]).unpack().is_none())
        );
    }
}
