//! The envelope of plans, manifests and part indexes: JSON behind a checksum and a format version.
//!
//! # Format
//! ```text
//! CHECKSUM " ringwood-backup " FORMAT "\n" JSON
//! ```
//! `CHECKSUM` is the XXH3-128 of all bytes after it, as 32 hexadecimal digits. Every format keeps
//! this first line, so a reader can tell a corrupt document from a newer one.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, Result};
use crate::layout::checksum;
use crate::store::{self, Store};

/// The newest version of the backup format that this build reads. It adds collections.
pub const FORMAT: u32 = 2;
/// The format of a document that refers to no collection, which every release reads.
const FIRST_FORMAT: u32 = 1;

const CHECKSUM_LEN: usize = 32;
const MAGIC: &str = " ringwood-backup ";

/// A document, which is written in the lowest format that describes it.
pub(crate) trait Document: Serialize {
    /// Returns whether the document refers to segments with collections.
    fn has_collections(&self) -> bool {
        false
    }
}

pub(crate) fn encode(document: &impl Document) -> Bytes {
    let format = match document.has_collections() {
        true => FORMAT,
        false => FIRST_FORMAT,
    };
    let json = serde_json::to_string(document).expect("documents always serialize");
    let checked = format!("{MAGIC}{format}\n{json}\n");
    (checksum(checked.as_bytes()) + &checked).into()
}

pub(crate) async fn read<T: DeserializeOwned>(store: &impl Store, name: &str) -> Result<T> {
    decode(name, &store::get(store, name, None).await?.content)
}

pub(crate) fn decode<T: DeserializeOwned>(name: &str, stored: &[u8]) -> Result<T> {
    let checked = stored.split_at_checked(CHECKSUM_LEN);
    let checked = checked.filter(|(sum, checked)| *sum == checksum(checked).as_bytes());
    let (_, checked) =
        checked.ok_or_else(|| Error::corrupt(name, "its checksum does not match"))?;
    match split_format(checked) {
        Some((FIRST_FORMAT..=FORMAT, json)) => {
            serde_json::from_str(json).map_err(|why| Error::corrupt(name, why))
        }
        Some((found, _)) if found > FORMAT => Err(Error::NewerFormat {
            object: name.to_owned(),
            found,
            supported: FORMAT,
        }),
        _ => Err(Error::corrupt(name, "it has no valid format version")),
    }
}

/// Returns the format version and the text after the first line, which is empty if a newer format
/// continues with binary data.
fn split_format(checked: &[u8]) -> Option<(u32, &str)> {
    let rest = checked.strip_prefix(MAGIC.as_bytes())?;
    let (format, body) = rest.split_at(rest.iter().position(|&byte| byte == b'\n')?);
    let format = str::from_utf8(format).ok()?.parse().ok()?;
    Some((format, str::from_utf8(body).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Document for [&str; 2] {}

    #[test]
    fn every_changed_or_missing_byte_is_reported_as_corruption() {
        let stored = encode(&["a", "b"]);
        assert_eq!(decode::<Vec<String>>("x", &stored).unwrap(), ["a", "b"]);
        for at in 0..stored.len() {
            let mut changed = stored.to_vec();
            changed[at] ^= 3;
            for damaged in [&changed[..], &stored[..at]] {
                let error = decode::<Vec<String>>("x", damaged).unwrap_err();
                assert!(matches!(error, Error::Corrupt { .. }), "{at}: {error}");
            }
        }
    }

    #[test]
    fn newer_format_is_not_reported_as_corruption() {
        let checked = b" ringwood-backup 3\n\xff\x00";
        let stored = [checksum(checked).as_bytes(), checked].concat();
        let error = decode::<()>("x", &stored).unwrap_err();
        assert!(matches!(error, Error::NewerFormat { found: 3, .. }));
    }
}
