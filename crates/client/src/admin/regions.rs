//! The description of a region.

use std::time::Duration;

use ringwood_api::json::Seconds;
use serde::{Deserialize, Deserializer};

/// A region, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RegionInfo {
    /// The name.
    pub name: String,
    /// `serving`, `filling` or `tie_breaker`.
    pub state: String,
    /// Whether the responding node is in this region.
    pub local: bool,
    /// The number of replicas of each partition in this region.
    pub replicas: u8,
    /// The number of members.
    pub nodes: usize,
    /// The number of members that the responding node reaches.
    pub nodes_reachable: usize,
    /// The age of the oldest write that a quorum of this region lacks. `None` means unknown.
    #[serde(rename = "lag_seconds", deserialize_with = "seconds")]
    pub lag: Option<Duration>,
    /// The size of the writes that are queued for this region, in bytes.
    pub queued_bytes: u64,
}

fn seconds<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    Ok(Option::<Seconds>::deserialize(from)?.map(|seconds| seconds.0))
}
