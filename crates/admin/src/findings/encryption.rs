//! Detects a key file that would not open the store, a rewrite that is held up, and plain backups
//! of an encrypted node.

use ringwood_api::json::{BackupStatus, EncryptionState, Finding};

use crate::describe::backup::wrote_plain_backup;
use crate::describe::encryption as describe;

const PLAIN_BACKUP: &str = "The data directory is encrypted, but the latest backup is not.";
const PLAIN_BACKUP_ACTION: &str = "Take a new backup. To encrypt it, all nodes need a backup key \
    (--backup-key-file).";

/// Returns the findings for an encrypted node.
pub(super) fn detect(state: &EncryptionState, backups: Option<&BackupStatus>) -> Vec<Finding> {
    let mut jobs = backups.iter().flat_map(|status| &status.jobs);
    let latest = jobs.find(|job| job.kind == "backup" && job.state == "succeeded");
    let plain = latest.filter(|job| wrote_plain_backup(job));
    let plain = plain.map(|_| (PLAIN_BACKUP.to_owned(), PLAIN_BACKUP_ACTION));
    let finding = |(message, action): (String, &str)| Finding {
        message,
        action: action.to_owned(),
        ..Finding::of_kind("encryption")
    };
    describe::problems(state)
        .chain(plain)
        .map(finding)
        .collect()
}
