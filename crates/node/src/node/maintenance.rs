//! Periodic background work of a node: expiry of parked scans and hints, folds of the dot journal,
//! checkpoints, quota measurement, idle flushes, and compaction of namespaces that are at their quota.
//!
//! The node starts no threads for this work. The program that embeds it calls these methods.

use ringwood_env::UnixMillis;
use ringwood_protocol::view::View;
use ringwood_types::PartitionId;

use super::{Node, NodeInner};
use crate::error::NodeError;

/// Runs the periodic work of a node. See [`Node::maintenance`].
#[derive(Clone, Copy, Debug)]
pub struct Maintenance<'a> {
    shared: &'a NodeInner,
}

impl Node {
    /// Returns the interface for periodic background work.
    #[must_use]
    pub fn maintenance(&self) -> Maintenance<'_> {
        Maintenance {
            shared: &self.shared,
        }
    }
}

impl Maintenance<'_> {
    /// Drops expired parked scans and hints, folds the dot journal, takes checkpoints, measures the
    /// namespaces that have a storage quota, and flushes the memtables if the node has become idle.
    ///
    /// Call this about once per second. It may wait for the disk.
    pub fn sweep(self, now: UnixMillis) {
        let NodeInner { catalog, store, .. } = self.shared;
        self.shared.parked.sweep(now);
        if store.majority.is_alone()
            && let Err(error) = store.majority.probation.review(store.db(), store.system())
        {
            tracing::debug!(%error, "cannot review the unconfirmed time; the next sweep tries again");
        }
        if let Err(error) = self.shared.hints.expire(store.majority.for_deletion(now)) {
            tracing::warn!(%error, "failed to drop expired hints");
        }
        // A start on a full disk may have failed to raise the format.
        if self.shared.is_standalone()
            && let Err(error) = self.shared.raise_standalone_format()
        {
            tracing::debug!(%error, "cannot upgrade the format; the next sweep tries again");
        }
        self.fold_journal();
        self.take_checkpoints();
        self.review_holds();
        self.drop_idle_loads();
        let counts = self.shared.counters.read();
        let writes = counts.keys_put + counts.keys_deleted;
        let time = self.shared.clock.monotonic();
        if self.shared.idle.became_idle(writes, time) {
            store.flush_idle();
            (self.shared.on_idle)();
        }
        let mut limited = catalog.by_id();
        limited.iter().for_each(|one| one.share.measure(time));
        limited.retain(|one| one.policy().bytes_max.is_some() && !one.policy().is_strong());
        store.flush_to_reclaim_space(&limited, time);
        if !limited.is_empty() {
            store.measure(&limited);
        }
    }

    /// Discards the unfinished tables of streams and restores that have stopped. This is a part of
    /// [`sweep`](Self::sweep).
    pub fn drop_idle_loads(self) {
        self.shared.loads.drop_idle(self.shared.clock.monotonic());
    }

    /// Folds the dot journal into the stored clocks if it is long enough. This is a part of
    /// [`sweep`](Self::sweep), and may wait for the disk.
    pub fn fold_journal(self) {
        // A node without a view has not passed the rollback check. A fold would store its reserved
        // counters as seen, and so hide a stale disk from the check of the next start.
        if self.shared.view.load().is_some()
            && let Err(error) = self.shared.store.fold_journal()
        {
            tracing::debug!(%error, "failed to fold the dot journal; the next sweep tries again");
        }
    }

    /// Takes the checkpoints from which repairs scan a partition's changes. This is a part of
    /// [`sweep`](Self::sweep).
    pub fn take_checkpoints(self) {
        // A node without a view does not know which of its replicas are in sync.
        if self.shared.view.load().is_some() {
            self.shared.store.take_checkpoints();
        }
    }

    /// Moves the holds that keep deletes for the consumers of changes. This is a part of
    /// [`sweep`](Self::sweep), and may wait for the disk.
    pub fn review_holds(self) {
        if let Err(error) = self.shared.review_holds() {
            tracing::debug!(%error, "cannot move the holds on deletes; the next sweep tries again");
        }
    }

    /// Reclaims space in the namespaces that are at their storage quota or have too little of it
    /// left for an upload, by compacting their tables when that is due. A cluster member first counts
    /// their live data, because a compaction does not remove replicated tombstones.
    ///
    /// This can take a long time. Call it periodically from a dedicated thread.
    pub fn reclaim_space(self) {
        let NodeInner { catalog, store, .. } = self.shared;
        for namespace in catalog.by_id() {
            let limit = namespace.policy().bytes_max.unwrap_or(u64::MAX);
            let (bytes, now) = (&namespace.bytes, self.shared.clock.monotonic());
            if !self.shared.is_standalone() && !namespace.policy().is_strong() {
                store.count_live(&namespace, now);
            }
            let needs_space = match namespace.quota_bytes() >= limit {
                // An estimated size includes memtables. Wait for their flush, which may free enough.
                true => !bytes.has_unflushed_writes(),
                // Puts continue below the quota, so the memtables may never be empty.
                false => namespace.shortage.exists(now) && !bytes.was_just_compacted(now),
            };
            // The size of a strong namespace includes no obsolete data.
            if !needs_space || namespace.policy().is_strong() || bytes.local_bytes() == 0 {
                continue;
            }
            let written = bytes.written();
            // On a full disk the engine runs the compactions that fit on its own.
            if !bytes.is_compaction_due(limit, now) || store.db().is_disk_full() {
                continue;
            }
            match store.compact(&namespace) {
                true => bytes.record_compaction(written, now),
                false => bytes.record_failed_compaction(self.shared.clock.monotonic()),
            }
        }
    }
}

impl NodeInner {
    /// See [`Maintenance::review_holds`].
    pub(crate) fn review_holds(&self) -> Result<(), NodeError> {
        // A node without a view does not know its namespaces and replicas yet.
        if !self.placement().is_known() {
            return Ok(());
        }
        let (store, view) = (&self.store, self.view.load_full());
        let mut partitions = store.ring().partitions().iter();
        let is_single = || partitions.any(|one| self.is_single_replica(view.as_deref(), one));
        let now = store.majority.for_deletion(store.db().now());
        store.review_holds(&self.catalog.by_id(), is_single, now)
    }

    /// Returns whether this node is the only replica from which a partition is read. Unlike a sole
    /// replica, it may have a joining peer.
    pub(crate) fn is_single_replica(&self, view: Option<&View>, partition: PartitionId) -> bool {
        view.map(|view| view.replicas(partition))
            .is_none_or(|all| all.read_set_len() == 1 && all.is_reader(self.identity.node))
    }
}
