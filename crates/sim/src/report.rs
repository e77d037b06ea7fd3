//! What happened in a world, in numbers.

/// What came of a world.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// A number that another run of the seed has too.
    pub trace: u64,
    /// Microseconds that passed in it.
    pub lived: u64,
    /// Events.
    pub events: u64,
    /// Requests that clients made.
    pub requests: u64,
    /// Writes that were acknowledged.
    pub applied: u64,
    /// Writes of which nobody knows.
    pub unknown: u64,
    /// Reads that were answered.
    pub read: u64,
    /// Pages of scans that were answered.
    pub listed: u64,
    /// Reads that were answered of keys where concurrent writes stay.
    pub shown: u64,
    /// Writes that were minted more than once.
    pub minted_again: u64,
    /// Times that a node's power went.
    pub crashes: u64,
    /// Disks that were lost.
    pub wiped: u64,
    /// Disks that were older ones.
    pub restored: u64,
    /// Disks that were full for a while.
    pub filled: u64,
    /// Answers that said that a disk had failed.
    pub disk_failed: u64,
    /// Disks in whose tables bits have flipped.
    pub rotten: u64,
    /// Clocks that leapt.
    pub leaps: u64,
    /// Nodes that died, and were removed.
    pub removed: u64,
    /// Nodes that came or went.
    pub changes: u64,
    /// Nodes that were given up without a person's word.
    pub given_up: u64,
    /// Nodes that were given up, and came back.
    pub returned: u64,
    /// Batches that clients asked for.
    pub batches: u64,
    /// Writes that were acknowledged by less than a quorum of replicas.
    pub weak: u64,
    /// Deleted keys that replicas forgot.
    pub purged: u64,
    /// Spans of partitions that were audited.
    pub audited: u64,
    /// Records that replicas lost without a sign.
    pub spoiled: u64,
}
