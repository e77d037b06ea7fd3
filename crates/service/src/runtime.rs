//! Runs the node's sans-I/O state machines on Tokio.
//!
//! The state machines in `ringwood-node` only return effects. This module supplies their timers,
//! network calls and threads:
//!
//! - `replication` drives the quorum coordinator of each client request, and serves replica
//!   requests.
//! - `member` joins a cluster and runs the cluster task: Raft, gossip, anti-entropy and hinted
//!   handoff.
//! - `strong` runs the driver of strong namespaces: their Raft groups and their requests.
//! - `pubsub` carries published messages to their subscribers.
//! - `tracking` records the keys that Redis clients may have cached.
//! - `faults` finds the faults of the node and its links, for operators.
//! - `catch_up` reports the replicas that are behind, for `can-stop`.
//! - `diagnostics` reports the node's recent work and its events to other nodes.
//! - `redis_listener` holds the `SCAN` cursors, which other nodes ask for too.
//! - `read_rings` reads blocks without occupying a thread.
//! - `disk_threads` runs blocking disk reads with bounded concurrency.

mod catch_up;
mod diagnostics;
mod disk_threads;
mod faults;
mod lane_use;
mod member;
mod pubsub;
mod read_rings;
mod redis_listener;
mod replication;
mod strong;
pub(crate) mod tracking;

pub use catch_up::CatchUpReport;
pub(crate) use diagnostics::Diagnostics;
pub use diagnostics::DiagnosticsRequest;
pub use disk_threads::{DiskJobError, DiskThreads};
pub use faults::Fault;
pub use member::{JoinError, Joining, Member, MemberConfig, Rebuild};
pub(crate) use pubsub::{Hub, Mailbox};
pub(crate) use redis_listener::{RedisListener, RedisRequest, RolesRequest};
pub use replication::ReplicationDriver;
pub use strong::StrongRuntime;
