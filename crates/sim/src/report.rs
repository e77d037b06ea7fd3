//! Statistics of a simulation run.

use crate::strong::Counts;

/// The counters of a run that found no violation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// A hash of all responses and their times. Every run of the same seed has the same hash.
    pub trace: u64,
    /// Simulated time, in microseconds.
    pub lived: u64,
    /// Events processed.
    pub events: u64,
    /// Requests that clients made.
    pub requests: u64,
    /// Writes that were acknowledged.
    pub applied: u64,
    /// Writes with an unknown outcome.
    pub unknown: u64,
    /// Successful reads of last-write-wins keys.
    pub read: u64,
    /// Successful scan pages.
    pub listed: u64,
    /// Successful reads of multi-value keys.
    pub shown: u64,
    /// Writes that were assigned a version more than once.
    pub minted_again: u64,
    /// Simulated power failures.
    pub crashes: u64,
    /// Disks that were lost.
    pub wiped: u64,
    /// Disks that were rolled back to an earlier copy.
    pub restored: u64,
    /// Restored nodes that ran as the only voter, and stopped when they reached the cluster.
    pub diverged: u64,
    /// Disks that were full for a while.
    pub filled: u64,
    /// Replica responses that reported a failed disk.
    pub disk_failed: u64,
    /// Disks with bit flips in their SSTables.
    pub rotten: u64,
    /// Files that were damaged for a node to heal.
    pub files_damaged: u64,
    /// Keys that the cluster reported as possibly lost.
    pub keys_doubted: u64,
    /// Tables and value logs that a node has healed.
    pub files_healed: u64,
    /// Nodes that have set their store aside and were rebuilt.
    pub rebuilt: u64,
    /// Clock jumps.
    pub leaps: u64,
    /// Partial faults in a run with a strong namespace.
    pub partial_faults: u64,
    /// Nodes that failed permanently and were removed.
    pub removed: u64,
    /// Requested joins, leaves and replacements.
    pub changes: u64,
    /// Nodes that were marked permanently failed automatically.
    pub given_up: u64,
    /// Nodes that returned after being marked permanently failed.
    pub returned: u64,
    /// Batches that clients sent.
    pub batches: u64,
    /// Writes that were acknowledged by fewer replicas than a quorum.
    pub weak: u64,
    /// Writes that were acknowledged as intents, without any replica.
    pub ownerless: u64,
    /// Replica requests that shared a batch with another one.
    pub batched: u64,
    /// Reads that received the result of another read.
    pub coalesced: u64,
    /// Scan pages that had no key but a cursor.
    pub empty_pages: u64,
    /// Automatic rebalances that were planned after the cluster had formed.
    pub rebalances: u64,
    /// The times that the operator grew the limited disks, because the data did not fit.
    pub disks_grown: u64,
    /// Tombstones that replicas purged.
    pub purged: u64,
    /// Pages of repairs for which the source read only the changes since a checkpoint.
    pub incremental_scans: u64,
    /// Pages of repairs for which the source read all records.
    pub full_scans: u64,
    /// Key ranges that were scrubbed.
    pub audited: u64,
    /// Records that the simulator silently deleted or corrupted on a replica.
    pub spoiled: u64,
    /// Leftovers of other partitions that were cleaned up during the final scrubs.
    pub leftovers: u64,
    /// Backups that were completed.
    pub backups: u64,
    /// Steps of a series of recovery points that succeeded.
    pub points: u64,
    /// Those of them that had to scan.
    pub points_scanned: u64,
    /// Those of them that needed no new cut.
    pub cuts_renewed: u64,
    /// Points that scanned a shard because it was flushed or loaded.
    pub scans_after_flush: u64,
    /// Points that scanned because the tombstones or the log entries since their base were gone.
    pub scans_after_purge: u64,
    /// Times that a namespace was dropped and created again during the points.
    pub recreations: u64,
    /// Times that an earlier point has overwritten a namespace during the points.
    pub source_restores: u64,
    /// Missed changes that the slow comparison corrected.
    pub keys_healed: u64,
    /// Tasks of backups and prunes that a crash interrupted.
    pub tasks_crashed: u64,
    /// Requests to the object store that failed.
    pub store_failures: u64,
    /// Partitions that were uploaded or restored again after they had succeeded.
    pub partitions_repeated: u64,
    /// Pages of restored rows that a replica staged for its tables.
    pub pages_pushed: u64,
    /// Power failures in the cluster onto which a backup was restored.
    pub restore_crashes: u64,
    /// Restores that switched that cluster to their hidden namespaces.
    pub switches: u64,
    /// Siblings that the restore onto that cluster stored more than once.
    pub duplicate_siblings: u64,
    /// Proposals to force a new generation of a group that had lost its majority.
    pub forced: u64,
    /// Planned switches and changes of mode that a command has completed.
    pub takeovers: u64,
    /// The acknowledged writes of a run with switches.
    pub switched_writes: u64,
    /// Changes that consumers have received.
    pub changes_read: u64,
    /// Rounds over all partitions that consumers have completed.
    pub rounds_of_changes: u64,
    /// The times that a consumer had to start again.
    pub unknown_changes: u64,
    /// Tokens that were revoked.
    pub tokens_revoked: u64,
    /// Changes of tokens that were checked for reaching every node in time.
    pub tokens_spread: u64,
    /// Times that the clients' namespace came back from the trash.
    pub undrops: u64,
    /// Shards whose present generation has renewed an earlier one.
    pub renewed_shards: u64,
    /// Uploads of large values that their clients abandoned.
    pub large_abandoned: u64,
    /// Acknowledged changes of a session's TTL.
    pub extended: u64,
    /// Cuts of the link between the regions.
    pub wan_cuts: u64,
    /// Requests at a local level that began while a link was cut, and succeeded.
    pub local_during_cut: u64,
    /// Writes that were acknowledged in more than one region.
    pub in_every_region: u64,
    /// Whether the first of two regions ended with only two data nodes.
    pub has_small_first_region: bool,
    /// Proposals to move the home of the strong namespace without a loss.
    pub switchovers: u64,
    /// Emergency failovers of the strong namespace that have finished.
    pub failovers: u64,
    /// Splits of shards that have finished.
    pub splits: u64,
    /// Merges of shards that have finished.
    pub merges: u64,
    /// Splits and merges that were aborted.
    pub splits_aborted: u64,
    /// Whether a full disk has aborted a split.
    pub split_lacked_space: bool,
    /// Whether a retired shard has released its rows.
    pub rows_released: bool,
    /// The results of the clients of the strong namespace.
    pub strong: Counts,
}
