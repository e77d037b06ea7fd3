//! The encryption of manifest records.
//!
//! Every record is sealed on its own, with a new salt. A record's offset cannot serve as a nonce:
//! a failed append is retried there, and two copies of a store continue the same file.

use std::path::Path;

use ringwood_env::encryption::Label;

use crate::encryption::DataKeys;
use crate::error::{Corruption, CorruptionKind, EncryptionProblem, Error, Result};
use crate::manifest::frame::Record;

/// Encrypts the payload of the record with this `index` and `chain`.
pub(super) fn seal(keys: &DataKeys, index: u64, chain: u32, payload: &[u8]) -> Vec<u8> {
    keys.active.seal(&context(index, chain), payload)
}

/// Decrypts the payload of an intact record of the manifest at `path`.
pub(super) fn open(keys: &DataKeys, path: &Path, record: &Record<'_>) -> Result<Vec<u8>> {
    let altered = || Corruption::new(path, record.offset as u64, CorruptionKind::Authentication);
    let (label, _) = Label::split(record.payload).ok_or_else(altered)?;
    // INVARIANT crypt-3. The manifest lists no file whose key is newer than that of its last
    // record, so this check covers all files.
    let Some(key) = keys.get(label.key_id()) else {
        let directory = path.parent().unwrap_or(path);
        let problem = EncryptionProblem::KeyringMismatch;
        return Err(Error::encryption(directory, problem));
    };
    let context = context(record.index, record.chain);
    Ok(key.open(&context, record.payload).map_err(|_| altered())?)
}

/// The chain binds a record to all earlier records, and to the file's header.
fn context(index: u64, chain: u32) -> Vec<u8> {
    [&b"manifest"[..], &index.to_le_bytes(), &chain.to_le_bytes()].concat()
}
