//! Coordinators of quorum reads and writes.
//!
//! A coordinator is a state machine for one request on one partition. The caller creates
//! it, drives it and drops it. [`write`](mod@write) replicates a write and stores hints. [`read`]
//! merges the replicas' responses and performs read repair.
//!
//! Both start from [`ReplicaTargets`], which combines the [`replicas`] with their health. [`tally`]
//! computes the quorum sizes, and [`Failure`] describes a failed request to one replica.

mod failure;
#[cfg(feature = "plant")]
pub mod injected_bugs;
#[cfg(not(feature = "plant"))]
mod injected_bugs;
pub mod read;
pub mod tally;
mod targets;
pub mod write;

use crate::replicas;

pub use failure::Failure;
#[cfg(feature = "plant")]
pub use injected_bugs as plant;
pub use read::Read;
pub use replicas::{
    InvalidReplicaSet, Members, Nodes, Part, REPLICAS_MAX, RegionId, Replica, ReplicaSet, Stage,
};
pub use tally::{Impossible, Level, ReadQuorum, WriteQuorum};
pub use targets::{Attempt, Health, ReplicaTargets};
pub use write::Write;
