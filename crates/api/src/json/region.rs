//! Bodies of the `/v1/cluster/regions` routes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The regions of the cluster, ordered by name. The list is empty if no node has a region.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RegionsReply(pub Vec<RegionRow>);

/// A region, as seen by the responding node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RegionRow {
    /// The region name.
    pub name: String,
    /// `serving`, `filling` while a new region receives the existing data, or `tie_breaker` for a
    /// region without replicas. Every region starts in that state when its first node joins.
    pub state: String,
    /// Whether the responding node is in this region.
    pub local: bool,
    /// The number of replicas of each partition that the region should store.
    pub replicas: u8,
    /// The number of members in the region.
    pub nodes: usize,
    /// The number of those members that responded within 0.5 s.
    pub nodes_reachable: usize,
    /// The number of those members that vote in the metadata Raft group.
    pub voters: usize,
    /// Partitions that have fewer in-sync replicas in this region than `replicas`, whether or not
    /// their nodes are reachable.
    pub partitions_incomplete: usize,
    /// The age of the oldest write from another region that a quorum of this region lacks, or 0 if
    /// it lacks none. It is `null` if the age is unknown, for example because a node of another
    /// region did not respond.
    pub lag_seconds: Option<f64>,
    /// The highest lag among the nodes that reported one. It equals `lag_seconds` unless that is
    /// `null`, and is then a lower bound.
    pub reported_lag_seconds: f64,
    /// The writes that the responding nodes of other regions have queued for this region.
    pub queued_writes: u64,
    /// The size of those writes, in bytes.
    pub queued_bytes: u64,
}

impl RegionRow {
    /// The state of a region that stores all its replicas and serves clients from them.
    pub const SERVING: &str = "serving";
    /// The state of a new region that is receiving the existing data.
    pub const FILLING: &str = "filling";
    /// The state of a region that has members and stores no data.
    pub const TIE_BREAKER: &str = "tie_breaker";

    /// Returns whether the region has members and none of them responded. The responding node cannot
    /// tell whether they are stopped or the link to them is down.
    #[must_use]
    pub const fn is_unreachable(&self) -> bool {
        self.nodes > 0 && self.nodes_reachable == 0
    }
}
