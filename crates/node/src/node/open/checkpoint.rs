//! Raises the generations of a standalone node that starts from a checkpoint.
//!
//! The original node may have started later generations under any name after the checkpoint was taken. The
//! first start therefore skips them, as a recovery of a cluster does. A checkpoint needs no mark for this. Each
//! start records the store's identity and its directory, and a checkpoint has new values for both.
//!
//! # Format
//! ```text
//! register "store": identity of the store u128 | directory id u64, or 0 if the file system provides none
//! ```

use std::collections::BTreeSet;

use ringwood_control::topology::{Generation, Topology};
use ringwood_strong::format::STATE_KEYSPACE;
use ringwood_strong::log::{LOG_KEYSPACE, Store};
use ringwood_types::NamespaceId;

use super::super::Node;
use super::super::commit::LocalChange;
use crate::error::NodeError;
use crate::namespace::EtcdRevisions;

const REGISTER: &str = "store";

impl Node {
    /// Durably raises the strong namespaces and the floors of all names, if this is the first start of a
    /// checkpoint as a standalone node. Call it before the node serves. Blocks on disk I/O.
    ///
    /// # Errors
    /// The errors of a read or of a synced write. The node must not serve then, and the next start tries again.
    pub fn skip_generations_of_checkpoint(&self) -> Result<(), NodeError> {
        if !self.is_standalone() {
            return Ok(());
        }
        let (db, report) = (self.engine(), self.engine().open_report());
        let store = db.changes(db.synced()).position().store.to_le_bytes();
        let directory = report.place.unwrap_or_default().to_le_bytes();
        let present = [store.as_slice(), directory.as_slice()].concat();
        let Some(recorded) = self.local_register(REGISTER)? else {
            self.record_store(&present);
            return Ok(());
        };
        // A moved directory keeps the identity, and a repair keeps the directory.
        let is_in_place =
            report.place.is_some() && recorded.ends_with(&directory) && !report.is_set_back;
        if recorded.starts_with(&store) || is_in_place {
            if recorded != present {
                self.record_store(&present);
            }
            return Ok(());
        }
        // ORDER: the record changes last, in one batch with the generations. After a crash before that, the next
        // start repeats all steps.
        self.skip_etcd_revisions()?;
        let lost = self.namespaces_with_lost_shards()?;
        let mut change = LocalChange::begin(&self.shared)?;
        let after = skip_generations(change.before.clone(), &lost);
        change.store_with_register(&after, REGISTER, &present)?;
        tracing::info!(
            generation = self.shared.catalog.highest_generation().get(),
            "started from a checkpoint; strong namespaces continue in a new generation"
        );
        Ok(())
    }

    /// Only logs a failure, because a node must start on a full disk.
    fn record_store(&self, present: &[u8]) {
        if let Err(error) = self.set_local_register(REGISTER, present) {
            tracing::warn!(%error, "cannot record the identity of the store; retrying at the next start");
        }
    }

    /// Stores the maps of etcd's revisions while the generations are still low, so that those revisions stay small.
    fn skip_etcd_revisions(&self) -> Result<(), NodeError> {
        let mut all = match self.local_register(EtcdRevisions::REGISTER)? {
            None => EtcdRevisions::adopt(&self.shared.standalone_topology(), None),
            Some(stored) => match serde_json::from_slice::<EtcdRevisions>(&stored) {
                Ok(all) => all,
                // The requests of etcd's clients fail with this error, so they see no revision.
                Err(_) => return Ok(()),
            },
        };
        all.skip_all_names();
        let value = serde_json::to_vec(&all).expect("the register is JSON");
        self.set_local_register(EtcdRevisions::REGISTER, &value)
    }

    /// Returns the namespaces of which a repair has lost a shard. A new generation would serve it as empty.
    pub(crate) fn namespaces_with_lost_shards(&self) -> Result<BTreeSet<NamespaceId>, NodeError> {
        let db = self.engine();
        let (Ok(state), Ok(log)) = (db.keyspace(STATE_KEYSPACE), db.keyspace(LOG_KEYSPACE)) else {
            return Ok(BTreeSet::new());
        };
        let copies = Store::open(db.clone(), state, log)?.copies()?;
        let lost = copies.iter().filter(|copy| copy.is_lost());
        Ok(lost.map(|copy| copy.group.namespace).collect())
    }
}

/// Takes every name, and every strong namespace that is not in `kept`, beyond [`Generation::LOST_CLUSTER_MARGIN`].
fn skip_generations(before: Topology, kept: &BTreeSet<NamespaceId>) -> Topology {
    let highest = before.groups().highest_generation();
    let next = highest
        .after(Generation::LOST_CLUSTER_MARGIN)
        .unwrap_or(Generation::LAST);
    let floor = Generation::new(next.get() - 1).max(highest);
    // The original node may have dropped a namespace under any name.
    let mut floors = before.floors();
    floors.skip(floor, 0);
    let ids = BTreeSet::from_iter(before.groups().iter().map(|group| group.id.namespace));
    let mut after = before.with_floors(&floors).with_groups(&[], next);
    for &id in ids.difference(kept) {
        after = after.with_generation(id, next);
    }
    after
}
