//! [`DirectReads`]: read-only programs that run on the caller's thread, past the driver.
//!
//! A sole member usually stores an entry and its rows in one batch, and the engine shows a batch only
//! once it is as durable as requested. The engine's rows are then the committed state, and a read of
//! them is linearizable without the driver.
//!
//! A copy offers its rows while that holds and no transaction is prepared. It reviews the offer at the
//! end of each turn, before any response or message of the turn leaves the driver (`group-7`).

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_protocol::topology::GroupId;
use ringwood_types::NamespaceId;

use crate::model::Program;
use crate::shard::DirectReader;

/// The shards of a node that any thread may read. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct DirectReads(Arc<RwLock<BTreeMap<GroupId, DirectReader>>>);

impl DirectReads {
    /// Runs a read-only `program` without waiting, and returns its output. Returns `None` if the
    /// driver must run it. `seed` should differ between calls.
    #[must_use]
    pub fn run(
        &self,
        namespace: NamespaceId,
        program: &Program,
        now: impl FnOnce() -> UnixMillis,
        seed: u64,
    ) -> Option<Vec<Bytes>> {
        let shard = program.is_read_only.then(|| program.shard.get())?;
        // The lock is held during the run, so no read outlasts the offer.
        let readers = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let reader = readers.get(&GroupId { namespace, shard })?;
        reader.run(program, now(), seed)
    }

    pub(super) fn offer(&self, group: GroupId, reader: DirectReader) -> Offer {
        let mut readers = self.0.write().unwrap_or_else(PoisonError::into_inner);
        readers.insert(group, reader);
        Offer(self.clone(), group)
    }
}

/// Withdraws the rows of a copy from direct reads when it is dropped.
#[derive(Debug)]
pub(super) struct Offer(DirectReads, GroupId);

impl Drop for Offer {
    fn drop(&mut self) {
        let Self(DirectReads(readers), group) = self;
        let mut readers = readers.write().unwrap_or_else(PoisonError::into_inner);
        readers.remove(group);
    }
}
