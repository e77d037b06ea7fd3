//! Anti-entropy: the background work that makes the replicas of a partition converge.
//!
//! A quorum write can miss a replica, a new replica starts empty, and a disk can lose data without
//! reporting an error. The modules here find and close those gaps:
//!
//! - `streaming` copies the versions that a replica lacks from another replica. Repair, partition
//!   moves and rebuilds all use it.
//! - `scrub` compares stored data by Merkle tree, and so finds losses that the seen-clocks hide.
//! - `scheduler` decides when to stream, repair, scrub, purge tombstones and deliver hints.
//! - `progress` holds the figures that a node reports about this work.

pub(crate) mod progress;
pub(crate) mod scheduler;
pub(crate) mod scrub;
pub(crate) mod streaming;

pub use progress::{InboundStream, RepairBacklog, StreamTotals};
pub(crate) use scrub::history as scrub_history;
pub use scrub::{Scrub, ScrubOutcome, ScrubRequest, ScrubResponse, ScrubSession, ScrubStep};
pub use streaming::{
    BegunPull, Fingerprints, PackedRows, PullRequest, PullResponse, PulledChunk, PushRequest,
    PushResponse, Pusher, RefillPass, RefillRequest, RefillResponse, ReplicaStatus, StatusRequest,
    StatusResponse, StreamEntry, Streaming,
};
