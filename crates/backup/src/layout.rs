//! The names of the objects below a backup target.
//!
//! # Format
//! ```text
//! catalog/ID.plan               written first; pins the base of an incremental backup
//! catalog/ID.manifest           written last; lists one part index per partition
//! catalog/ID.damaged            empty; marks a backup in which a job has found damage
//! catalog/ID.hold-TOKEN         empty; marks a backup that a restore needs
//! catalog/ID.closed             the periods that a chain covers, once it gets no more points
//! catalog/ID.gap-FROM-UNTIL     empty; marks the points of a chain that are damaged, by their times
//! parts/ID/PARTITION-CHECKSUM   a part index: the layers of one partition
//! data/ID/PARTITION-CHECKSUM    a segment of keys and values, or a part of a large value
//! points/ID/NUMBER-CHECKSUM     a pack: segments of many partitions
//! points/ID/runs/NUMBER-CHECKSUM           a merged run
//! points/ID/records/NUMBER-TIME-CHECKSUM   a recovery point of the chain whose base is ID
//! ```
//! In an encrypted backup, part indexes, data and packs have the id of the key as a further folder:
//! `data/ID/KEY-ID/PARTITION-CHECKSUM`. The checksum is then that of the encrypted content.
//!
//! `ID` is the backup that wrote the object, its *owner*. Later backups may refer to the object.
//! A name that ends in the checksum of its content never gets other content, so two nodes can work
//! on the same partition without harm.

use std::ops::Range;

use ringwood_env::UnixMillis;
use ringwood_types::PartitionId;
use xxhash_rust::xxh3::xxh3_128;

use crate::id::BackupId;

/// The number of hexadecimal digits in the id of a key.
const KEY_ID_LEN: usize = 16;
/// The number of hexadecimal digits in a checksum.
const CHECKSUM_LEN: usize = 32;
pub(crate) const CATALOG: &str = "catalog";
pub(crate) const PARTS: &str = "parts";
pub(crate) const DATA: &str = "data";
pub(crate) const POINTS: &str = "points";
/// The folders of a target, which hold all its objects.
pub const FOLDERS: [&str; 4] = [CATALOG, PARTS, DATA, POINTS];
/// The last time that fits in the name of a record, in the year 2286.
const LAST_POINT_TIME: UnixMillis = 9_999_999_999_999;

/// Returns the XXH3-128 of `bytes` in hexadecimal.
pub(crate) fn checksum(bytes: &[u8]) -> String {
    format!("{:032x}", xxh3_128(bytes))
}

pub(crate) fn plan(id: &BackupId) -> String {
    format!("{CATALOG}/{}.plan", id.backup())
}

pub(crate) fn manifest(id: &BackupId) -> String {
    format!("{CATALOG}/{}.manifest", id.backup())
}

pub(crate) fn damage_mark(id: &BackupId) -> String {
    format!("{CATALOG}/{}.damaged", id.backup())
}

pub(crate) fn hold_prefix(id: &BackupId) -> String {
    format!("{CATALOG}/{}.hold-", id.backup())
}

pub(crate) fn summary(base: &BackupId) -> String {
    format!("{CATALOG}/{base}.closed")
}

pub(crate) fn gap_prefix(base: &BackupId) -> String {
    format!("{CATALOG}/{base}.gap-")
}

pub(crate) fn gap_mark(base: &BackupId, times: &Range<UnixMillis>) -> String {
    format!("{}{}-{}", gap_prefix(base), times.start, times.end)
}

/// Returns the times of a gap mark.
pub(crate) fn gap(name: &str) -> Option<Range<UnixMillis>> {
    let (start, end) = name.split_once(".gap-")?.1.split_once('-')?;
    Some(start.parse().ok()?..end.parse().ok()?)
}

/// Returns the folder of all points of a chain.
pub(crate) fn chain(base: &BackupId) -> String {
    format!("{POINTS}/{base}")
}

pub(crate) fn records(base: &BackupId) -> String {
    format!("{}/records", chain(base))
}

pub(crate) fn record_stem(base: &BackupId, sequence: u32, time: UnixMillis) -> String {
    let time = time.min(LAST_POINT_TIME);
    format!("{}/{sequence:08}-{time:013}", records(base))
}

/// Returns the name of a point's record.
pub(crate) fn record(point: &BackupId) -> String {
    let name = point.record().unwrap_or_default();
    format!("{}/{name}", records(&point.backup()))
}

/// Returns the point whose record has this name.
pub(crate) fn point(name: &str) -> Option<BackupId> {
    let (base, record) = name.strip_prefix("points/")?.split_once("/records/")?;
    format!("{base}.{record}").parse().ok()
}

pub(crate) fn run_stem(base: &BackupId, sequence: u32) -> String {
    format!("{}/runs/{sequence:08}", chain(base))
}

pub(crate) fn pack_stem(base: &BackupId, key: Option<&str>, sequence: u32) -> String {
    let key = key.map(|key| format!("{key}/")).unwrap_or_default();
    format!("{}/{key}{sequence:08}", chain(base))
}

/// Returns the [`stem`] of a new part index or segment.
pub(crate) fn content_stem(
    folder: &str,
    id: &BackupId,
    key: Option<&str>,
    partition: PartitionId,
) -> String {
    let key = key.map(|key| format!("{key}/")).unwrap_or_default();
    format!("{folder}/{id}/{key}{:05}", partition.get())
}

/// Returns the name of a part index or a segment with this content.
pub(crate) fn content_name(stem: &str, content: &[u8]) -> String {
    format!("{stem}-{}", checksum(content))
}

/// Returns the part of an object's name that does not depend on its content.
pub(crate) fn stem(name: &str) -> &str {
    match name.starts_with(CATALOG) {
        true => name,
        false => name.rsplit_once('-').map_or(name, |(stem, _)| stem),
    }
}

/// Returns the id of the key of a part index or a segment, or `None` if it is plain.
pub(crate) fn key(name: &str) -> Option<&str> {
    name.split('/').nth(2).filter(|folder| is_key_id(folder))
}

pub(crate) fn is_key_id(text: &str) -> bool {
    text.len() == KEY_ID_LEN && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns whether `content` is the content from which a name was derived.
pub(crate) fn has_content(name: &str, content: &[u8]) -> bool {
    name.ends_with(&checksum(content))
}

/// Returns whether an object matches its checksum. A document in the catalog begins with the checksum of
/// its other bytes, and any other object has it in its name.
pub(crate) fn has_checksum(name: &str, content: &[u8]) -> bool {
    if !name.starts_with(CATALOG) {
        return has_content(name, content);
    }
    let parts = content.split_at_checked(CHECKSUM_LEN);
    parts.is_some_and(|(sum, rest)| sum == checksum(rest).as_bytes())
}

/// Returns the backup that wrote an object, or `None` if the name is not in this layout.
pub(crate) fn owner(name: &str) -> Option<BackupId> {
    let id = match name.split_once('/')? {
        (CATALOG, file) => match file.split_once('.')? {
            (id, "plan" | "manifest" | "damaged" | "closed") => id,
            (id, kind) if kind.starts_with("hold-") || gap(name).is_some() => id,
            _ => return None,
        },
        (PARTS | DATA | POINTS, rest) => rest.split_once('/')?.0,
        _ => return None,
    };
    id.parse()
        .ok()
        .filter(|id: &BackupId| id.record().is_none())
}

/// Returns the partition of a part index or a segment.
pub(crate) fn partition(name: &str) -> Option<PartitionId> {
    let (number, checksum) = name.rsplit_once('/')?.1.split_once('-')?;
    let number = number
        .parse()
        .ok()
        .filter(|_| checksum.len() == CHECKSUM_LEN)?;
    Some(PartitionId::new(number))
}
