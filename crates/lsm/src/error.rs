//! The engine's error type. Each variant documents whether state changed and how to proceed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringwood_env::encryption::KeyId;
use ringwood_env::is_too_many_files;

use crate::key::SeqNo;

/// The result of an engine operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a directory cannot receive a checkpoint.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TargetProblem {
    /// The directory is not empty.
    #[error("the directory is not empty")]
    NotEmpty,
    /// The path, or one of its parents, is a file.
    #[error("the path is not a directory")]
    NotADirectory,
    /// The path is inside the store's own directory, possibly through a symbolic link.
    #[error("the path is inside the store's own directory")]
    InsideTheStore,
    /// The parent directory does not exist. It is not created, because the path may be mistyped.
    #[error("the parent directory does not exist; create it first")]
    NoParent,
    /// The operating system returned an error.
    #[error(transparent)]
    Refused(Arc<io::Error>),
}

/// The reason why a store's keys do not allow an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncryptionProblem {
    /// The store is encrypted, and the options have no key.
    #[error("is encrypted, and no master key was given")]
    MissingKey,
    /// None of the given keys is the store's master key.
    #[error("is encrypted with master key {needed}, but the given key is {given}")]
    WrongKey {
        /// The id of the store's master key.
        needed: KeyId,
        /// The id of the master key in the options.
        given: KeyId,
    },
    /// The store is not encrypted; see
    /// [`Encryption::encrypt_existing`](crate::Encryption::encrypt_existing).
    #[error("is not encrypted")]
    NotEncrypted,
    /// The store is encrypted, and the file with its data keys is missing.
    #[error(
        "is encrypted, but its file KEYRING is missing; put that file back, or restore a backup"
    )]
    KeyringMissing,
    /// Both copies of the data keys are corrupt.
    #[error("has a corrupt file KEYRING; replace that file by a copy, or restore a backup")]
    KeyringCorrupt,
    /// The manifest needs a data key that the file `KEYRING` does not have.
    #[error(
        "needs a data key that its file KEYRING lacks; that file or the manifest is outdated or belongs to another store"
    )]
    KeyringMismatch,
    /// The data key cannot be rotated until the previous rewrite is complete.
    #[error("is still being rewritten with its current data key; retry when that is complete")]
    RewriteInProgress,
}

/// The error of an engine operation.
///
/// Clones are cheap, because one failed log write is reported to every writer in its commit group.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An operating system call failed. The data is unchanged. Whether a retry helps depends on the
    /// cause.
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// The attempted operation, as a verb.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: Arc<io::Error>,
    },

    /// Stored bytes differ from the bytes that were written. Nothing was changed, and other keys
    /// remain readable. [`repair`](crate::repair()) salvages the intact data.
    #[error(transparent)]
    Corruption(#[from] Corruption),

    /// An earlier write or sync failed, so the state of unsynced bytes is unknown. The store
    /// rejects writes until it is reopened. Reads continue.
    #[error(
        "the store rejects writes because of an earlier failure ({cause}); fix the cause and reopen the store"
    )]
    Failed {
        /// The original failure.
        cause: Arc<Error>,
    },

    /// The disk failed while this write was being logged. The write may or may not be present after
    /// the store is reopened.
    #[error("the outcome of the write is unknown: {cause}")]
    OutcomeUnknown {
        /// The failure.
        cause: Arc<Error>,
    },

    /// There is no disk space for new data. The write was not applied. Reads and deletes continue,
    /// and writes resume automatically when space is available.
    #[error("the disk of {} is full; free some space or delete keys, which works while there is space to log the deletes", path.display())]
    DiskFull {
        /// The store's directory.
        path: PathBuf,
    },

    /// Writes are stalled because background work is too far behind. The write was not applied;
    /// retry later.
    #[error("writes are stalled until flushes and compactions catch up; retry later")]
    Stalled,

    /// Writes are stalled on background work that keeps failing, for example because a table cannot
    /// be read. The write was not applied, and reads continue.
    ///
    /// Writes resume when the cause is fixed. A corrupt table requires [`repair`](crate::repair()).
    #[error("writes are stalled because background work keeps failing: {cause}")]
    Blocked {
        /// The most recent failure.
        cause: Arc<Error>,
    },

    /// A memory-only read needs the disk. Retry with [`ReadTier::Disk`](crate::ReadTier::Disk).
    #[error("the data is not in memory, and the read may not use the disk")]
    WouldBlock,

    /// The store is already open, in this process or in another one.
    #[error("{} is in use by another process", path.display())]
    Locked {
        /// The lock file.
        path: PathBuf,
    },

    /// The directory contains no store, and the options do not allow creating one.
    #[error("there is no store in {}", path.display())]
    NotFound {
        /// The directory.
        path: PathBuf,
    },

    /// The store uses a format version that this build cannot read.
    #[error("{} has format {found}, this build reads {supported}", path.display())]
    UnsupportedFormat {
        /// The file that records the version.
        path: PathBuf,
        /// The version in the file.
        found: u32,
        /// The newest version that this build reads.
        supported: u32,
    },

    /// A keyspace with this name already exists.
    #[error("keyspace {name:?} already exists")]
    KeyspaceExists {
        /// The keyspace's name.
        name: String,
    },

    /// The keyspace was never created, or was dropped.
    #[error("keyspace {name:?} does not exist")]
    NoSuchKeyspace {
        /// The keyspace's name.
        name: String,
    },

    /// A keyspace id, snapshot or job belongs to another store, or dates from before this store was
    /// reopened. The operation had no effect.
    #[error("the {what} belongs to another store, or dates from before this store was reopened")]
    OfAnotherStore {
        /// The kind of handle: `"keyspace"`, `"snapshot"` or `"job"`.
        what: &'static str,
    },

    /// An update was started inside another update of the same store, on the same thread. Two
    /// threads that did this could deadlock. The inner update changed nothing.
    #[error("an update cannot be started inside another update")]
    NestedUpdate,

    /// The target directory cannot receive a checkpoint. Nothing was created, and the store remains
    /// usable.
    #[error("cannot create a checkpoint in {}: {problem}", path.display())]
    CheckpointTarget {
        /// The target directory.
        path: PathBuf,
        /// The reason why it is unsuitable.
        problem: TargetProblem,
    },

    /// A checkpoint failed. The partial copy was removed, and the store remains usable.
    #[error("the checkpoint in {} failed: {cause}", path.display())]
    CheckpointNotMade {
        /// The target directory.
        path: PathBuf,
        /// The failure.
        cause: Arc<Error>,
    },

    /// The key is longer than [`MAX_KEY_LEN`](crate::MAX_KEY_LEN).
    #[error("the key has {len} bytes; the limit is {limit}")]
    KeyTooLarge {
        /// Its length in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },

    /// The value is longer than [`MAX_VALUE_LEN`](crate::MAX_VALUE_LEN).
    #[error("the value has {len} bytes; the limit is {limit}")]
    ValueTooLarge {
        /// Its length in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },

    /// The batch does not fit in a log segment; see
    /// [`Options::log_segment_len`](crate::Options::log_segment_len).
    #[error("the batch has {len} bytes; the limit is {limit}")]
    BatchTooLarge {
        /// Its length in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },

    /// The start of a range is greater than its end.
    #[error("the start of the range is greater than its end")]
    InvertedRange,

    /// An option has an invalid value.
    #[error("option {option}: {why}")]
    InvalidOption {
        /// The option's name.
        option: &'static str,
        /// The requirement that the value violates.
        why: &'static str,
    },

    /// A thread of the store panicked, which is a bug in the engine. Acknowledged writes are safe.
    #[error("thread {thread} panicked; this is a bug, please report it with the panic message")]
    Panicked {
        /// The thread's name.
        thread: String,
    },

    /// The store was opened with [`Options::read_only`](crate::Options::read_only). Nothing was changed.
    #[error("the store is open for reading only")]
    ReadOnly,

    /// The changes after a position are unknown. The position is not part of this store's history, or
    /// the log that a change feed needs was released or is corrupt. Read a snapshot and continue from
    /// there. [`Keyspace::changes_since`](crate::Keyspace::changes_since) lists further causes.
    #[error("the changes after sequence number {} are no longer known; start again from a snapshot, and for a change feed consider a larger log_len_kept", after.get())]
    ChangesGone {
        /// The sequence number of the position.
        after: SeqNo,
    },

    /// The store was closed.
    #[error("the store is closed")]
    Closed,

    /// A key is missing or wrong, or the store's keys do not allow the operation. Nothing was
    /// changed.
    #[error("the store in {} {problem}", path.display())]
    Encryption {
        /// The store's directory.
        path: PathBuf,
        /// The reason.
        problem: EncryptionProblem,
    },

    /// A key does not sort after the previous key of its ingestion. The row was not added.
    #[error("the keys of an ingestion must be added in ascending order, each of them once")]
    KeyOutOfOrder,

    /// Another open backfill covers some of the same keys. Nothing was changed.
    #[error("another backfill of these keys is in progress; commit or drop it first")]
    BackfillInProgress,
}

impl Error {
    /// Wraps an I/O error with the operation and the path.
    pub(crate) fn io(operation: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io {
            operation,
            path: path.to_owned(),
            source: Arc::new(source),
        }
    }

    pub(crate) fn encryption(directory: &Path, problem: EncryptionProblem) -> Self {
        let path = directory.to_owned();
        Self::Encryption { path, problem }
    }

    /// Whether the cause is a missing permission or file descriptor. Such an error is not evidence
    /// of corruption.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Io { source, .. }
            if source.kind() == io::ErrorKind::PermissionDenied || is_too_many_files(source))
    }

    /// Returns whether the error was caused by a full disk or an exceeded quota.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::DiskFull { .. } => true,
            Self::Blocked { cause } => cause.is_disk_full(),
            Self::Io { source, .. } => {
                matches!(
                    source.kind(),
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
                )
            }
            _ => false,
        }
    }
}

/// The location and kind of corrupt data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} is corrupt at byte {offset}: {kind}", file.display())]
pub struct Corruption {
    /// The file.
    pub file: PathBuf,
    /// Byte offset at which the corrupt part starts. In an encrypted table or value log, it counts
    /// decrypted bytes.
    pub offset: u64,
    /// The kind of corruption.
    pub kind: CorruptionKind,
}

/// The kind of a [`Corruption`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CorruptionKind {
    /// The bytes do not match their checksum.
    #[error("the checksum does not match")]
    Checksum,
    /// One byte of a record is wrong, and its original value was recovered from the checksum.
    #[error("one byte differs from the value that was written")]
    ChangedByte,
    /// The file ends inside a record.
    #[error("the file ends too early")]
    Truncated,
    /// The file does not begin or end with its magic number.
    #[error("the magic number is wrong for this file type")]
    Magic,
    /// The bytes match their checksum but cannot be decoded.
    #[error("the content cannot be decoded")]
    Encoding,
    /// Entries are not in order.
    #[error("the entries are out of order")]
    Order,
    /// A required file is missing.
    #[error("the file is missing")]
    MissingFile,
    /// The file is intact, but it is not the file that the store wrote under this name.
    #[error("the file was replaced by a different file")]
    Foreign,
    /// The disk returns an error for these bytes.
    #[error("the disk returned a read error")]
    Unreadable,
    /// A synced record on which later records depend is missing.
    #[error("a synced record is missing")]
    MissingRecord,
    /// In an encrypted store, the bytes were altered, or were not encrypted with the store's keys.
    #[error("the bytes were altered, or were not encrypted with this store's keys")]
    Authentication,
    /// The log ends with a bad record that the lock file notes as synced.
    #[error(
        "the last synced record is damaged; if these files were restored from a copy, delete LOCK"
    )]
    SyncedTail,
}

impl Corruption {
    /// Describes corruption in `file` at byte `offset`.
    pub(crate) fn new(file: &Path, offset: u64, kind: CorruptionKind) -> Self {
        Self {
            file: file.to_owned(),
            offset,
            kind,
        }
    }
}
