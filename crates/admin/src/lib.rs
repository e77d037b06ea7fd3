//! The administrative operations of a Ringwood node, independent of any protocol.
//!
//! No data request runs this code. It builds on `ringwood-service`, and passes the same gate.
//! [`Admin`] returns these handles:
//!
//! | Handle | Operations |
//! |---|---|
//! | [`Tokens`] | Create, list and revoke issued tokens |
//! | [`ClusterView`] | Report nodes, regions, partitions, shards, moves, settings and the location of a key |
//! | [`ClusterControl`] | Rebalance, decommission, remove and replace nodes; remove regions; start a repair; hold and finish an upgrade |
//! | [`Stopping`] | Check whether nodes can stop, and start and end their maintenance |
//! | [`Status`] | Report this node's state, readiness and metrics, and the cluster's hot keys, history, events and quotas |
//! | [`Findings`](findings::Findings) | List the conditions that need an operator |
//! | [`Maintenance`] | Verify and compact this node's store, and take a checkpoint |
//! | [`ModeChanges`] | Create the copy that gives a namespace another mode, and swap the two |
//! | [`Encryption`] | Rotate the master key and the data key of this node |
//! | [`Backups`](backup::Backups) | Back up and restore the cluster |

mod admin;
pub mod backup;
mod cluster;
pub mod describe;
mod diagnostics;
mod encryption;
pub mod findings;
mod maintenance;
mod mode_change;
mod operations;
mod protections;
mod standbys;
mod status;
mod tokens;

pub use admin::Admin;
pub use cluster::{ClusterControl, ClusterView, Stopping};
pub use encryption::Encryption;
pub use maintenance::{Maintenance, damage, verify_reply};
pub use mode_change::ModeChanges;
pub use operations::{Guarded, Pending};
pub use protections::Waivers;
pub use status::Status;
pub use tokens::Tokens;
