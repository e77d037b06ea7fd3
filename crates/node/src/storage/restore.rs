//! Puts versions back that this replica has seen and lost (CAUSALITY rule 23): the one way in for what its clock covers.
//!
//! # Invariants
//! - `mend-1` (10): nothing is put back once anything was purged since it was missed: it may have been deleted meanwhile.

use bytes::Bytes;
use ringwood_lsm::{Batch, Durability, ReadTier};
use ringwood_types::{Object, PartitionId, Record};

use super::export::Told;
use super::partition_store::PartitionStore;
use super::stored_key::StoredKey;
use super::stream_session::KeyAt;
use crate::error::NodeError;
use crate::namespace::Namespace;

impl PartitionStore {
    /// All versions of a key; none where what is stored is no record. Waits for the disk.
    pub(crate) fn held(&self, partition: PartitionId, place: &KeyAt) -> Result<Object, NodeError> {
        let found = self.record(place.namespace, partition, &place.key, ReadTier::Disk)?;
        let held =
            found.map(|found| Object::decode(&Bytes::from_owner(found.value), found.deadline));
        Ok(held.and_then(Result::ok).unwrap_or_default())
    }

    /// Writes what `change` makes of a key, which was judged when the partition was as `then`. Gives whether it did.
    /// Visible on return; what a crash takes of it is found again. Waits for the disk.
    pub(crate) fn mend(
        &self,
        namespace: &Namespace,
        (partition, place): (PartitionId, &KeyAt),
        then: &Told,
        change: impl FnOnce(Object) -> Option<Object>,
    ) -> Result<bool, NodeError> {
        let key = StoredKey::new(place.namespace, partition, &place.key);
        let mut minting = self.mint.lock(&[partition]);
        namespace.check_alive()?;
        let epoch = minting.stint(partition).epoch;
        let seen = minting.seen(partition);
        // INVARIANT mend-1, and compare-1.
        if epoch != then.stint.epoch
            || seen.known().clocks().purged() != then.known.clocks().purged()
            || seen.above(key.as_ref(), None).is_some()
        {
            return Ok(false);
        }
        let mended = change(self.held(partition, place)?).unwrap_or_default();
        let Some(latest) = mended.latest() else {
            return Ok(false);
        };
        let record = match namespace.policy().conflicts.keeps_siblings() {
            true => mended.to_vec(),
            false => Record::of(latest),
        };
        let mut batch = Batch::new();
        batch.put_parts(self.data.id(), key.as_ref(), &[&record], mended.deadline())?;
        minting.hold(latest.version.time, self.db.now());
        let ticket = minting.submit(&self.db, &mut batch, Durability::Buffered)?;
        let seen = minting.seen(partition);
        seen.queue(key.as_ref(), latest.version, true, &ticket);
        drop(minting);
        self.db.finish(ticket)?;
        Ok(true)
    }
}
