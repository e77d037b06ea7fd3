//! The envelope of plans, manifests and part indexes: JSON behind a checksum and a format version.
//!
//! # Format
//! ```text
//! formats 1 and 2   CHECKSUM " ringwood-backup " FORMAT "\n" JSON
//! format 3          CHECKSUM " ringwood-backup 3\n" KEY-ID "\n" sealed JSON
//! formats 4 to 8    CHECKSUM " ringwood-backup " FORMAT "\n" [KEY-ID] "\n" JSON, sealed if there is a key
//! ```
//! `CHECKSUM` is the XXH3-128 of all bytes after it, as 32 hexadecimal digits. Every format keeps
//! this first line, so a reader can tell a corrupt document from a newer one, and from one whose
//! key it lacks. The JSON of a recovery point's documents is one zstd frame.

use std::io::Read;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cipher::Cipher;
use crate::error::{Error, Result};
use crate::layout::{self, checksum};

/// The newest version of the backup format that this build reads. Only a document that refers to
/// leases has it.
pub const FORMAT: u32 = 8;
/// The format of any other document that refers to recovery points, or to layers that were written
/// without a comparison with their base.
const POINTS_FORMAT: u32 = 7;
/// The format of any other document that refers to annotated heads.
const ANNOTATED_HEADS_FORMAT: u32 = 6;
/// The format of any other document that refers to streams or later kinds of collections.
const EXTENDED_KINDS_FORMAT: u32 = 5;
/// The format of any other document that refers to large values.
const LARGE_VALUES_FORMAT: u32 = 4;
/// The format of any other encrypted document.
const ENCRYPTED_FORMAT: u32 = 3;
/// The format of a plain document that refers to collections.
const COLLECTIONS_FORMAT: u32 = 2;
/// The format of any other plain document, which every release reads.
const FIRST_FORMAT: u32 = 1;

const CHECKSUM_LEN: usize = 32;
const MAGIC: &str = " ringwood-backup ";
const SECTION: &str = "document";
const ZSTD_MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";
/// The limit on the JSON of a compressed document.
const JSON_LEN_MAX: u64 = 1 << 30;

/// A document, which is written in the lowest format that describes it.
pub(crate) trait Document: Serialize {
    /// Whether this is a document of a recovery point. These are numerous, so they are compressed.
    const IS_OF_POINT: bool = false;

    /// Returns whether the document refers to segments with leases or leased keys.
    fn has_leases(&self) -> bool {
        false
    }

    /// Returns whether a release without format 7 would misread the document, or prune its objects.
    fn needs_format_7(&self) -> bool {
        Self::IS_OF_POINT
    }

    /// Returns whether the document refers to segments with collections.
    fn has_collections(&self) -> bool {
        false
    }

    /// Returns whether the document refers to streams, or to later kinds of collections.
    fn has_extended_kinds(&self) -> bool {
        false
    }

    /// Returns whether the document refers to hashes or sets with annotated heads.
    fn has_annotated_heads(&self) -> bool {
        false
    }

    /// Returns whether the document refers to large values.
    fn has_large_values(&self) -> bool {
        false
    }
}

/// Returns the content of the object with this [stem](layout::stem).
pub(crate) fn encode<D: Document>(document: &D, cipher: Cipher<'_>, stem: &str) -> Bytes {
    let with_key_line =
        |format: u32| format!("{MAGIC}{format}\n{}\n", cipher.key_id().unwrap_or_default());
    let head = match (cipher.key_id(), document.has_collections()) {
        _ if document.has_leases() => with_key_line(FORMAT),
        _ if document.needs_format_7() => with_key_line(POINTS_FORMAT),
        _ if document.has_annotated_heads() => with_key_line(ANNOTATED_HEADS_FORMAT),
        _ if document.has_extended_kinds() => with_key_line(EXTENDED_KINDS_FORMAT),
        _ if document.has_large_values() => with_key_line(LARGE_VALUES_FORMAT),
        (Some(key), _) => format!("{MAGIC}{ENCRYPTED_FORMAT}\n{key}\n"),
        (None, true) => format!("{MAGIC}{COLLECTIONS_FORMAT}\n"),
        (None, false) => format!("{MAGIC}{FIRST_FORMAT}\n"),
    };
    let json = serde_json::to_string(document).expect("documents always serialize") + "\n";
    let body = match D::IS_OF_POINT {
        true => {
            zstd::bulk::compress(json.as_bytes(), 1).expect("compressing into memory cannot fail")
        }
        false => json.into(),
    };
    let checked = [head.into(), cipher.seal(stem, SECTION, body)].concat();
    [checksum(&checked).into(), checked].concat().into()
}

/// A stored document whose checksum and format version are valid.
pub(crate) struct Envelope<'a> {
    name: &'a str,
    /// The id of the key, if the document is encrypted.
    pub(crate) key: Option<&'a str>,
    body: Bytes,
}

impl<'a> Envelope<'a> {
    pub(crate) fn parse(name: &'a str, stored: &'a Bytes) -> Result<Self> {
        let checked = stored.split_at_checked(CHECKSUM_LEN);
        let checked = checked.filter(|(sum, checked)| *sum == checksum(checked).as_bytes());
        let (_, checked) =
            checked.ok_or_else(|| Error::corrupt(name, "its checksum does not match"))?;
        let (key, body) = match split_format(checked) {
            Some((FIRST_FORMAT..=COLLECTIONS_FORMAT, json)) => (None, json),
            Some((LARGE_VALUES_FORMAT..=FORMAT, [b'\n', json @ ..])) => (None, json),
            Some((ENCRYPTED_FORMAT..=FORMAT, rest)) => {
                let line = split_line(rest).filter(|(key, _)| layout::is_key_id(key));
                let (key, sealed) = line.ok_or_else(|| Error::corrupt(name, "it names no key"))?;
                (Some(key), sealed)
            }
            Some((found, _)) if found > FORMAT => {
                return Err(Error::NewerFormat {
                    object: name.to_owned(),
                    found,
                    supported: FORMAT,
                });
            }
            _ => return Err(Error::corrupt(name, "it has no valid format version")),
        };
        let body = stored.slice_ref(body);
        Ok(Self { name, key, body })
    }

    /// Decodes a document of a backup that uses `cipher`.
    ///
    /// INVARIANT backup-5: a plain document is refused in an encrypted backup, because forging one
    /// needs no key.
    pub(crate) fn decode<T: DeserializeOwned>(&self, cipher: Cipher<'_>) -> Result<T> {
        if self.key != cipher.key_id().as_deref() {
            let why = "its encryption differs from that of its backup";
            return Err(Error::corrupt(self.name, why));
        }
        let mut json = cipher.open(self.name, SECTION, self.body.clone())?;
        if json.starts_with(ZSTD_MAGIC) {
            json = decompress(&json).map_err(|why| Error::corrupt(self.name, why))?;
        }
        serde_json::from_slice(&json).map_err(|why| Error::corrupt(self.name, why))
    }
}

fn decompress(frame: &[u8]) -> std::io::Result<Bytes> {
    let (decoder, mut json) = (zstd::Decoder::with_buffer(frame)?, Vec::new());
    decoder.take(JSON_LEN_MAX).read_to_end(&mut json)?;
    Ok(json.into())
}

/// Returns the format version and the bytes after the first line.
fn split_format(checked: &[u8]) -> Option<(u32, &[u8])> {
    let (format, rest) = split_line(checked.strip_prefix(MAGIC.as_bytes())?)?;
    Some((format.parse().ok()?, rest))
}

fn split_line(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let end = bytes.iter().position(|&byte| byte == b'\n')?;
    Some((str::from_utf8(&bytes[..end]).ok()?, &bytes[end + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Document for [&str; 2] {}

    fn decode(stored: &[u8]) -> Result<Vec<String>> {
        Envelope::parse("x", &Bytes::copy_from_slice(stored))?.decode(Cipher::PLAIN)
    }

    #[test]
    fn every_changed_or_missing_byte_is_reported_as_corruption() {
        let stored = encode(&["a", "b"], Cipher::PLAIN, "x");
        assert_eq!(decode(&stored).unwrap(), ["a", "b"]);
        for at in 0..stored.len() {
            let mut changed = stored.to_vec();
            changed[at] ^= 3;
            for damaged in [&changed[..], &stored[..at]] {
                let error = decode(damaged).unwrap_err();
                assert!(matches!(error, Error::Corrupt { .. }), "{at}: {error}");
            }
        }
    }

    #[test]
    fn newer_format_is_not_reported_as_corruption() {
        let checked = b" ringwood-backup 9\n\xff\x00";
        let error = decode(&[checksum(checked).as_bytes(), checked].concat()).unwrap_err();
        assert!(matches!(error, Error::NewerFormat { found: 9, .. }));
    }
}
