//! The names and numbers of a store's files.
//!
//! ```text
//! LOCK              locked while a process has the store open; notes the last synced change
//! CURRENT           the format version and the name of the current manifest
//! KEYRING           the wrapped data keys of an encrypted store
//! MANIFEST-000001   the list of tables and log segments
//! 000002.log        a segment of the write-ahead log
//! 000003.sst        a table (SSTable)
//! 000004.vlog       a value log: large values that tables point to
//! RESERVE           an empty file that reserves disk space
//! ```
//! One counter issues all numbers and never reuses them, so a higher number means a newer file.

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use ringwood_env::DiskFile;

/// A large file is synced each time this many bytes have been written. This bounds how long other
/// I/O, especially the log, can wait behind it.
pub(crate) const SYNCED_EVERY: u64 = 4 << 20;
/// Between those syncs, its pages go to the device in slices of this size. The device then works while
/// the next slice is computed, and the log waits for one slice at most.
const WRITEBACK_LEN: u64 = 512 << 10;

/// Sends the slices that the bytes `appended` have completed to the device.
pub(crate) fn write_back(file: &dyn DiskFile, appended: Range<u64>) -> io::Result<()> {
    let mut completed = appended.start / WRITEBACK_LEN..appended.end / WRITEBACK_LEN;
    completed.try_for_each(|slice| file.write_back((slice + 1) * WRITEBACK_LEN))
}

/// The unique number of a file within a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FileNumber(u64);

impl FileNumber {
    pub(crate) const fn new(n: u64) -> Self {
        Self(n)
    }

    #[must_use]
    pub(crate) const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for FileNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:06}", self.0)
    }
}

/// Issues the numbers of a store's files.
///
/// Every manifest record stores the counter, so a number that the manifest mentions is never
/// reissued. Opening a store also skips all numbers that are present in the directory.
#[derive(Debug)]
pub(crate) struct FileNumbers(AtomicU64);

impl FileNumbers {
    pub(crate) const fn starting_at(next: FileNumber) -> Self {
        Self(AtomicU64::new(next.0))
    }

    /// Issues a new number.
    pub(crate) fn issue(&self) -> FileNumber {
        FileNumber(self.0.fetch_add(1, Ordering::Relaxed))
    }

    /// The number that will be issued next.
    pub(crate) fn next(&self) -> FileNumber {
        FileNumber(self.0.load(Ordering::Relaxed))
    }
}

/// The kind of a file in a store's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    Lock,
    Current,
    Keyring,
    Manifest(FileNumber),
    Log(FileNumber),
    Table(FileNumber),
    ValueLog(FileNumber),
    Reserve,
    /// A file that is renamed once it is complete. A crash can leave it behind.
    Temporary,
}

impl FileKind {
    /// The kind of the file at `path`.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        Self::parse(path.file_name()?.to_str()?)
    }

    /// Parses a file name. `None` means that the file is not the engine's and must be left alone.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let number = |digits: &str| {
            let all_digits = digits.len() >= 6 && digits.bytes().all(|byte| byte.is_ascii_digit());
            all_digits
                .then(|| digits.parse().ok().map(FileNumber))
                .flatten()
        };
        match name {
            "LOCK" => Some(Self::Lock),
            "CURRENT" => Some(Self::Current),
            "KEYRING" => Some(Self::Keyring),
            "RESERVE" => Some(Self::Reserve),
            _ if name.ends_with(".tmp") => Some(Self::Temporary),
            _ => {
                if let Some(digits) = name.strip_prefix("MANIFEST-") {
                    number(digits).map(Self::Manifest)
                } else if let Some(digits) = name.strip_suffix(".log") {
                    number(digits).map(Self::Log)
                } else if let Some(digits) = name.strip_suffix(".vlog") {
                    number(digits).map(Self::ValueLog)
                } else {
                    name.strip_suffix(".sst").and_then(number).map(Self::Table)
                }
            }
        }
    }
}

/// Returns whether a file with this name indicates that its directory contains a store, complete or
/// not.
#[must_use]
pub fn is_store_file(name: &str) -> bool {
    use FileKind::{Current, Keyring, Log, Manifest, Table, ValueLog};
    matches!(
        FileKind::parse(name),
        Some(Current | Keyring | Manifest(_) | Log(_) | Table(_) | ValueLog(_))
    )
}

pub(crate) const LOCK: &str = "LOCK";
pub(crate) const CURRENT: &str = "CURRENT";
pub(crate) const KEYRING: &str = "KEYRING";
pub(crate) const RESERVE: &str = "RESERVE";

/// The size of the smallest log segment, for which a full disk must keep room.
pub(crate) const SEGMENT_LEN_MIN: u64 = 256 << 10;
/// The subdirectory in which a repair keeps corrupt files.
pub(crate) const LOST: &str = "lost";

pub(crate) fn manifest_path(directory: &Path, number: FileNumber) -> PathBuf {
    directory.join(format!("MANIFEST-{number}"))
}

pub(crate) fn log_path(directory: &Path, number: FileNumber) -> PathBuf {
    directory.join(format!("{number}.log"))
}

pub(crate) fn table_path(directory: &Path, number: FileNumber) -> PathBuf {
    directory.join(format!("{number}.sst"))
}

pub(crate) fn value_log_path(directory: &Path, number: FileNumber) -> PathBuf {
    directory.join(format!("{number}.vlog"))
}

/// An immutable file written by a flush or a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DataFile {
    Table(FileNumber),
    ValueLog(FileNumber),
}

impl DataFile {
    /// The table or value log at `path`, if it is one.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        match FileKind::of(path)? {
            FileKind::Table(number) => Some(Self::Table(number)),
            FileKind::ValueLog(number) => Some(Self::ValueLog(number)),
            _ => None,
        }
    }

    pub(crate) fn number(self) -> FileNumber {
        match self {
            Self::Table(number) | Self::ValueLog(number) => number,
        }
    }

    pub(crate) fn path(self, directory: &Path) -> PathBuf {
        match self {
            Self::Table(number) => table_path(directory, number),
            Self::ValueLog(number) => value_log_path(directory, number),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip_and_foreign_names_are_not_recognized() {
        let parse = |path: PathBuf| FileKind::parse(path.to_str().unwrap());
        let number = FileNumber::new(1_234_567);
        let here = Path::new("");
        assert_eq!(
            parse(manifest_path(here, number)),
            Some(FileKind::Manifest(number))
        );
        assert_eq!(parse(log_path(here, number)), Some(FileKind::Log(number)));
        assert_eq!(
            parse(table_path(here, number)),
            Some(FileKind::Table(number))
        );
        assert_eq!(FileKind::parse("CURRENT"), Some(FileKind::Current));
        assert_eq!(FileKind::parse("CURRENT.tmp"), Some(FileKind::Temporary));
        for foreign in [
            "notes.txt",
            "12.sst",
            "-00012.log",
            "MANIFEST-",
            "+00001.sst",
            "99999999999999999999.log",
        ] {
            assert_eq!(FileKind::parse(foreign), None, "{foreign}");
        }
    }
}
