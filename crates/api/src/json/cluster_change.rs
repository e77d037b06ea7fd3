//! Bodies of the `/v1/cluster` routes that change membership, placement and settings.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

/// The state of an upgrade after it was held or finished.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UpgradeReply {
    /// Whether the peer protocol and the stored formats are kept until the upgrade is finished.
    pub held: bool,
    /// The recorded version of the peer protocol.
    pub peer_protocol: u16,
    /// The release that introduced this version, such as `0.20.0`.
    pub release: String,
}

/// A rebalancing plan.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PlanReply {
    /// The ring epoch that identifies the plan. Applying it fails if the ring has changed since.
    pub based_on: u64,
    /// The replicas that would move.
    pub moves: Vec<PlannedMove>,
    /// The load of each node before and after the moves.
    pub loads: Vec<LoadRow>,
    /// An estimate of the bytes to stream.
    pub bytes: u64,
    /// The minimum duration of the moves.
    pub seconds: u64,
    /// Partitions that would still have fewer replicas than the replication factor.
    pub short_of_replicas: usize,
    /// Partitions that would still span fewer zones than possible.
    pub short_of_zones: usize,
}

/// One move of a plan.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PlannedMove {
    /// The partition number.
    pub partition: u16,
    /// The source node, or `null` if a missing replica is added.
    pub from: Option<String>,
    /// The target node, or `null` if a surplus replica is removed.
    pub to: Option<String>,
    /// An estimate of the bytes to stream.
    pub bytes: u64,
    /// The reason: `missing`, `leaves`, `dead`, `joins`, `zone`, `balance` or `surplus`.
    pub why: String,
}

/// The effect of a plan on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LoadRow {
    /// The node name.
    pub node: String,
    /// The number of replicas on the node before the plan.
    pub before: usize,
    /// The number of replicas on the node after the plan.
    pub after: usize,
    /// An estimate of the bytes that the node receives.
    pub bytes_in: u64,
    /// An estimate of the bytes that the node sends.
    pub bytes_out: u64,
}

/// The plan to apply.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyBody {
    /// The `based_on` field of the plan. Defaults to the latest plan that this node returned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub based_on: Option<u64>,
}

/// The node that a membership change applies to.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeBody {
    /// The node name or id.
    pub node: String,
    /// Proceed even if partitions end up with fewer replicas than the replication factor. Also
    /// accepted under the name `allow_under_replication`.
    #[serde(default, alias = "allow_under_replication")]
    pub fewer: bool,
}

/// A replacement of one node by another.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceBody {
    /// The name of the node to replace.
    pub old: String,
    /// The name of the node that has joined to take over its partitions.
    pub new: String,
}

/// The result of a cluster change.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ChangeReply {
    /// `decided` if the change was committed, or `unchanged` if it had no effect.
    pub status: String,
    /// The epoch of the cluster after the change.
    pub epoch: u64,
    /// Partitions that are moving or waiting to move.
    pub moves: usize,
}

/// The result of starting an anti-entropy repair of all partitions.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RepairReply {
    /// Always `comparing`.
    pub status: String,
    /// The nodes that were skipped because they are unreachable or busy with a topology change.
    pub away: Vec<String>,
    /// The conditions that keep the repair from covering all data, such as a damaged file. Each
    /// entry includes the recommended action.
    #[serde(default)]
    pub obstacles: Vec<String>,
}

/// The cluster-wide settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SettingsReply {
    /// The replication factor. A smaller cluster keeps one replica on each node. With regions, it is
    /// the sum of `region_replicas`.
    pub replicas: u8,
    /// The number of replicas in each region. Empty if no node has a region.
    #[serde(default)]
    pub region_replicas: BTreeMap<String, u8>,
    /// The lag to another region, in seconds, beyond which a node rejects writes with
    /// `REGION_LAGGING`. 0 means no limit.
    #[serde(default)]
    pub max_lag_seconds: u32,
    /// Seconds between gossip rounds.
    #[schema(value_type = f64)]
    pub gossip_interval: Seconds,
    /// Seconds without a response after which a node is `suspicious`.
    #[schema(value_type = f64)]
    pub suspicion_threshold: Seconds,
    /// Seconds without a response after which a node is `down`.
    #[schema(value_type = f64)]
    pub down_threshold: Seconds,
    /// Seconds without a response after which a node is `permanently_failed` and its partitions are
    /// re-replicated.
    #[schema(value_type = f64)]
    pub permanent_failure_threshold: Seconds,
    /// Seconds for which hints are kept for an unreachable node.
    #[schema(value_type = f64)]
    pub hint_ttl: Seconds,
    /// The maximum size, in bytes, of the hints that a node stores.
    pub max_hints_per_node: u64,
    /// The bytes per second that a node may send, and receive, for partition moves.
    pub streaming_throughput: u64,
    /// How many nodes may be declared permanently failed automatically while re-replication is
    /// still incomplete.
    pub failures_at_once: u32,
    /// Whether a joining node gets its share of the partitions without a manual rebalance.
    #[serde(default)]
    pub auto_rebalance: bool,
    /// Seconds for which a dropped or overwritten namespace stays in the trash. 0 means no trash.
    #[serde(default)]
    #[schema(value_type = f64)]
    pub trash_period: Seconds,
}

/// A change to the cluster-wide settings. Omitted fields keep their values.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingsBody {
    /// The replication factor. With regions, set `region_replicas` instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// The number of replicas in each region. Omitted regions keep their numbers. A region that
    /// gets its first replicas is filled from the existing ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region_replicas: Option<BTreeMap<String, u8>>,
    /// The lag to another region, in seconds, beyond which a node rejects writes. 0 removes the limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_lag_seconds: Option<u32>,
    /// Seconds between gossip rounds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gossip_interval: Option<f64>,
    /// Seconds without a response after which a node is `suspicious`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suspicion_threshold: Option<f64>,
    /// Seconds without a response after which a node is `down`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub down_threshold: Option<f64>,
    /// Seconds without a response after which a node is `permanently_failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub permanent_failure_threshold: Option<f64>,
    /// Seconds for which hints are kept for an unreachable node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hint_ttl: Option<f64>,
    /// The maximum size, in bytes, of the hints that a node stores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_hints_per_node: Option<u64>,
    /// The bytes per second that a node may send, and receive, for partition moves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub streaming_throughput: Option<u64>,
    /// How many nodes may be declared permanently failed automatically at the same time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failures_at_once: Option<u32>,
    /// Whether a joining node gets its share of the partitions without a manual rebalance.
    /// Switching this on also balances the present nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auto_rebalance: Option<bool>,
    /// Seconds for which a dropped or overwritten namespace stays in the trash, up to 365 days. It also
    /// applies to the present entries, and 0 deletes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trash_period: Option<f64>,
}

/// A duration that appears in JSON as seconds: an integer if possible, otherwise a fraction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seconds(pub Duration);

impl Serialize for Seconds {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.subsec_millis() {
            0 => serializer.serialize_u64(self.0.as_secs()),
            // A single division gives the shortest decimal form; `as_secs_f64` rounds twice.
            _ => serializer.serialize_f64(self.0.as_millis() as f64 / 1000.0),
        }
    }
}

impl<'de> Deserialize<'de> for Seconds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let duration = Duration::try_from_secs_f64(f64::deserialize(deserializer)?);
        duration.map(Self).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allow_under_replication_is_an_alias_of_fewer() {
        for name in ["fewer", "allow_under_replication"] {
            let text = format!(r#"{{"node":"a","{name}":true}}"#);
            assert!(serde_json::from_str::<NodeBody>(&text).unwrap().fewer);
        }
    }
}
