//! Runs the sans-I/O state machines of the node on Tokio.

mod disk_threads;
mod member;
mod replication;

pub use disk_threads::{DiskThreads, Unfinished};
pub use member::{JoinError, Joining, Member, MemberConfig};
pub use replication::Ring;
