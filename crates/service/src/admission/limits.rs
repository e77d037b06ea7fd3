//! The limits that apply to requests of every protocol.

/// Limits on the resources that requests may use.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum number of reads that block on the disk at the same time.
    pub blocking_reads: usize,
    /// Maximum number of blocking reads that are running or queued.
    pub blocking_queue: usize,
    /// Memory, in bytes, for replication and read repair that continue after the response.
    pub behind_bytes: usize,
}
