//! The limits that apply to requests of every protocol.

/// Limits on the resources that requests may use.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum size of a value, in bytes. Adapters enforce it while they read a request.
    pub value_len: usize,
    /// Maximum size of a streamed value, in bytes. Large values are off unless it exceeds
    /// `value_len`.
    pub object_len: u64,
    /// Maximum encoded size of a batch, in bytes. Adapters enforce it while they read a request.
    pub batch_len: usize,
    /// Memory for one run of a Redis script, in bytes. 0 turns scripts off.
    pub script_bytes: usize,
    /// Maximum number of requests in flight.
    pub requests: usize,
    /// Maximum number of reads that block on the disk at the same time.
    pub blocking_reads: usize,
    /// Maximum number of blocking reads that are running or queued.
    pub blocking_queue: usize,
    /// Memory, in bytes, for replication and read repair that continue after the response.
    /// Gets that wait for replicas may use half as much again, and messages for subscribers as much.
    pub behind_bytes: usize,
}

impl Limits {
    /// Returns the limit, in bytes, of each kind of queue that a stalled shard or peer fills. The
    /// minimum leaves room for other messages beside the largest log entry.
    pub(crate) fn queue_bytes(&self) -> usize {
        2 * self.behind_bytes.clamp(12 << 20, 64 << 20)
    }

    /// Returns the size of the largest value of a raw or streamed put, in bytes.
    pub fn streamed_len_max(&self) -> u64 {
        self.object_len.max(self.value_len as u64)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            value_len: 1 << 20,
            object_len: 5 << 30,
            script_bytes: 64 << 20,
            batch_len: 8 << 20,
            requests: 5120,
            blocking_reads: 32,
            blocking_queue: 2048,
            behind_bytes: 80 << 20,
        }
    }
}
