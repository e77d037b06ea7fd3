//! Detects a key file that would not open the store, a rewrite that is held up, and plain backups
//! of an encrypted node.

use ringwood_api::json::{BackupStatus, EncryptionState, Finding};

use crate::describe::encryption as describe;

const PLAIN_BACKUP: &str = "The data directory is encrypted, but the latest backup is not.";
const PLAIN_BACKUP_ACTION: &str = "Give all nodes a backup key (--backup-key-file), and take a new \
    backup. To keep plain backups, pass --allow-plain to `backup schedule` or `backup create`.";

/// Returns the findings about the keys of an encrypted node.
pub(super) fn detect(state: &EncryptionState) -> impl Iterator<Item = Finding> {
    describe::problems(state).map(|(message, action)| finding(message, action))
}

/// Returns the finding for an encrypted node whose latest backup is plain without an operator's consent.
pub(super) fn plain_backup(backups: Option<&BackupStatus>) -> Option<Finding> {
    let mut jobs = backups?.jobs.iter();
    let latest = jobs.find(|job| job.kind == "backup" && job.state == "succeeded")?;
    let is_unwanted = latest.key_id.is_none() && !latest.allow_plain;
    is_unwanted.then(|| finding(PLAIN_BACKUP.to_owned(), PLAIN_BACKUP_ACTION))
}

fn finding(message: String, action: &str) -> Finding {
    Finding {
        message,
        action: action.to_owned(),
        ..Finding::of_kind("encryption")
    }
}
