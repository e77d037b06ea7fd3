//! The names of the objects below a backup target.
//!
//! # Format
//! ```text
//! catalog/ID.plan               written first; pins the base of an incremental backup
//! catalog/ID.manifest           written last; lists one part index per partition
//! parts/ID/PARTITION-CHECKSUM   a part index: the layers of one partition
//! data/ID/PARTITION-CHECKSUM    a segment of keys and values
//! ```
//! `ID` is the backup that wrote the object, its *owner*. Later backups may refer to the object.
//! A name that ends in the checksum of its content never gets other content, so two nodes can work
//! on the same partition without harm.

use ringwood_types::PartitionId;
use xxhash_rust::xxh3::xxh3_128;

use crate::id::BackupId;

pub(crate) const CATALOG: &str = "catalog";
pub(crate) const PARTS: &str = "parts";
pub(crate) const DATA: &str = "data";

/// Returns the XXH3-128 of `bytes` in hexadecimal.
pub(crate) fn checksum(bytes: &[u8]) -> String {
    format!("{:032x}", xxh3_128(bytes))
}

pub(crate) fn plan(id: &BackupId) -> String {
    format!("{CATALOG}/{id}.plan")
}

pub(crate) fn manifest(id: &BackupId) -> String {
    format!("{CATALOG}/{id}.manifest")
}

/// Returns the name of a part index or a segment with this content.
pub(crate) fn content_name(
    folder: &str,
    id: &BackupId,
    partition: PartitionId,
    content: &[u8],
) -> String {
    format!("{folder}/{id}/{:05}-{}", partition.get(), checksum(content))
}

/// Returns whether `content` is the content from which a name was derived.
pub(crate) fn has_content(name: &str, content: &[u8]) -> bool {
    name.ends_with(&checksum(content))
}

/// Returns the backup that wrote an object, or `None` if the name is not in this layout.
pub(crate) fn owner(name: &str) -> Option<BackupId> {
    let id = match name.split_once('/')? {
        (CATALOG, file) => (file.strip_suffix(".plan")).or(file.strip_suffix(".manifest"))?,
        (PARTS | DATA, rest) => rest.split_once('/')?.0,
        _ => return None,
    };
    id.parse().ok()
}

/// Returns the partition of a part index or a segment.
pub(crate) fn partition(name: &str) -> Option<PartitionId> {
    let (number, checksum) = name.rsplit_once('/')?.1.split_once('-')?;
    let number = number.parse().ok().filter(|_| checksum.len() == 32)?;
    Some(PartitionId::new(number))
}
