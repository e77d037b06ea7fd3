//! Segments: sorted, compressed runs of keys and values.
//!
//! The keys and the values are compressed separately. An incremental backup downloads only the key
//! section, whose fingerprints show which keys have changed.
//!
//! # Format
//! ```text
//! segment      zstd frame of key entries | zstd frame of value lists
//! key entry    length u32 | namespace u32 | key bytes | flags u8, [fingerprint u128]
//!              | [lease id u64 | revision varint] | [row key bytes]
//! value list   length u32 | count u32 | … (flag, [expiry varint] | content type text | value bytes)
//!              | [type u8]
//! ```
//! The field encoding is that of the peer protocol. A key entry without a fingerprint deletes the
//! key from older layers. Each other entry has one value list, and the fingerprint is the XXH3-128
//! of that list without its length. Flag 1 announces the fingerprint. Flag 2 needs format 7, and
//! deletes all rows that the key has in older layers. Flag 4 needs format 8, and announces the key's
//! lease and the revision that created the key. The fingerprint then covers both, after the list.
//!
//! The last field of each line occurs only in a collection. Its head is an entry with a type, and
//! each of its rows follows as an entry with a row key.
//!
//! A large value appears as its manifest, with the content type that marks one. See `large`.
//!
//! In an encrypted backup, each of the two frames is sealed separately.

mod lease;

use std::io::{self, Read, Write};

use bytes::{Buf, Bytes};
use ringwood_env::UnixMillis;
use ringwood_node::large::is_manifest;
use ringwood_strong::model::Kind;
use ringwood_wire::{Encoded, Reader, Writer};
use xxhash_rust::xxh3::xxh3_128;
use zstd::stream::{Decoder, Encoder};

use crate::cipher::Cipher;
use crate::error::{Error, Result};
use crate::layout;
use crate::manifest::SegmentRef;
use crate::manifest::tracking::Hex;
use crate::store::{self, Store};

pub(crate) use lease::Attachment;

/// A segment ends once its uncompressed entries reach this size. This bounds memory use.
pub(crate) const SEGMENT_LEN: usize = 8 << 20;
/// The number of bytes of its last key that the description of a segment has.
const LAST_KEY_LEN: usize = 64;
const HAS_VALUES: u8 = 1;
const DROPS_ROWS: u8 = 2;
const HAS_LEASE: u8 = 4;
/// The fastest regular level. A backup shares its CPU with client requests.
pub(crate) const COMPRESSION_LEVEL: i32 = 1;
/// The limit on the length of an entry, well above the largest value.
const ENTRY_LEN_MAX: u32 = 64 << 20;
const KEY_SECTION: &str = "keys";
const VALUE_SECTION: &str = "values";
pub(crate) const IN_MEMORY: &str = "compressing into memory cannot fail";

/// A key with its namespace. Segments are sorted by it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) namespace: u32,
    pub(crate) key: Bytes,
    /// The row key, if the entry is a row of the collection `key`.
    pub(crate) row: Option<Bytes>,
}

impl Key {
    pub(crate) const fn new(namespace: u32, key: Bytes) -> Self {
        Self {
            namespace,
            key,
            row: None,
        }
    }

    /// Returns the size of the key and the row key.
    pub(crate) fn bytes(&self) -> u64 {
        (self.key.len() + self.row.as_ref().map_or(0, Bytes::len)) as u64
    }
}

/// One value of a key. A counter's value is its total in decimal text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Value {
    pub(crate) data: Bytes,
    pub(crate) content_type: String,
    pub(crate) expires_at: Option<UnixMillis>,
}

/// The encoded values of a key, with their fingerprint.
pub(crate) struct ValueList {
    encoded: Vec<u8>,
    lease: Option<Attachment>,
    pub(crate) fingerprint: u128,
    /// The size of the values themselves.
    pub(crate) bytes: u64,
}

impl ValueList {
    /// Encodes the values of a key. Siblings are listed newest first.
    pub(crate) fn new(values: &[&ringwood_node::Entry]) -> Self {
        let values = values.iter();
        Self::encode(
            values.map(|one| (one.deadline(), one.content_type(), one.value())),
            None,
        )
    }

    /// Encodes the value or the head of a key of a strong namespace, with its lease.
    pub(crate) fn of_strong(record: &ringwood_strong::model::Record) -> Self {
        let content_type = record.content_type.as_deref();
        let value = (record.expires_at, content_type, &*record.value);
        let created = record.created;
        Self::encode([value].into_iter(), record.collection.map(|one| one.kind))
            .attached(record.lease.map(|id| Attachment { id, created }))
    }

    /// Encodes a row of a collection.
    pub(crate) fn of_row(value: &[u8]) -> Self {
        Self::encode([(None, None, value)].into_iter(), None)
    }

    /// Encodes the values of a record that was read with all sections, or returns `None` for a delete.
    pub(crate) fn of_record(record: &Record) -> Option<Self> {
        let values = record.values.iter();
        let values = values.map(|one| (one.expires_at, Some(&*one.content_type), &*one.data));
        let list = record
            .fingerprint
            .map(|_| Self::encode(values, record.kind).attached(record.lease));
        debug_assert_eq!(list.as_ref().map(|one| one.fingerprint), record.fingerprint);
        list
    }

    fn attached(mut self, lease: Option<Attachment>) -> Self {
        if let Some(lease) = lease {
            self.fingerprint = xxh3_128(&[&self.encoded[..], &lease.to_vec()].concat());
        }
        Self { lease, ..self }
    }

    fn encode<'a>(
        values: impl ExactSizeIterator<Item = (Option<UnixMillis>, Option<&'a str>, &'a [u8])>,
        kind: Option<Kind>,
    ) -> Self {
        let (mut to, mut bytes) = (Writer::new(), 0);
        to.count(values.len());
        for (expires_at, content_type, value) in values {
            expires_at.write(&mut to);
            to.str(content_type.unwrap_or_default());
            to.bytes(value);
            bytes += value.len() as u64;
        }
        kind.inspect(|kind| kind.write(&mut to));
        let encoded = to.into_vec();
        Self {
            fingerprint: xxh3_128(&encoded),
            bytes,
            encoded,
            lease: None,
        }
    }
}

/// One key of a segment.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) key: Key,
    /// `None` if the record deletes the key.
    pub(crate) fingerprint: Option<u128>,
    /// Empty if the record deletes the key, or if only the key section was read.
    pub(crate) values: Vec<Value>,
    /// The type, if the one value is the head of a collection.
    pub(crate) kind: Option<Kind>,
    /// Whether the record deletes all rows that its key has in older layers.
    pub(crate) drops_rows: bool,
    pub(crate) lease: Option<Attachment>,
}

impl Record {
    /// Returns whether two records belong to one key, as the head and the rows of a collection do.
    pub(crate) fn has_key_of(&self, other: &Self) -> bool {
        (self.key.namespace, &self.key.key) == (other.key.namespace, &other.key.key)
    }

    /// Returns whether the record is the head or a row of a collection.
    pub(crate) const fn is_of_collection(&self) -> bool {
        self.kind.is_some() || self.key.row.is_some()
    }

    /// Returns whether any of the values is the manifest of a large value.
    pub(crate) fn has_large_value(&self) -> bool {
        (self.values.iter()).any(|value| is_manifest(Some(&value.content_type)))
    }

    /// Returns the size of the key and its values.
    pub(crate) fn bytes(&self) -> u64 {
        let values: usize = self.values.iter().map(|value| value.data.len()).sum();
        self.key.bytes() + values as u64
    }
}

/// Builds one segment in memory. It compresses as entries arrive, so no call blocks for long.
pub(crate) struct SegmentWriter {
    keys: Encoder<'static, Vec<u8>>,
    values: Encoder<'static, Vec<u8>>,
    encoded_len: usize,
    entries: u64,
    bytes: u64,
    namespaces: (u32, u32),
    last_key: Option<Hex>,
}

impl SegmentWriter {
    pub(crate) fn new() -> Self {
        let encoder = || Encoder::new(Vec::new(), COMPRESSION_LEVEL).expect(IN_MEMORY);
        Self {
            keys: encoder(),
            values: encoder(),
            encoded_len: 0,
            entries: 0,
            bytes: 0,
            namespaces: (u32::MAX, 0),
            last_key: None,
        }
    }

    /// Appends a key, which must follow the previous one. Without values, the key is deleted. With
    /// `drops_rows`, its rows in older layers are deleted.
    pub(crate) fn push(&mut self, key: &Key, values: Option<&ValueList>, drops_rows: bool) {
        debug_assert!(!drops_rows || key.row.is_none());
        let mut entry = Writer::new();
        entry.u32(key.namespace);
        entry.bytes(&key.key);
        let lease = values.and_then(|list| list.lease);
        let flags = values.map_or(0, |_| HAS_VALUES) | lease.map_or(0, |_| HAS_LEASE);
        entry.u8(flags | if drops_rows { DROPS_ROWS } else { 0 });
        values.inspect(|list| list.fingerprint.write(&mut entry));
        lease.inspect(|lease| lease.write(&mut entry));
        key.row.as_ref().inspect(|row| entry.bytes(row));
        self.encoded_len += write_entry(&mut self.keys, &entry.into_vec());
        if let Some(list) = values {
            self.encoded_len += write_entry(&mut self.values, &list.encoded);
            self.bytes += list.bytes;
        }
        self.entries += 1;
        self.bytes += key.bytes();
        self.namespaces = (self.namespaces.0.min(key.namespace), key.namespace);
    }

    /// Returns the size of the entries before compression.
    pub(crate) const fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// Records the last key, so that a reader of later keys can skip the segment.
    pub(crate) fn end_at(&mut self, last: &Key) {
        self.last_key = Some(Hex(Bytes::copy_from_slice(key_start(last))));
    }

    /// Returns the description and the content of the segment, whose name begins with `stem`.
    pub(crate) fn finish(self, cipher: Cipher<'_>, stem: &str) -> (SegmentRef, Bytes) {
        let keys = cipher.seal(stem, KEY_SECTION, self.keys.finish().expect(IN_MEMORY));
        let values = cipher.seal(stem, VALUE_SECTION, self.values.finish().expect(IN_MEMORY));
        let content = [&keys[..], &values].concat();
        let segment = SegmentRef {
            name: layout::content_name(stem, &content),
            len: content.len() as u64,
            keys_len: keys.len() as u64,
            keys_checksum: layout::checksum(&keys),
            entries: self.entries,
            bytes: self.bytes,
            namespaces: self.namespaces,
            last_key: self.last_key,
            packed: None,
        };
        (segment, content.into())
    }
}

fn key_start(key: &Key) -> &[u8] {
    &key.key[..key.key.len().min(LAST_KEY_LEN)]
}

impl SegmentRef {
    /// Returns whether all keys of the segment are known to precede `key` and its head.
    pub(crate) fn ends_before(&self, key: &Key) -> bool {
        let is_lower = |last: &Hex| *last.0 < *key_start(key);
        self.namespaces.1 < key.namespace
            || (self.namespaces.1 == key.namespace && self.last_key.as_ref().is_some_and(is_lower))
    }

    /// Downloads the segment or its key section, and checks the downloaded bytes.
    async fn download(&self, store: &impl Store, sections: Sections) -> Result<Bytes> {
        let name = &self.name;
        let prefix = (sections == Sections::Keys).then_some(self.keys_len);
        let content = if let Some(packed) = &self.packed {
            let end = packed.offset.saturating_add(prefix.unwrap_or(self.len));
            store::get_range(store, name, packed.offset..end).await?
        } else {
            let fetched = store::get(store, name, prefix).await?;
            if fetched.object_len != self.len {
                let why = format!(
                    "it has {} bytes instead of {}",
                    fetched.object_len, self.len
                );
                return Err(Error::corrupt(name, why));
            }
            fetched.content
        };
        let is_intact = match (sections, &self.packed) {
            (Sections::Keys, _) => layout::checksum(&content) == self.keys_checksum,
            (Sections::All, Some(packed)) => layout::checksum(&content) == packed.checksum,
            (Sections::All, None) => layout::has_content(name, &content),
        };
        match is_intact && self.keys_len <= content.len() as u64 {
            true => Ok(content),
            false => Err(Error::corrupt(name, "its checksum does not match")),
        }
    }
}

/// Writes one entry and returns its encoded size.
fn write_entry(to: &mut impl Write, entry: &[u8]) -> usize {
    let len = u32::try_from(entry.len()).expect("a key and its values are far below 4 GiB");
    to.write_all(&len.to_le_bytes()).expect(IN_MEMORY);
    to.write_all(entry).expect(IN_MEMORY);
    size_of::<u32>() + entry.len()
}

/// The sections of a segment that a reader downloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sections {
    Keys,
    All,
}

type Section = Entries<Decoder<'static, bytes::buf::Reader<Bytes>>>;

/// Decodes a downloaded segment one record at a time.
pub(crate) struct SegmentReader {
    name: String,
    keys: Section,
    values: Option<Section>,
    entries_left: u64,
}

impl SegmentReader {
    /// Downloads a segment and verifies and decrypts the downloaded bytes.
    pub(crate) async fn fetch(
        store: &impl Store,
        segment: &SegmentRef,
        sections: Sections,
    ) -> Result<Self> {
        let name = &segment.name;
        let mut keys = segment.download(store, sections).await?;
        let keys_len = usize::try_from(segment.keys_len).unwrap_or(keys.len());
        let values = keys.split_off(keys_len);
        let values = (sections == Sections::All).then_some(values);
        let cipher = Cipher::of_object(store, name)?;
        let open = |section: &str, stored: Bytes| {
            let frame = cipher.open(name, section, stored)?;
            Decoder::with_buffer(frame.reader())
                .map(Entries::new)
                .map_err(|why| Error::corrupt(name, why))
        };
        Ok(Self {
            name: name.clone(),
            keys: open(KEY_SECTION, keys)?,
            values: values
                .map(|values| open(VALUE_SECTION, values))
                .transpose()?,
            entries_left: segment.entries,
        })
    }

    /// Returns the next record, or `None` after the last one.
    pub(crate) fn next(&mut self) -> Result<Option<Record>> {
        if self.entries_left == 0 {
            return Ok(None);
        }
        self.entries_left -= 1;
        let record = self.read_record();
        record
            .map(Some)
            .map_err(|why| Error::corrupt(&self.name, why))
    }

    fn read_record(&mut self) -> io::Result<Record> {
        let malformed = || io::Error::other("an entry is malformed");
        let mut record = decode_key(&self.keys.next()?).ok_or_else(malformed)?;
        if let (Some(section), Some(_)) = (&mut self.values, record.fingerprint) {
            let values = decode_values(&section.next()?);
            (record.values, record.kind) = values.ok_or_else(malformed)?;
        }
        Ok(record)
    }
}

/// Splits a stream into entries. Neighbouring entries share one read and one buffer.
struct Entries<R> {
    from: R,
    buffer: Bytes,
}

impl<R: Read> Entries<R> {
    const READ_AHEAD: usize = 32 << 10;

    const fn new(from: R) -> Self {
        Self {
            from,
            buffer: Bytes::new(),
        }
    }

    fn next(&mut self) -> io::Result<Bytes> {
        self.fill(size_of::<u32>())?;
        let len = self.buffer.get_u32_le();
        if len > ENTRY_LEN_MAX {
            return Err(io::Error::other("an entry exceeds the size limit"));
        }
        self.fill(len as usize)?;
        Ok(self.buffer.split_to(len as usize))
    }

    /// Ensures that the buffer has `len` bytes.
    fn fill(&mut self, len: usize) -> io::Result<()> {
        let mut filled = self.buffer.len();
        if filled >= len {
            return Ok(());
        }
        let mut buffer = vec![0; len + Self::READ_AHEAD];
        buffer[..filled].copy_from_slice(&self.buffer);
        while filled < len {
            match self.from.read(&mut buffer[filled..])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => filled += read,
            }
        }
        buffer.truncate(filled);
        self.buffer = buffer.into();
        Ok(())
    }
}

pub(crate) fn decode_key(entry: &Bytes) -> Option<Record> {
    let mut from = Reader(entry);
    let mut key = Key::new(from.u32()?, entry.slice_ref(from.bytes()?));
    let flags = from
        .u8()
        .filter(|&flags| flags <= HAS_VALUES | DROPS_ROWS | HAS_LEASE)?;
    let fingerprint = match flags & HAS_VALUES {
        0 => None,
        _ => Some(Encoded::read(&mut from)?),
    };
    let lease = match flags & HAS_LEASE {
        0 => None,
        _ => Some(Attachment::read(&mut from)?),
    };
    let drops_rows = flags & DROPS_ROWS != 0;
    if !from.is_empty() && !drops_rows {
        key.row = Some(entry.slice_ref(from.bytes()?));
    }
    from.is_empty().then_some(Record {
        key,
        fingerprint,
        values: Vec::new(),
        kind: None,
        drops_rows,
        lease,
    })
}

pub(crate) fn decode_values(entry: &Bytes) -> Option<(Vec<Value>, Option<Kind>)> {
    let mut from = Reader(entry);
    let values = (0..from.count(1)?).map(|_| {
        Some(Value {
            expires_at: Encoded::read(&mut from)?,
            content_type: from.str()?.to_owned(),
            data: entry.slice_ref(from.bytes()?),
        })
    });
    let values: Vec<Value> = values.collect::<Option<_>>()?;
    let kind = match from.is_empty() {
        true => None,
        false => Some(Kind::read(&mut from)?),
    };
    (from.is_empty() && !values.is_empty()).then_some((values, kind))
}

#[cfg(test)]
mod tests {
    use ringwood_env::SeededRandom;

    use super::*;

    #[test]
    fn malformed_entries_with_a_valid_checksum_are_refused_without_a_panic() {
        let random = SeededRandom::new(3);
        let key = b"\x01\0\0\0\x01\0\0\0k\0";
        let values = b"\x01\0\0\0\x01\x05\x01\0\0\0t\x02\0\0\0ab";
        let decodes = |entry: &[u8]| {
            let entry = Bytes::copy_from_slice(entry);
            (
                decode_key(&entry).is_some(),
                decode_values(&entry).is_some(),
            )
        };
        assert_eq!(
            (decodes(key), decodes(values)),
            ((true, false), (false, true))
        );
        for entry in [&key[..], values] {
            for len in 0..entry.len() {
                assert_eq!(decodes(&entry[..len]), (false, false));
            }
            for _ in 0..2000 {
                let mut changed = entry.to_vec();
                random.fill(&mut changed[random.index(entry.len())..][..1]);
                decodes(&changed);
            }
        }
        assert!(Entries::new(&u32::MAX.to_le_bytes()[..]).next().is_err());
    }
}
