//! The rows of [`Table::Fence`] that let an incremental backup find a shard's changes in its log.
//!
//! - The *hold* makes every replica keep the log entries that the next backup will read.
//!   [`BackupHold`] describes its fields.
//! - A *moved* row is never stored. Its deletion marks the log entry in which a collection takes
//!   the place of an existing key, as after a rename. The key's record does not show that.
//!
//! # Format
//! ```text
//! "hold"                    ->  after | cut | stamp | until
//! "moved" | collection id       is only ever deleted, to mark an entry
//! ```

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::{Encoded, encoded_fields};

use super::effects::Effects;
use super::table::Table;
use crate::model::{CollectionId, Revision};

const MOVED_PREFIX: &[u8] = b"moved";

/// Makes every replica keep the entries that the next backup will read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BackupHold {
    /// The entries after this revision stay. It is the base of the backup, which may yet fail.
    pub(crate) after: Revision,
    /// The revision that the backup reads. The hold is void once the log has lost a later entry.
    pub(crate) cut: Revision,
    /// The number by which the next backup recognizes this entry.
    pub(crate) stamp: u64,
    pub(crate) until: UnixMillis,
}

encoded_fields!(BackupHold {
    after,
    cut,
    stamp,
    until
});

impl BackupHold {
    pub(crate) const KEY: &[u8] = b"hold";
    /// The duration of a hold in milliseconds. It suffices for a weekly backup.
    pub(crate) const DURATION_MS: u64 = 8 * 24 * 60 * 60 * 1000;

    pub(crate) fn add_to(self, effects: &mut Effects) {
        let key = Bytes::from_static(Self::KEY);
        effects.put_row(Table::Fence, key, self.to_vec().into());
    }
}

/// Records that the collection `id` takes the place of an existing key, as after a rename. The key's
/// record does not show that, because it keeps its creating revision.
pub(crate) fn mark_moved(effects: &mut Effects, id: CollectionId) {
    let key = [MOVED_PREFIX, &id.row_key(&[])].concat();
    effects.delete_row(Table::Fence, key.into());
}

/// Returns the collection that the deletion of this row of [`Table::Fence`] marks as moved.
pub(crate) fn moved_collection(row_key: &[u8]) -> Option<CollectionId> {
    CollectionId::of_row_key(row_key.strip_prefix(MOVED_PREFIX)?).map(|(id, _)| id)
}
