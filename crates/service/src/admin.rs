//! The administrative operations: namespaces, tokens, the cluster, and the node itself.
//!
//! | Handle | Operations |
//! |---|---|
//! | [`Namespaces`] | Create, list, change and drop namespaces; move their homes and split their shards |
//! | [`Tokens`] | Create, list and revoke issued tokens |
//! | [`ClusterView`] | Report nodes, regions, partitions, shards, moves, settings and the location of a key |
//! | [`ClusterControl`] | Rebalance, decommission, remove and replace nodes; remove regions; start a repair; hold and finish an upgrade |
//! | [`Status`] | Report this node's state, readiness and metrics, and the cluster's hot keys, history, events and quotas |
//! | [`Maintenance`] | Verify and compact this node's store, and take a checkpoint |
//! | [`Encryption`] | Rotate the master key and the data key of this node |
//!
//! A cluster operation starts from a `ClusterSnapshot`, an immutable copy of this node's view of
//! the cluster. A standalone node presents itself as a cluster of one.

mod cluster_metrics;
mod commit;
mod control;
mod encryption;
mod faults;
mod history;
mod homes;
mod hot_keys;
mod locate;
mod maintenance;
mod namespaces;
mod plan;
mod progress;
mod quotas;
mod regions;
mod repair;
mod ring;
mod settings;
mod shard_metrics;
mod shards;
mod snapshot;
mod splits;
mod status;
mod tokens;
mod view;

pub(crate) use commit::{commit, wait_for_peers};
pub use control::ClusterControl;
pub use encryption::Encryption;
pub(crate) use encryption::follow_key_file;
pub(crate) use maintenance::MaintenanceSlot;
pub use maintenance::{Maintenance, damage, verify_reply};
pub use namespaces::Namespaces;
pub(crate) use namespaces::{DataType, SCRIPTS_NAMESPACE};
pub(crate) use plan::LatestPlan;
pub(crate) use settings::describe as describe_settings;
pub(crate) use splits::plan_growth;
pub use status::Status;
pub(crate) use status::observe_events;
pub use tokens::Tokens;
pub use view::ClusterView;
