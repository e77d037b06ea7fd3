//! The file `KEYRING`, which holds the data keys, wrapped by the master key.
//!
//! The store is lost without this file, so it has two copies in separate pages. The checksum tells
//! a corrupt copy from a wrong master key.
//!
//! # Format
//! ```text
//! file     the record at 0, and again at 4096
//! record   0  magic "RWkeyrg\n"
//!          8  version u32 = 1
//!         12  retiring u32        0: nothing, 1: plain files, 2: the second key
//!         16  active key          wrapped; the context is bytes 0..16
//!         88  retiring key        wrapped, or zeros; the context is bytes 0..88
//!        160  XXH3-64 of bytes 0..160
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringwood_env::encryption::{Key, KeyId, SEAL_OVERHEAD};
use ringwood_env::{Disk, OpenMode};
use xxhash_rust::xxh3::xxh3_64;

use super::data_keys::{DataKeys, Retiring};
use crate::error::{Corruption, CorruptionKind, EncryptionProblem, Error, Result};
use crate::files::KEYRING;

const MAGIC: [u8; 8] = *b"RWkeyrg\n";
const VERSION: u32 = 1;
const WRAPPED_LEN: usize = Key::LEN + SEAL_OVERHEAD;
const ACTIVE_AT: usize = 16;
const RETIRING_AT: usize = ACTIVE_AT + WRAPPED_LEN;
const CHECKSUM_AT: usize = RETIRING_AT + WRAPPED_LEN;
const RECORD_LEN: usize = CHECKSUM_AT + 8;
const COPIES_AT: [usize; 2] = [0, 4096];

type Record = [u8; RECORD_LEN];

/// An intact record whose keys are still wrapped.
pub(crate) struct Stored {
    record: Record,
    directory: PathBuf,
    /// The other copy, if it is corrupt.
    pub(crate) damage: Option<Corruption>,
}

impl Stored {
    pub(crate) fn master_id(&self) -> KeyId {
        KeyId(std::array::from_fn(|at| self.record[ACTIVE_AT + at]))
    }

    /// Unwraps the data keys.
    pub(crate) fn unwrap_keys(&self, master: &Key) -> Result<DataKeys> {
        let (needed, given) = (self.master_id(), master.id());
        if needed != given {
            let problem = EncryptionProblem::WrongKey { needed, given };
            return Err(Error::encryption(&self.directory, problem));
        }
        decode(&self.record, master)
            .ok_or_else(|| Error::encryption(&self.directory, EncryptionProblem::KeyringCorrupt))
    }
}

/// Reads the file in `directory`. Returns `None` if it does not exist.
pub(crate) fn read(disk: &dyn Disk, directory: &Path) -> Result<Option<Stored>> {
    let path = directory.join(KEYRING);
    let file = match disk.open(&path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file.map_err(|error| Error::io("open", &path, error))?,
    };
    let copies = COPIES_AT.map(|at| {
        let mut record = [0; RECORD_LEN];
        let read = file.read_at(&mut record, at as u64);
        read.map(|_| Some(record).filter(is_intact))
    });
    let (record, damaged_at) = match copies {
        [Ok(Some(first)), Ok(Some(second))] if first == second => (first, None),
        [Ok(Some(first)), _] => (first, Some(COPIES_AT[1])),
        [_, Ok(Some(second))] => (second, Some(COPIES_AT[0])),
        [Err(error), _] | [_, Err(error)] => return Err(Error::io("read", &path, error)),
        _ => {
            let problem = EncryptionProblem::KeyringCorrupt;
            return Err(Error::encryption(directory, problem));
        }
    };
    match u32_at(&record, 8) {
        VERSION => Ok(Some(Stored {
            record,
            directory: directory.to_owned(),
            damage: damaged_at
                .map(|at| Corruption::new(&path, at as u64, CorruptionKind::Checksum)),
        })),
        found => Err(Error::UnsupportedFormat {
            path,
            found,
            supported: VERSION,
        }),
    }
}

/// Replaces the file in `directory`, durably and atomically.
///
/// # Errors
/// After [`Error::OutcomeUnknown`], the file is either the old or the new one. After [`Error::Io`]
/// it is unchanged.
pub(super) fn write(
    disk: &dyn Disk,
    directory: &Path,
    master: &Key,
    data: &DataKeys,
) -> Result<()> {
    let record = encode(master, data);
    let mut bytes = record.to_vec();
    bytes.resize(COPIES_AT[1], 0);
    bytes.extend_from_slice(&record);

    let path = directory.join(KEYRING);
    let temporary = path.with_extension("tmp");
    match disk.remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(Error::io("remove", &temporary, error));
        }
        _ => {}
    }
    let file = (disk.open(&temporary, OpenMode::CreateNew))
        .map_err(|error| Error::io("create", &temporary, error))?;
    // ORDER: the contents are durable before the rename.
    (file.write_at(&bytes, 0).and_then(|()| file.sync()))
        .map_err(|error| Error::io("write", &temporary, error))?;
    (disk.rename(&temporary, &path))
        .and_then(|()| disk.sync_dir(directory))
        .map_err(|error| Error::OutcomeUnknown {
            cause: Arc::new(Error::io("replace", &path, error)),
        })
}

fn encode(master: &Key, data: &DataKeys) -> Record {
    let retiring: u32 = match data.retiring {
        None => 0,
        Some(Retiring::Plain) => 1,
        Some(Retiring::Key(_)) => 2,
    };
    let mut record = [&MAGIC[..], &VERSION.to_le_bytes(), &retiring.to_le_bytes()].concat();
    record.extend(master.wrap(&record, &data.active));
    if let Some(Retiring::Key(key)) = &data.retiring {
        record.extend(master.wrap(&record, key));
    }
    record.resize(CHECKSUM_AT, 0);
    record.extend(xxh3_64(&record).to_le_bytes());
    record.try_into().expect("the fields have fixed sizes")
}

/// Returns `None` if the record fails authentication.
fn decode(record: &Record, master: &Key) -> Option<DataKeys> {
    let key_at = |at: usize| {
        let key = master.unwrap_key(&record[..at], &record[at..at + WRAPPED_LEN]);
        key.ok()
    };
    let retiring = match u32_at(record, 12) {
        0 => None,
        1 => Some(Retiring::Plain),
        2 => Some(Retiring::Key(key_at(RETIRING_AT)?)),
        _ => return None,
    };
    let active = key_at(ACTIVE_AT)?;
    Some(DataKeys { active, retiring })
}

fn is_intact(record: &Record) -> bool {
    let (fields, checksum) = record.split_at(CHECKSUM_AT);
    fields.starts_with(&MAGIC) && checksum == xxh3_64(fields).to_le_bytes()
}

fn u32_at(record: &Record, at: usize) -> u32 {
    u32::from_le_bytes(std::array::from_fn(|byte| record[at + byte]))
}
