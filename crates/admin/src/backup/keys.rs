//! Decides whether a job may start, given the backup keys of the nodes.
//!
//! The node that begins a backup encrypts it if it has a backup key. A node that lacks the key must
//! not cause a plain backup, so all healthy nodes confirm the choice before any data is written.
//!
//! A plain backup of an encrypted node needs the consent of an operator (decision 238).

use ringwood_api::error::Code;
use ringwood_backup::Error;
use ringwood_backup::ledger::Schedule;
use ringwood_lsm::EncryptionKey;
use ringwood_service::encryption::invalid_key_file;
use ringwood_service::internals::Backend;
use ringwood_service::{Result, ServiceError};

use super::target::blocking;

/// Reads the backup keys of this node. The list is empty if it has no backup key file.
pub(super) fn read(backend: &Backend) -> Result<Vec<EncryptionKey>> {
    let Some(file) = backend.backup_key_file() else {
        return Ok(Vec::new());
    };
    let keys = blocking(|| file.read_durably()).map_err(|why| invalid_key_file(&why))?;
    Ok(keys.all().to_vec())
}

/// Checks that this node has the key with the id `wanted`, or no key at all if that is `None`.
pub(super) fn check(backend: &Backend, wanted: Option<&str>) -> Result<()> {
    let keys = read(backend)?;
    match wanted {
        None if keys.is_empty() => Ok(()),
        None => Err(Error::PlainUpload.into()),
        Some(id) if keys.iter().any(|key| key.id().to_string() == id) => Ok(()),
        Some(id) => Err(Error::MissingKey {
            object: "the backup".to_owned(),
            key: id.to_owned(),
            has_other_keys: !keys.is_empty(),
        }
        .into()),
    }
}

/// Refuses a plain backup for a schedule that has written encrypted ones. No operator watches a
/// scheduled backup, so a node that was restarted without its key file would go unnoticed.
pub(super) fn check_schedule(schedule: &Schedule, key: Option<&str>) -> Result<()> {
    if key.is_some() || !schedule.is_encrypted {
        return Ok(());
    }
    let detail = "the schedule writes encrypted backups, and the node has no backup key; start all \
                  nodes with --backup-key-file, or set the schedule again to allow plain backups";
    Err(ServiceError::new(Code::BackupKeyMismatch, detail))
}

/// Checks that the data directory of this node is not encrypted.
pub(super) fn check_unencrypted(backend: &Backend) -> Result<()> {
    if backend.node.engine().encryption_status().is_none() {
        return Ok(());
    }
    let detail = "the data directory is encrypted, but there is no backup key, so nothing is backed up; \
                  start all nodes with --backup-key-file, or pass --allow-plain to `backup create` or \
                  `backup schedule`";
    Err(ServiceError::new(Code::BackupKeyMismatch, detail))
}
