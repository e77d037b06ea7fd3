//! The errors of backup jobs. Each names the object, backup or key that caused it.

use std::time::{Duration, UNIX_EPOCH};

use ringwood_env::UnixMillis;

use crate::id::BackupId;

/// The result of a step of a backup job.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a step of a backup job failed. Complete backups are unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The object store failed or refused a request.
    #[error("cannot {action} {object}: {cause}")]
    Store {
        /// The operation, such as `read`.
        action: &'static str,
        /// The name of the object, or the prefix of a listing.
        object: String,
        /// The store's explanation.
        cause: String,
        /// Whether the same request may succeed later.
        is_transient: bool,
    },

    /// An object that a backup refers to does not exist.
    #[error("the object {object} is missing")]
    Missing {
        /// The name of the object.
        object: String,
    },

    /// An object differs from the bytes that were written.
    #[error("the object {object} is corrupt: {why}")]
    Corrupt {
        /// The name of the object.
        object: String,
        /// The check that failed.
        why: String,
    },

    /// A newer version of Ringwood wrote the object.
    #[error(
        "{object} has backup format {found}, and this version reads format {supported}; upgrade Ringwood"
    )]
    NewerFormat {
        /// The name of the object.
        object: String,
        /// The format of the object.
        found: u32,
        /// The newest format that this version reads.
        supported: u32,
    },

    /// An object is encrypted with a key that this node does not have.
    #[error("{object} is encrypted with the backup key {key}, {}", match .has_other_keys {
        true => "which is not in the backup key file; add that key to the end of the file",
        false => "and no backup key is configured; give the key file with --backup-key-file",
    })]
    MissingKey {
        /// The name of the object.
        object: String,
        /// The id of the key.
        key: String,
        /// Whether the node has any backup key.
        has_other_keys: bool,
    },

    /// A node that has a backup key was asked to write a plain backup.
    #[error(
        "this node has a backup key, so it refuses to write a backup that is not encrypted; give \
         all nodes the same --backup-key-file"
    )]
    PlainUpload,

    /// The backup or point that was selected without an id is plain, so a node that has a backup key
    /// cannot authenticate it.
    #[error(
        "the selected backup, {0}, is not encrypted, so the backup key cannot authenticate it; to \
         use it anyway, name it by its id"
    )]
    PlainLatest(BackupId),

    /// The target holds no complete backup.
    #[error("the target holds no complete backup")]
    NoBackups,

    /// The target holds backups of several clusters. The list has the latest match of each cluster. A
    /// cluster that cannot restore the requested time is left out.
    #[error(
        "the target holds backups of several clusters, so name one by its id; {}",
        shown_matches(.0)
    )]
    SeveralClusters(Vec<BackupId>),

    /// The backup that was selected without an id is a rescue that lacks partitions.
    #[error(
        "the selected backup, {0}, was rescued without some partitions; name a backup by its id"
    )]
    Partial(BackupId),

    /// The backup or point that was selected without an id holds a namespace that was only partly restored.
    #[error(
        "the selected backup, {0}, was taken while a restore was unfinished, so it may lack keys; name \
         a backup by its id"
    )]
    HalfRestored(BackupId),

    /// The backup or point that was selected without an id is dated far ahead of this node's clock.
    #[error(
        "the selected backup, {0}, is dated more than an hour ahead of this node's clock, so it may not \
         be the latest one and may lack keys with a TTL; check the clock, or name a backup by its id"
    )]
    DatedAhead(BackupId),

    /// A wrong clock hides which of two backups is the latest.
    #[error(
        "a wrong clock has dated a backup in the target, so either {0} or {1} may be the latest one; \
         name a backup by its id"
    )]
    UncertainOrder(BackupId, BackupId),

    /// A restore without an id would pass over a newer backup or recovery point.
    #[error(
        "nothing was restored, because the newer backup {newer} {why}. The newest state that can be \
         restored is older; to restore it, pass `--id {older}`"
    )]
    NewerUnusable {
        /// The newer backup, or the base of the newer points.
        newer: BackupId,
        /// The state of that backup, as the rest of a sentence.
        why: &'static str,
        /// The backup or the point that was selected.
        older: BackupId,
    },

    /// The backup has a value that the restoring cluster would refuse.
    #[error(
        "the backup has a value of {len} bytes, and this node accepts at most {limit}; raise \
         `limits.value_len` on all nodes"
    )]
    ValueTooLarge {
        /// The size of the value.
        len: usize,
        /// The limit of the node.
        limit: usize,
    },

    /// The target holds no backup with this id.
    #[error("the target holds no backup {0}")]
    UnknownBackup(BackupId),

    /// The backup is running or was interrupted.
    #[error("backup {0} is not complete")]
    Incomplete(BackupId),

    /// The backup was cancelled or pruned before it was committed.
    #[error("backup {0} was removed from the target before it was complete")]
    Withdrawn(BackupId),

    /// Prune cannot tell which objects a damaged backup needs, so it deletes none.
    #[error(
        "no space was freed, because the objects of backup {id} cannot be identified: {cause}. \
         To give up that backup, prune with `--id {id}`"
    )]
    Unprunable {
        /// The damaged backup.
        id: BackupId,
        /// The damage.
        cause: Box<Self>,
    },

    /// A prune would leave only damaged backups in place of one that it removes.
    #[error(
        "no backup was pruned, because no intact backup would replace {id}: backup {damaged} is \
         damaged. Take a new backup, or remove the damaged one with `--id {damaged}`"
    )]
    NoIntactSurvivor {
        /// The backup that would be removed.
        id: BackupId,
        /// The latest of the backups that would remain.
        damaged: BackupId,
    },

    /// No recovery point covers the requested time.
    #[error(
        "the target cannot restore the time {}; {}. To restore a backup instead, pass an id from \
         `ringwood backup list` with `--id`",
        shown_time(*.time),
        shown_windows(.windows)
    )]
    OutsideWindows {
        /// The requested time.
        time: UnixMillis,
        /// The first and the last time of each window.
        windows: Vec<(UnixMillis, UnixMillis)>,
    },

    /// A prune names a backup that recovery points need.
    #[error(
        "no backup was pruned, because backup {0} is the base of recovery points; to remove them \
         too, add `--with-points`"
    )]
    HasPoints(BackupId),

    /// A recovery point lacks the work of a node.
    #[error("the recovery point is incomplete: {why}")]
    IncompletePoint {
        /// The missing work.
        why: String,
    },

    /// A read or write of the cluster's data failed.
    #[error("cannot {action}: {cause}")]
    Cluster {
        /// The operation, with its namespace and key.
        action: String,
        /// The error of the request.
        cause: String,
        /// Whether the same request may succeed later.
        is_transient: bool,
    },

    /// A shard of this strong namespace has lost its snapshot of the cut.
    #[error("a shard of the strong namespace {name:?} lost its snapshot in a restart or a move")]
    CutLost {
        /// The id of the namespace.
        namespace: u32,
        /// Its name.
        name: String,
    },

    /// A chunk of a large value does not exist.
    #[error(
        "the large value of \"{key}\" in {namespace:?} lacks a chunk, so it cannot be backed up; \
         write the key again, or delete it"
    )]
    ChunkMissing {
        /// The name of the namespace.
        namespace: String,
        /// The start of the key, escaped.
        key: String,
    },

    /// The job has ended, or the partition was assigned to another node.
    #[error("the node lost its assignment")]
    Revoked,
}

fn shown_matches(ids: &[BackupId]) -> String {
    let shown = Vec::from_iter(ids.iter().map(BackupId::to_string)).join(", ");
    match ids {
        [_] => format!("only one cluster has a match for this request, which is {shown}"),
        _ => format!("their latest matches for this request are {shown}"),
    }
}

/// The number of windows that an error shows.
const WINDOWS_SHOWN: usize = 10;

fn shown_time(time: UnixMillis) -> impl std::fmt::Display {
    let time = Duration::from_millis(time.min(crate::id::LAST_TIME));
    humantime::format_rfc3339_millis(UNIX_EPOCH + time)
}

fn shown_windows(windows: &[(UnixMillis, UnixMillis)]) -> String {
    let hidden = windows.len().saturating_sub(WINDOWS_SHOWN);
    let show = |&(from, until): &_| format!("from {} to {}", shown_time(from), shown_time(until));
    let shown = Vec::from_iter(windows[hidden..].iter().map(show)).join(", and ");
    match (windows.len(), hidden) {
        (0, _) => {
            "it has no window of recovery points, and no backup from before that time".to_owned()
        }
        (1, _) => format!("its window is {shown}"),
        (_, 0) => format!("its windows are {shown}"),
        _ => format!("its latest windows are {shown}; `ringwood backup list` shows {hidden} more"),
    }
}

/// The number of bytes of a key that an error shows.
const KEY_SHOWN: usize = 100;

/// The words and the quotation mark that precede a key in a message.
const KEY_OPENINGS: [&str; 2] = ["key \"", "large value of \""];

/// Replaces the user's keys in the text of an [`Error`] with an ellipsis. It works on text, because
/// workers and the ledger pass errors on as text, also those of earlier releases.
#[must_use]
pub fn without_keys(message: &str) -> String {
    let (mut shown, mut rest) = (String::new(), message.chars());
    while let Some(next) = rest.next() {
        shown.push(next);
        if KEY_OPENINGS.iter().any(|opening| shown.ends_with(opening)) {
            while rest.find(|one| matches!(one, '"' | '\\')) == Some('\\') {
                rest.next();
            }
            shown.push_str("…\"");
        }
    }
    shown
}

/// Escapes the start of a key for a message, in which it must follow one of the [`KEY_OPENINGS`].
pub(crate) fn shown_key(key: &[u8]) -> String {
    key[..key.len().min(KEY_SHOWN)].escape_ascii().to_string()
}

impl Error {
    /// Returns whether the step may succeed if it is repeated.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Store { is_transient, .. } | Self::Cluster { is_transient, .. } => *is_transient,
            Self::CutLost { .. } | Self::IncompletePoint { .. } | Self::Revoked => true,
            _ => false,
        }
    }

    /// Returns whether a stored object is missing or cannot be decoded.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Missing { .. } | Self::Corrupt { .. } | Self::NewerFormat { .. }
        )
    }

    /// Returns the name of the object that is missing or corrupt.
    pub(crate) fn damaged_object(&self) -> Option<&str> {
        match self {
            Self::Missing { object } | Self::Corrupt { object, .. } => Some(object),
            _ => None,
        }
    }

    /// Turns damage to an object that nothing uses yet into a failed write, which can be repeated.
    pub(crate) fn after_write(self) -> Self {
        match self.damaged_object() {
            Some(object) => Self::Store {
                action: "write",
                object: object.to_owned(),
                cause: format!("after the write, {self}"),
                is_transient: true,
            },
            None => self,
        }
    }

    pub(crate) fn corrupt(object: &str, why: impl ToString) -> Self {
        Self::Corrupt {
            object: object.to_owned(),
            why: why.to_string(),
        }
    }
}
