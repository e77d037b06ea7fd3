//! Finds out what is held here of incarnations that are closed, where a run has broken off, or a disk is an older one:
//! then more may be held than was seen, and who could tell may be gone. Nothing of them is settled before that is clear
//! (CAUSALITY rule 14).

use std::ops::ControlFlow;
use std::sync::{Arc, TryLockError};

use bytes::Bytes;
use ringwood_lsm::{Batch, Durability, Iter};
use ringwood_types::{Clock, Dot, Object, PartitionId, RecordHead};

use super::partition_store::PartitionStore;
use crate::error::NodeError;
use crate::namespace::Namespace;

impl PartitionStore {
    /// Looks at all that is held of a partition, where that is needed and nobody else is about it. Durable on return.
    /// Waits for the disk.
    pub(crate) fn take_stock(
        &self,
        partition: PartitionId,
        namespaces: &[Arc<Namespace>],
    ) -> Result<(), NodeError> {
        let mut minting = self.mint.lock(&[partition]);
        let stint = minting.stint(partition);
        let seen = minting.seen(partition);
        let (unclear, unnoted) = (seen.known().unclear(), seen.unnoted());
        drop(minting);
        // Who joins or is rebuilt learns nearly all of it from others.
        if unclear.is_empty() || !stint.is_whole {
            return Ok(());
        }
        let _alone = match self.stocktaking.try_lock() {
            Ok(alone) => alone,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => return Ok(()),
        };
        // ORDER: what was queued by now becomes visible, and then all is looked at.
        let (_, ticket) = self.say(partition)?;
        self.db.finish(ticket)?;
        let snapshot = self.db.snapshot();
        let mut held = Clock::new();
        let mut add = |dot: Dot| {
            if unclear.contains(&dot.incarnation) {
                held.add(dot);
            }
        };
        let visit = |_: &Arc<Namespace>, iter: &Iter| -> Result<_, NodeError> {
            let damaged = |cause| NodeError::DamagedRecord { partition, cause };
            match Object::is_stored(iter.value()) {
                true => {
                    let stored = Bytes::from_owner(iter.pin_value());
                    let object = Object::decode(&stored, None).map_err(damaged)?;
                    object.siblings().iter().for_each(|one| add(one.dot()));
                }
                false => add(RecordHead::decode(iter.value())
                    .map_err(damaged)?
                    .version
                    .dot),
            }
            Ok(ControlFlow::Continue(()))
        };
        self.walk(namespaces, partition, None, &snapshot, visit)?;
        let mut minting = self.mint.lock(&[partition]);
        let is_same = minting.stint(partition).incarnation == stint.incarnation;
        let seen = minting.seen(partition);
        // INVARIANT seen-3. Otherwise the next one finds out.
        if !is_same || seen.unnoted() != unnoted {
            return Ok(());
        }
        let known = seen.known().cleared(&unclear, &held);
        let mut batch = Batch::new().essential();
        known.write(&self.system, partition, &mut batch)?;
        seen.know(known);
        let ticket = minting.submit(&self.db, &mut batch, Durability::Synced)?;
        drop(minting);
        self.db.finish(ticket)?;
        Ok(())
    }
}
