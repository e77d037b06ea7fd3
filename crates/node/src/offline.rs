//! Tools that work on the data directory of a stopped node: forcing a new cluster, marking a copy
//! as up to date, resetting the clock, decoding stored keys, and reading a whole cluster.

pub(crate) mod force_new_cluster;
mod lost_records;
pub(crate) mod recovery_plan;
pub(crate) mod reset_clock;
mod splits;
pub(crate) mod stopped_cluster;
pub(crate) mod time_in_use;
pub(crate) mod user_key;

pub use crate::node::expiry_filters;
pub use force_new_cluster::{OfflineMember, mark_lost_revisions};
pub use lost_records::{is_derived_data, mark_lost_shards};
pub use recovery_plan::{RecoveryError, RecoveryPlan};
pub use reset_clock::reset_clock;
pub use stopped_cluster::{Copies, StoppedCluster, StoppedClusterError};
pub use time_in_use::TimeInUse;
pub use user_key::{UserKey, UserKeys};
