//! Entry points for the fuzz targets. They expose the file parsers and are not part of the public
//! API.

use std::path::Path;
use std::sync::OnceLock;

/// Parses arbitrary bytes as a manifest. The result must be an error or a state that round-trips.
pub fn manifest(bytes: &[u8]) {
    crate::manifest::fuzz::file(Path::new("MANIFEST-000001"), bytes);
}

/// Like [`manifest`], but wraps the input in valid records (each a two-byte length and its edits),
/// to reach the code behind the checksums.
pub fn manifest_records(bytes: &[u8]) {
    crate::manifest::fuzz::records(Path::new("MANIFEST-000001"), bytes);
}

/// Parses arbitrary bytes as `CURRENT`. The result must be an error or re-encode to the same bytes.
pub fn current(bytes: &[u8]) {
    crate::manifest::fuzz::current(Path::new("CURRENT"), bytes);
}

/// Replays arbitrary bytes as a log segment. The result must be an error or contiguous groups.
pub fn log_segment(bytes: &[u8]) {
    crate::wal::fuzz::fuzz_log_segment(bytes);
}

/// Parses arbitrary bytes as a segment's first page. The result must be an error or round-trip.
pub fn log_header(bytes: &[u8]) {
    crate::wal::fuzz::fuzz_log_header(bytes);
}

/// Parses arbitrary bytes as a batch. The result must be an error or re-encode to the same bytes.
pub fn batch(bytes: &[u8]) {
    crate::batch::fuzz_read(bytes);
}

/// Reads arbitrary bytes as a table. Any result is acceptable except a panic.
pub fn table(bytes: &[u8]) {
    crate::sstable::fuzz::table(bytes);
}

/// Parses arbitrary bytes as the payload of every kind of table block.
pub fn table_block(bytes: &[u8]) {
    crate::sstable::fuzz::payload(bytes);
}

/// Reads arbitrary bytes as pointers and their values. A get and a scan must agree.
pub fn value_log(bytes: &[u8]) {
    crate::sstable::fuzz::value_log(bytes);
}

/// Applies `edits` to a small table, fixes its checksums and reads it. Any result is acceptable
/// except a panic.
pub fn table_edited(edits: &[u8]) {
    static SOUND: OnceLock<Vec<u8>> = OnceLock::new();
    let sound = SOUND.get_or_init(|| crate::sstable::fuzz::small_table(crate::Compression::Lz4));
    crate::sstable::fuzz::edited_table(sound, edits);
}
