//! Marks in the catalog, which tell every cluster that a backup is damaged or is being restored.
//!
//! A mark is an empty object, so one listing of the catalog shows all marks. A verification and a
//! restore must also work with a full or read-only target. A mark that cannot be changed is
//! therefore only logged. A cluster's own schedule is safe without marks, because it verifies its
//! new backup and finds its unfinished restores in the ledger.

use bytes::Bytes;
use ringwood_types::PartitionId;

use crate::catalog::{self, State};
use crate::error::{Error, Result};
use crate::id::BackupId;
use crate::layout;
use crate::manifest::Manifest;
use crate::store::{self, Store};

/// The claim of one restore on its backup. No retention limit removes a backup that is held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The URL of the target.
    pub url: String,
    /// The backup.
    pub id: BackupId,
    /// The [token](crate::ledger::Restore::token) of the restore.
    pub token: u64,
}

impl Hold {
    /// Writes the mark, and then checks that the backup still exists. A concurrent prune does the
    /// opposite, so at least one of the two notices the other.
    ///
    /// # Errors
    /// [`Error::UnknownBackup`] if the backup has been removed, or the errors of a read.
    pub async fn place(&self, store: &impl Store) -> Result<()> {
        if let Err(error) = store::put(store, &self.name(), Bytes::new()).await {
            tracing::warn!(id = %self.id, %error, "cannot mark the backup as in use; another cluster may prune it during the restore");
        }
        catalog::read_plan(store, &self.id).await.map(drop)
    }

    /// Removes the mark.
    pub async fn release(&self, store: &impl Store) {
        remove(store, &self.name()).await;
    }

    fn name(&self) -> String {
        format!("{}{:016x}", layout::hold_prefix(&self.id), self.token)
    }
}

/// Records the damage that `error` reports for a partition of a backup. It marks that backup and
/// all others that share the damaged object. Other kinds of errors are ignored.
pub async fn record_damage(
    store: &impl Store,
    manifest: &Manifest,
    partition: PartitionId,
    error: &Error,
) {
    let (Error::Missing { object } | Error::Corrupt { object, .. }) = error else {
        return;
    };
    if let Err(error) = mark_damaged(store, &manifest.id, partition, object).await {
        tracing::warn!(id = %manifest.id, %error, "cannot mark the backup as damaged; take the next backup with --full");
    }
}

async fn mark_damaged(
    store: &impl Store,
    id: &BackupId,
    partition: PartitionId,
    object: &str,
) -> Result<()> {
    store::put(store, &layout::damage_mark(id), Bytes::new()).await?;
    // The latest backup goes first, because the next one would build on it.
    for entry in catalog::list(store).await?.into_iter().rev() {
        if let State::Complete(_, manifest) = &entry.state
            && !entry.marks.is_damaged
            && let Ok(index) = manifest.part(store, partition).await
            && index.objects().any(|(name, _)| name == object)
        {
            store::put(store, &layout::damage_mark(&entry.id), Bytes::new()).await?;
        }
    }
    Ok(())
}

/// Records that a whole backup has passed a verification, for example after a repair of its target.
pub async fn record_intact(store: &impl Store, id: &BackupId) {
    remove(store, &layout::damage_mark(id)).await;
}

async fn remove(store: &impl Store, name: &str) {
    // A read-only target refuses even to delete an object that does not exist.
    if store::exists(store, name).await != Ok(false)
        && let Err(error) = store::delete(store, name).await
    {
        tracing::warn!(%error, "an outdated mark remains in the backup target; delete that object");
    }
}
