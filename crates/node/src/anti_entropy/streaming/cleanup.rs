//! Removes data that anti-entropy has made redundant: tombstones that all replicas have seen, and
//! partitions that have moved to other nodes.

use ringwood_env::UnixMillis;
use ringwood_types::PartitionId;

use super::Streaming;
use crate::error::NodeError;
use crate::storage::{PartitionKey, PurgeProgress, StableClocks};

impl Streaming<'_> {
    /// Purges the tombstones and expired versions that `stable` covers, in the span of a partition
    /// that follows the key `after`. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the store cannot be read or written. A partial purge is harmless.
    pub fn purge(
        &self,
        now: UnixMillis,
        partition: PartitionId,
        stable: &StableClocks,
        after: Option<&PartitionKey>,
    ) -> Result<PurgeProgress, NodeError> {
        self.store
            .purge(partition, &self.catalog.by_id(), stable, after, now)
    }

    /// Durably deletes this node's data of a partition, unless the node is still a replica of it.
    /// Returns whether the data is gone. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the synced write fails. No data has been deleted then.
    pub fn clean_up(&self, partition: PartitionId) -> Result<bool, NodeError> {
        // ORDER: delete the data only after the view no longer lists this replica. A read that misses
        // the data then fails its own `check_still_held`, and does not report the keys as absent.
        if self.node.shared.check_still_held(partition).is_ok() {
            return Ok(false);
        }
        self.store.drop_partition(partition, &self.catalog.by_id())
    }
}
