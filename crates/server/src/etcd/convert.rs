//! Conversions between etcd's keys, ranges and numbers and those of strong namespaces.

use bytes::Bytes;
use ringwood_proto::etcd as pb;
use ringwood_strong::model::{Item, KeyRange, LeaseId, Record, Revision};

/// Returns the keys that a request selects. Without an end, that is one key. An end of one zero byte
/// means no upper bound. The result may be inverted, and is then empty.
pub(super) fn bounds(key: Bytes, range_end: Bytes) -> KeyRange {
    match range_end[..] {
        [] => KeyRange::key(key),
        [0] => KeyRange {
            start: key,
            end: None,
        },
        _ => KeyRange {
            start: key,
            end: Some(range_end),
        },
    }
}

/// Like [`bounds`], but returns `None` for an empty range.
pub(super) fn key_range(key: Bytes, range_end: Bytes) -> Option<KeyRange> {
    Some(bounds(key, range_end)).filter(|range| !range.is_empty())
}

pub(super) fn key_value(key: Bytes, record: Record) -> pb::KeyValue {
    pb::KeyValue {
        key,
        create_revision: number(record.created),
        mod_revision: number(record.revision),
        version: record.version.cast_signed(),
        lease: record.lease.map_or(0, lease_number),
        value: record.value,
    }
}

pub(super) fn item(item: Item) -> pb::KeyValue {
    key_value(item.key, item.record)
}

pub(super) fn number(revision: Revision) -> i64 {
    revision.get().cast_signed()
}

/// A negative number precedes all revisions.
pub(super) fn revision(number: i64) -> Revision {
    Revision::new(number.try_into().unwrap_or(0))
}

pub(super) fn lease_id(number: i64) -> LeaseId {
    LeaseId::new(number.cast_unsigned())
}

pub(super) fn lease_number(id: LeaseId) -> i64 {
    id.get().cast_signed()
}
