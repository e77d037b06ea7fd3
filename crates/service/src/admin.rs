//! The administration that data requests depend on. `ringwood-admin` has all other administration.
//!
//! [`Namespaces`] finds, creates, changes and drops namespaces, moves their homes and splits their
//! shards. It is here because the first counter, set or Redis database creates its namespace.
//!
//! A cluster operation starts from a [`ClusterSnapshot`], an immutable copy of this node's view of
//! the cluster. A standalone node presents itself as a cluster of one.

mod commit;
mod etcd_revisions;
mod homes;
mod namespaces;
mod positions;
mod shards;
mod snapshot;
mod splits;

pub use commit::{Committed, change_metadata, commit, wait_for_peers};
pub use etcd_revisions::RevisionRegister;
pub(crate) use namespaces::{DataType, describe_role};
pub use namespaces::{ETCD_NAMESPACE, Namespaces, SCRIPTS_NAMESPACE};
pub use positions::Positions;
pub use shards::ShardReports;
pub use snapshot::{ClusterSnapshot, is_departing};
pub use splits::collect_loads;
pub(crate) use splits::plan_growth;
