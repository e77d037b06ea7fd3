//! The properties block, in which a table stores its own metadata.
//!
//! # Format
//! ```text
//! properties  one after another: tag u8 | length u32 | bytes
//! ```
//! Integers are u64. Unknown tags are skipped, so that later versions can add properties.

use super::expiry_histogram::{ExpiryBucket, ExpiryHistogram};
use super::format::{Malformed, len_u32};
use super::meta::{TableMeta, TableOwner};
use super::pointer::{Pointer, References};
use crate::batch::KeyspaceNumber;
use crate::files::FileNumber;
use crate::key::{InternalKey, Kind, SeqNo, split_deadline};
use crate::range_tombstone::RangeTombstone;

/// The properties block of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableProperties {
    pub(crate) meta: TableMeta,
    pub(crate) owner: TableOwner,
    pub(crate) data_blocks: u64,
    /// Bytes of data blocks as stored, headers included.
    pub(crate) data_len: u64,
    pub(crate) index_partitions: u64,
    /// The options with which the table was written.
    pub(crate) block_len: u64,
    pub(crate) restart_interval: u64,
    pub(crate) filter_bits_per_key: u64,
    /// User keys in the filter.
    pub(crate) filter_keys: u64,
    /// The number of filter blocks, if there is a filter. At least 1.
    pub(crate) filter_partitions: u32,
}

/// Integer properties have the tags from 1 up, in the order of [`TableProperties::numbers`]. Add
/// new ones only at the end.
const NUMBERS: usize = 17;
const TAG_KEYSPACE_NAME: u8 = 0x43;
const TAG_SMALLEST: u8 = 0x40;
const TAG_LARGEST: u8 = 0x41;
const TAG_DEADLINES: u8 = 0x42;
const TAG_EXPIRY_HISTOGRAM: u8 = 0x44;
const TAG_REFERENCES: u8 = 0x45;
const TAG_FILTER_PARTITIONS: u8 = 0x46;
const TAG_FINGERPRINT: u8 = 0x47;

impl TableProperties {
    /// Accounts for the next entry.
    ///
    /// # Errors
    /// [`Malformed`] for a range delete, an expiring value without an expiry time, or an invalid
    /// pointer.
    pub(super) fn count(&mut self, key: InternalKey<'_>, value: &[u8]) -> Result<(), Malformed> {
        let meta = &mut self.meta;
        let mut value_len = value.len() as u64;
        if key.kind().is_separated() {
            let pointer = Pointer::of(key.kind(), value).ok_or(Malformed)?;
            meta.references.add(pointer.log, pointer.block.len.into());
            value_len += u64::from(pointer.block.len);
        }
        match key.kind() {
            Kind::Put | Kind::Pointer => {}
            Kind::Delete => meta.deletes += 1,
            Kind::PutExpiring | Kind::PointerExpiring => {
                let (deadline, _) = split_deadline(value).ok_or(Malformed)?;
                let (min, max) = meta.deadlines.unwrap_or((deadline, deadline));
                meta.deadlines = Some((min.min(deadline), max.max(deadline)));
                let len = key.user.len() as u64 + value_len;
                meta.expiry_histogram.add(deadline, len, meta.created_at_ms);
            }
            Kind::RangeDelete => return Err(Malformed),
        }
        if meta.entries == 0 {
            meta.smallest = key.to_vec();
        }
        meta.entries += 1;
        meta.raw_key_len += key.user.len() as u64;
        meta.raw_value_len += value_len;
        meta.first_seq = meta.first_seq.min(key.seq());
        meta.last_seq = meta.last_seq.max(key.seq());
        Ok(())
    }

    /// Sets the table's bounds from its `last` key and its range tombstones.
    pub(super) fn finish(&mut self, last: Option<InternalKey<'_>>, tombstones: &[RangeTombstone]) {
        let meta = &mut self.meta;
        meta.largest = last.map_or(Vec::new(), InternalKey::to_vec);
        meta.range_deletes = tombstones.len() as u64;
        for tombstone in tombstones {
            let start = InternalKey::new(&tombstone.start, tombstone.seq, Kind::RangeDelete);
            let end = InternalKey::new(&tombstone.end, SeqNo::MAX, Kind::RangeDelete);
            if meta.smallest.is_empty() || start < meta.smallest() {
                meta.smallest = start.to_vec();
            }
            if meta.largest.is_empty() || end > meta.largest() {
                meta.largest = end.to_vec();
            }
            meta.first_seq = meta.first_seq.min(tombstone.seq);
            meta.last_seq = meta.last_seq.max(tombstone.seq);
        }
    }

    /// A copy with all entry statistics reset.
    pub(super) fn emptied(&self) -> Self {
        Self {
            meta: TableMeta {
                len: self.meta.len,
                fingerprint: self.meta.fingerprint,
                ..TableMeta::empty(self.meta.number, self.meta.created_at_ms)
            },
            data_blocks: 0,
            data_len: 0,
            index_partitions: 0,
            filter_keys: 0,
            ..self.clone()
        }
    }

    fn numbers(&self) -> [u64; NUMBERS] {
        let meta = &self.meta;
        [
            meta.number.get(),
            meta.first_seq.get(),
            meta.last_seq.get(),
            meta.entries,
            meta.deletes,
            meta.range_deletes,
            meta.raw_key_len,
            meta.raw_value_len,
            meta.created_at_ms,
            self.data_blocks,
            self.data_len,
            self.index_partitions,
            self.block_len,
            self.restart_interval,
            self.filter_bits_per_key,
            self.filter_keys,
            self.owner.id.0.into(),
        ]
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (tag, number) in (1..).zip(self.numbers()) {
            append_record(&mut out, tag, &number.to_le_bytes());
        }
        append_record(&mut out, TAG_KEYSPACE_NAME, self.owner.name.as_bytes());
        append_record(&mut out, TAG_SMALLEST, &self.meta.smallest);
        append_record(&mut out, TAG_LARGEST, &self.meta.largest);
        if let Some((min, max)) = self.meta.deadlines {
            append_record(
                &mut out,
                TAG_DEADLINES,
                &[min.to_le_bytes(), max.to_le_bytes()].concat(),
            );
        }
        if !self.meta.expiry_histogram.is_empty() {
            let buckets = self.meta.expiry_histogram.buckets().iter();
            let bytes: Vec<u8> = buckets
                .flat_map(|one| [one.deadline.to_le_bytes(), one.len.to_le_bytes()].concat())
                .collect();
            append_record(&mut out, TAG_EXPIRY_HISTOGRAM, &bytes);
        }
        if self.filter_partitions > 1 {
            append_record(
                &mut out,
                TAG_FILTER_PARTITIONS,
                &u64::from(self.filter_partitions).to_le_bytes(),
            );
        }
        if self.meta.references.len() > 0 {
            append_record(&mut out, TAG_REFERENCES, &self.meta.references.encode());
        }
        if let Some(fingerprint) = self.meta.fingerprint {
            append_record(&mut out, TAG_FINGERPRINT, &fingerprint.to_le_bytes());
        }
        out
    }

    /// Reads the properties of a file of `file_len` bytes.
    pub(super) fn parse(payload: &[u8], file_len: u64) -> Result<Self, Malformed> {
        let records = Records(payload).collect::<Result<Vec<_>, _>>()?;
        let find = |tag| {
            records
                .iter()
                .find(|record| record.0 == tag)
                .map(|record| record.1)
        };
        let number = |tag| {
            find(tag)
                .and_then(|bytes| bytes.try_into().ok())
                .map(u64::from_le_bytes)
                .ok_or(Malformed)
        };
        let seq = |tag| {
            number(tag).and_then(|seq| {
                if seq <= SeqNo::MAX.get() {
                    Ok(SeqNo::new(seq))
                } else {
                    Err(Malformed)
                }
            })
        };
        let bound = |tag| {
            find(tag)
                .filter(|bytes| InternalKey::decode(bytes).is_some())
                .map(<[u8]>::to_vec)
                .ok_or(Malformed)
        };
        let owner = TableOwner {
            id: KeyspaceNumber(number(17)?.try_into().map_err(|_| Malformed)?),
            name: find(TAG_KEYSPACE_NAME)
                .and_then(|bytes| str::from_utf8(bytes).ok())
                .ok_or(Malformed)?
                .into(),
        };
        let deadlines = match find(TAG_DEADLINES) {
            None => None,
            Some(bytes) => match bytes.as_chunks::<8>() {
                ([min, max], []) => Some((u64::from_le_bytes(*min), u64::from_le_bytes(*max))),
                _ => return Err(Malformed),
            },
        };
        let expiry_histogram =
            parse_expiry_histogram(find(TAG_EXPIRY_HISTOGRAM).unwrap_or_default())
                .ok_or(Malformed)?;
        Ok(Self {
            meta: TableMeta {
                number: FileNumber::new(number(1)?),
                len: file_len,
                smallest: bound(TAG_SMALLEST)?,
                largest: bound(TAG_LARGEST)?,
                first_seq: seq(2)?,
                last_seq: seq(3)?,
                entries: number(4)?,
                deletes: number(5)?,
                range_deletes: number(6)?,
                deadlines,
                expiry_histogram,
                raw_key_len: number(7)?,
                raw_value_len: number(8)?,
                created_at_ms: number(9)?,
                references: References::decode(find(TAG_REFERENCES).unwrap_or_default())
                    .ok_or(Malformed)?,
                fingerprint: find(TAG_FINGERPRINT)
                    .map(|_| number(TAG_FINGERPRINT))
                    .transpose()?,
            },
            owner,
            data_blocks: number(10)?,
            data_len: number(11)?,
            index_partitions: number(12)?,
            block_len: number(13)?,
            restart_interval: number(14)?,
            filter_bits_per_key: number(15)?,
            filter_keys: number(16)?,
            filter_partitions: match find(TAG_FILTER_PARTITIONS) {
                None => 1,
                Some(_) => {
                    u32::try_from(number(TAG_FILTER_PARTITIONS)?.max(1)).map_err(|_| Malformed)?
                }
            },
        })
    }
}

fn parse_expiry_histogram(bytes: &[u8]) -> Option<ExpiryHistogram> {
    let (numbers, []) = bytes.as_chunks::<8>() else {
        return None;
    };
    let numbers: Vec<_> = numbers.iter().map(|one| u64::from_le_bytes(*one)).collect();
    let (pairs, []) = numbers.as_chunks::<2>() else {
        return None;
    };
    let buckets = pairs
        .iter()
        .map(|&[deadline, len]| ExpiryBucket { deadline, len });
    ExpiryHistogram::from_buckets(buckets.collect())
}

fn append_record(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    out.push(tag);
    out.extend_from_slice(&len_u32(bytes.len()).to_le_bytes());
    out.extend_from_slice(bytes);
}

struct Records<'a>(&'a [u8]);

impl<'a> Iterator for Records<'a> {
    type Item = Result<(u8, &'a [u8]), Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        let (&tag, rest) = self.0.split_first()?;
        let record = rest
            .split_first_chunk::<4>()
            .and_then(|(len, rest)| rest.split_at_checked(u32::from_le_bytes(*len) as usize));
        Some(match record {
            Some((bytes, rest)) => {
                self.0 = rest;
                Ok((tag, bytes))
            }
            None => {
                self.0 = &[];
                Err(Malformed)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_round_trip_and_truncated_ones_are_rejected() {
        let key = |user: &[u8]| InternalKey::new(user, SeqNo::new(5), Kind::Put).to_vec();
        let properties = TableProperties {
            meta: TableMeta {
                number: FileNumber::new(1),
                len: 999,
                smallest: key(b"a"),
                largest: key(b"z"),
                first_seq: SeqNo::new(2),
                last_seq: SeqNo::new(3),
                entries: 4,
                deletes: 5,
                range_deletes: 6,
                deadlines: Some((7, 8)),
                expiry_histogram: ExpiryHistogram::from_buckets(vec![
                    ExpiryBucket {
                        deadline: 7,
                        len: 1 << 40,
                    },
                    ExpiryBucket {
                        deadline: 8,
                        len: 2,
                    },
                ])
                .unwrap(),
                raw_key_len: 9,
                raw_value_len: 10,
                created_at_ms: 11,
                references: Default::default(),
                fingerprint: None,
            },
            owner: TableOwner {
                id: KeyspaceNumber(19),
                name: "some keyspace".into(),
            },
            data_blocks: 12,
            data_len: 13,
            index_partitions: 14,
            block_len: 15,
            restart_interval: 16,
            filter_bits_per_key: 17,
            filter_partitions: 1,
            filter_keys: 18,
        };
        let mut encoded = properties.encode();
        for cut in 0..encoded.len() {
            // The last records are optional. They are absent if the table has no deadlines, or if
            // an earlier build wrote it.
            let expiry_histogram = 5 + 2 * 16;
            let whole = [expiry_histogram, expiry_histogram + 21].contains(&(encoded.len() - cut));
            assert_eq!(
                TableProperties::parse(&encoded[..cut], 999).is_ok(),
                whole,
                "cut at {cut}"
            );
        }
        append_record(&mut encoded, 0x7f, b"from a later build");
        assert_eq!(TableProperties::parse(&encoded, 999), Ok(properties));
    }
}
