//! Encodes and validates the rows in which the storage engine holds a shard's state.
//!
//! The rows are grouped into tables, which [`Table`] describes. This file has the rows of keys,
//! expiry times (*deadlines*), idempotency records and two-phase commits. A *prepared* row holds
//! this shard's part of one try (*attempt*) of a transaction across shards, and a *decision* row
//! records that the attempt commits.
//!
//! Numbers in row keys are big-endian, so that they sort. Most values start with a type or format
//! byte. The exceptions include the empty values of the tables `Deadlines` and `LeaseKeys`, and the
//! values of `Usage`, `Elements` and `Fence`.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::{Encoded, Reader, Writer};

use super::backup_hold::BackupHold;
use super::effects::Effects;
use super::lease::{LeaseCheckpoint, LeaseHome, LeaseRow, lease_of_key};
use super::results::ResultKey;
use super::split::SplitRows;
use super::staged::Progress;
use super::table::{Slot, Table};
use crate::commit::{AttemptId, Decision, LockSet};
use crate::model::{CollectionId, Error, LeaseId, Record, Revision, Usage, Verdict};

/// The types of the rows of the keys table.
const PLAIN_VALUE: u8 = 1;
const COLLECTION_HEAD: u8 = 2;

/// The format of the rows of idempotency records, prepared transactions and decisions.
const FORMAT: u8 = 1;

/// Returns whether `key` and `value` form a valid row of the state keyspace.
#[must_use]
pub fn is_valid_row(key: &[u8], value: &[u8]) -> bool {
    let mut from = Reader(key);
    let Some(table) = from.take(Slot::LEN).and_then(|_| Table::read(&mut from)) else {
        return false;
    };
    let key = from.0;
    match table {
        Table::Keys => !key.is_empty() && decode_record(value, |_| Bytes::new()).is_some(),
        Table::Deadlines => Deadline::of_row_key(key).is_some() && value.is_empty(),
        Table::Leases => lease_of_key(key).is_some() && LeaseRow::decode(value).is_ok(),
        Table::LeaseKeys => key.len() > size_of::<LeaseId>() && value.is_empty(),
        Table::LeaseCheckpoints => {
            lease_of_key(key).is_some() && LeaseCheckpoint::decode(value).is_ok()
        }
        Table::LeaseHomes => lease_of_key(key).is_some() && LeaseHome::decode(value).is_ok(),
        Table::Prepared => {
            PreparedRow::index_of_key(key).is_some() && PreparedRow::decode(value).is_ok()
        }
        Table::Decisions => {
            DecisionRow::decode(value).is_ok_and(|row| DecisionRow::key(row.0.attempt) == key)
        }
        Table::Requests => RequestRow::decode(value).is_ok(),
        Table::Results => ResultKey::parse(key).is_some_and(|key| match key {
            ResultKey::Marker(_) => value.is_empty(),
            ResultKey::Record(_) => <(UnixMillis, RequestRow)>::decode(value).is_ok(),
        }),
        Table::Usage => key.is_empty() && Usage::decode(value).is_ok(),
        Table::Elements => CollectionId::of_row_key(key).is_some(),
        Table::Past => super::past::is_valid(key, value),
        Table::Fence if key == BackupHold::KEY => BackupHold::decode(value).is_ok(),
        Table::Fence if key == super::TermRow::KEY => super::TermRow::decode(value).is_ok(),
        Table::Fence => key.is_empty() && UnixMillis::decode(value).is_ok(),
        Table::Split => SplitRows::default().set(key, Some(value)).is_some(),
        Table::Staged if key.is_empty() => Progress::decode(value).is_ok(),
        Table::Staged => key.len() == size_of::<u64>() && super::StagedPiece::decode(value).is_ok(),
    }
}

/// Encodes everything in a record but its value, which follows the header to the end of the row.
/// The header replaces the content of `buffer`.
pub(crate) fn record_header<'a>(record: &Record, buffer: &'a mut Writer) -> &'a [u8] {
    buffer.clear();
    buffer.reserve(64);
    buffer.u8(row_type(record));
    record.write_metadata(buffer);
    buffer.as_slice()
}

/// Decodes a row of the keys table. `value` receives the tail of the row that holds the value, so
/// the caller decides whether to copy, share or omit it.
pub fn decode_record(row: &[u8], value: impl FnOnce(&[u8]) -> Bytes) -> Option<Record> {
    let from = &mut Reader(row);
    let stored_type = from.u8()?;
    let mut record = Record::read_metadata(from).filter(|one| row_type(one) == stored_type)?;
    record.value = value(from.0);
    Some(record)
}

const fn row_type(record: &Record) -> u8 {
    match record.collection {
        Some(_) => COLLECTION_HEAD,
        None => PLAIN_VALUE,
    }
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

/// A row of the prepared table. Its key is the revision of the entry that stored it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PreparedRow {
    pub(crate) attempt: AttemptId,
    pub(crate) locks: LockSet,
    /// The effects to log if the attempt commits.
    pub(crate) effects: Effects,
}

impl PreparedRow {
    pub(crate) fn key(index: Revision) -> Bytes {
        Bytes::copy_from_slice(&index.get().to_be_bytes())
    }

    pub(crate) fn index_of_key(row_key: &[u8]) -> Option<Revision> {
        Some(Revision::new(u64::from_be_bytes(row_key.try_into().ok()?)))
    }

    /// Decodes only the locks of a row.
    pub(crate) fn locks_of(row: &[u8]) -> Option<LockSet> {
        Self::read_head(&mut Reader(row)).map(|(_, locks)| locks)
    }

    fn read_head(from: &mut Reader<'_>) -> Option<(AttemptId, LockSet)> {
        from.u8().filter(|&format| format == FORMAT)?;
        Encoded::read(from)
    }
}

impl Encoded for PreparedRow {
    fn write(&self, to: &mut Writer) {
        to.u8(FORMAT);
        self.attempt.write(to);
        self.locks.write(to);
        self.effects.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let (attempt, locks) = Self::read_head(from)?;
        Some(Self {
            attempt,
            locks,
            effects: Encoded::read(from)?,
        })
    }
}

/// A row of the decisions table. Its key is the id of the attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DecisionRow(pub(crate) Decision);

impl DecisionRow {
    pub(crate) fn key(attempt: AttemptId) -> Bytes {
        attempt.to_vec().into()
    }
}

impl Encoded for DecisionRow {
    fn write(&self, to: &mut Writer) {
        to.u8(FORMAT);
        self.0.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        from.u8().filter(|&format| format == FORMAT)?;
        Decision::read(from).map(Self)
    }
}
