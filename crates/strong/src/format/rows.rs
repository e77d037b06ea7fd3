//! The keys and values of the rows that the evaluator reads and writes.
//!
//! Numbers in row keys are big-endian, so that they sort. Every value starts with a type or format
//! byte, except the empty values of the two index tables.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::{Encoded, Reader, Writer};

use crate::model::{Error, LeaseId, Record, Verdict};

/// The type of a key that holds one value. Other numbers are reserved for collections.
const PLAIN_VALUE: u8 = 1;

/// The format of the rows of leases and of idempotency records.
const FORMAT: u8 = 1;

/// Encodes everything in a record but its value, which follows the header to the end of the row.
pub(crate) fn record_header(record: &Record) -> Vec<u8> {
    let mut to = Writer::new();
    to.reserve(64);
    to.u8(PLAIN_VALUE);
    record.revision.write(&mut to);
    record.created.write(&mut to);
    record.version.write(&mut to);
    record.lease.write(&mut to);
    record.expires_at.write(&mut to);
    record.content_type.write(&mut to);
    to.into_vec()
}

/// Decodes a row of the keys table. `value` receives the tail of the row that holds the value, so
/// the caller decides whether to copy, share or omit it.
pub(crate) fn decode_record(row: &[u8], value: impl FnOnce(&[u8]) -> Bytes) -> Option<Record> {
    let from = &mut Reader(row);
    from.u8().filter(|&kind| kind == PLAIN_VALUE)?;
    Some(Record {
        revision: Encoded::read(from)?,
        created: Encoded::read(from)?,
        version: Encoded::read(from)?,
        lease: Encoded::read(from)?,
        expires_at: Encoded::read(from)?,
        content_type: Encoded::read(from)?,
        value: value(from.0),
    })
}

/// The kind of row that a deadline deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiring {
    Key = 1,
    Request = 2,
}

/// The key of a row in the deadlines table: `time | kind | key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Deadline {
    pub(crate) time: UnixMillis,
    pub(crate) kind: Expiring,
    pub(crate) key: Bytes,
}

impl Deadline {
    pub(crate) fn row_key(&self) -> Bytes {
        let parts = [&self.time.to_be_bytes()[..], &[self.kind as u8], &self.key];
        parts.concat().into()
    }

    pub(crate) fn of_row_key(row_key: &[u8]) -> Option<Self> {
        let mut from = Reader(row_key);
        let time = u64::from_be_bytes(from.array()?);
        let kind = match from.u8()? {
            1 => Expiring::Key,
            2 => Expiring::Request,
            _ => return None,
        };
        let key = Bytes::copy_from_slice(from.0);
        Some(Self { time, kind, key })
    }
}

/// Returns the key of a lease's row, which is also the prefix of the rows of its keys.
pub(crate) fn lease_key(lease: LeaseId) -> Bytes {
    Bytes::copy_from_slice(&lease.get().to_be_bytes())
}

/// Returns the key of the row that attaches `key` to `lease`.
pub(crate) fn lease_member_key(lease: LeaseId, key: &[u8]) -> Bytes {
    [&lease.get().to_be_bytes()[..], key].concat().into()
}

/// A row of the leases table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseRow {
    pub(crate) ttl_seconds: u32,
    /// The number of attached keys.
    pub(crate) keys: u64,
    /// The total size of the attached keys, in bytes.
    pub(crate) keys_len: u64,
}

impl Encoded for LeaseRow {
    fn write(&self, to: &mut Writer) {
        to.u8(FORMAT);
        to.u32(self.ttl_seconds);
        to.varint(self.keys);
        to.varint(self.keys_len);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        from.u8().filter(|&format| format == FORMAT)?;
        Some(Self {
            ttl_seconds: from.u32()?,
            keys: from.varint()?,
            keys_len: from.varint()?,
        })
    }
}

/// A row of the requests table: the result to replay for an idempotency key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestRow {
    pub(crate) fingerprint: u128,
    pub(crate) result: Result<Verdict, Error>,
}

impl Encoded for RequestRow {
    fn write(&self, to: &mut Writer) {
        to.u8(FORMAT);
        to.u128(self.fingerprint);
        self.result.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        from.u8().filter(|&format| format == FORMAT)?;
        Some(Self {
            fingerprint: from.u128()?,
            result: Encoded::read(from)?,
        })
    }
}
