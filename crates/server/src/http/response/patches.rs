//! Describes the rows of collections, for the change feed and for `/patches`.

use bytes::Bytes;
use ringwood_api::json::{ChangeEvent, Patch, PatchRow};
use ringwood_service::data::type_of_kind;
use ringwood_strong::model::{CollectionPatch, EventRows, Record};

/// The bytes of JSON around the value of a row, and around the header of a patch.
const ROW_OVERHEAD: usize = 48;
const PATCH_OVERHEAD: usize = 192;

/// Describes `patch`, unless its type is unknown.
pub(crate) fn describe(patch: &CollectionPatch) -> Option<Patch> {
    let text = |bytes: &Bytes| base64_simd::STANDARD.encode_to_string(bytes);
    let rows = patch.rows.iter().map(|(number, value)| PatchRow {
        number: *number,
        value: value.as_ref().map(text),
    });
    Some(Patch {
        kind: type_of_kind(patch.kind)?,
        header: text(&patch.header),
        expires_at: patch.expires_at,
        rows_len: patch.rows_len,
        checksum: format!("{:x}", patch.checksum),
        whole: patch.is_whole,
        rows: rows.collect(),
    })
}

/// Gives `event` the patch of the write that has stored `record` and changed `rows`. An event gets none if
/// its collection has no checksum, or has rows of which the changed ones are unknown.
pub(crate) fn add_to_event<T>(
    event: &mut ChangeEvent<T>,
    record: &Record,
    rows: Option<EventRows>,
) {
    let Some(collection) = record.collection else {
        return;
    };
    // The header of a collection is empty until its restore has finished.
    let checksum = collection.known_checksum();
    let Some(checksum) = checksum.filter(|_| !record.value.is_empty()) else {
        return;
    };
    let (rows, is_moved) = match rows {
        Some(EventRows::Listed { rows, is_moved }) => (rows, is_moved),
        Some(EventRows::Logged { since }) => return event.patch_since = Some(since.to_string()),
        None if collection.elements_len == 0 => (Vec::new(), false),
        None => return,
    };
    let mut patch = CollectionPatch {
        kind: collection.kind,
        header: record.value.clone(),
        expires_at: record.expires_at,
        rows_len: collection.elements_len,
        checksum,
        is_whole: false,
        rows,
    };
    patch.is_whole = patch.has_all_rows();
    event.moved = is_moved && !patch.is_whole;
    event.patch = describe(&patch).map(Box::new);
}

/// Returns an upper bound on the size of `patch` as JSON, in bytes.
pub(crate) fn json_len(patch: &Patch) -> usize {
    let row_len = |row: &PatchRow| ROW_OVERHEAD + row.value.as_ref().map_or(0, String::len);
    PATCH_OVERHEAD + patch.header.len() + patch.rows.iter().map(row_len).sum::<usize>()
}
