//! One request, over the replicas of its partition: a value that the task of the request owns, drives
//! and drops.
//!
//! [`replicas`] says who they are, [`Standing`] how they are, [`quorum`] how many answers are enough,
//! [`Failure`] why one does not come. [`write`](mod@write) and [`read`] are the machines.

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
pub use replicas::{Members, NoReplicaSet, Nodes, Part, REPLICAS_MAX, Replica, ReplicaSet, Stage};
pub use tally::{Impossible, Level, ReadQuorum, WriteQuorum};
pub use targets::{Attempt, Health, Standing};
pub use write::Write;
