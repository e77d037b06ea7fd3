//! Validates records that arrive from other nodes, and content types from any source.
//!
//! A peer may be faulty, so a replica checks every record before it stores it.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_types::{Object, Record, RecordHead, Sibling};

use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::storage::large::is_manifest;

/// Checks that a content type is short, printable ASCII.
pub(crate) fn check_content_type(content_type: &str) -> Result<(), NodeError> {
    let limit = Record::CONTENT_TYPE_LEN_MAX;
    let printable = |byte: u8| byte == b' ' || byte.is_ascii_graphic();
    if content_type.len() <= limit && content_type.bytes().all(printable) {
        Ok(())
    } else {
        Err(NodeError::InvalidContentType { limit })
    }
}

/// Checks the content type of a write from another node, which may also be that of a manifest.
pub(crate) fn check_stored_content_type(content_type: &str) -> Result<(), NodeError> {
    match is_manifest(Some(content_type)) {
        true => Ok(()),
        false => check_content_type(content_type),
    }
}

/// Returns whether `record` is a valid last-write-wins version.
pub(crate) fn is_version(record: &[u8], deadline: Option<UnixMillis>) -> bool {
    let Ok(head) = RecordHead::decode(record) else {
        return false;
    };
    let content_type = std::str::from_utf8(&record[head.content_type()]);
    // Dot counters start at 1. A tombstone must not expire, or the deleted value could return.
    head.version.dot.counter > 0
        && !(head.is_tombstone() && deadline.is_some())
        && content_type.is_ok_and(|text| check_stored_content_type(text).is_ok())
}

/// Returns whether `record` is valid for the namespace's conflict policy. A multi-value record
/// holds all versions of its key.
pub(crate) fn is_valid_record(
    namespace: &Namespace,
    record: &Bytes,
    deadline: Option<UnixMillis>,
) -> bool {
    if !namespace.policy().conflicts.keeps_siblings() {
        return is_version(record, deadline);
    }
    let is_valid = |one: &Sibling| {
        one.dot().counter > 0 && check_stored_content_type(&one.content_type).is_ok()
    };
    Object::is_stored(record)
        && Object::decode(record, None)
            .is_ok_and(|object| !object.is_empty() && object.siblings().iter().all(is_valid))
}
