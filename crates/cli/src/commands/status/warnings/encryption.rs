//! Detects a key file that would not open the store, a rewrite that is held up, and plain backups
//! of an encrypted node.

use ringwood_api::json::{BackupStatus, EncryptionState};

use crate::commands::backup::describe::wrote_plain_backup;
use crate::commands::encryption::describe;

use super::Warning;

const PLAIN_BACKUP: &str = "The data directory is encrypted, but the latest backup is not.";
const PLAIN_BACKUP_ACTION: &str = "Take a new backup. To encrypt it, all nodes need a backup key \
    (--backup-key-file).";

/// Returns the warnings for an encrypted node.
pub(super) fn detect(state: &EncryptionState, backups: Option<&BackupStatus>) -> Vec<Warning> {
    let mut jobs = backups.iter().flat_map(|status| &status.jobs);
    let latest = jobs.find(|job| job.kind == "backup" && job.state == "succeeded");
    let plain = latest.filter(|job| wrote_plain_backup(job));
    let plain = plain.map(|_| (PLAIN_BACKUP.to_owned(), PLAIN_BACKUP_ACTION));
    let warning = |(message, action): (String, &str)| Warning {
        severe: false,
        message,
        action: action.to_owned(),
    };
    describe::problems(state)
        .chain(plain)
        .map(warning)
        .collect()
}
