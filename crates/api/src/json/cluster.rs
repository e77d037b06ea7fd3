//! Bodies of the `/v1/cluster` routes that report the state of the cluster.

pub(super) mod finding;
pub(super) mod protections;
pub(super) mod stopping;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::cluster_shards::ShardsSummary;
use super::fault::{BlockedRow, FaultRow};
use super::region::RegionRow;
use protections::ProtectionsReply;

/// A summary of the cluster. The figures for pending work are 0 in an idle, healthy cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ClusterReply {
    /// The cluster id, or `null` on a standalone node.
    pub cluster: Option<String>,
    /// The epoch of the latest topology change.
    pub epoch: u64,
    /// The number of nodes in each state.
    pub nodes: BTreeMap<String, usize>,
    /// The number of partitions in the ring.
    pub partitions: usize,
    /// The replication factor. With regions, it is the sum over all regions.
    pub replicas: u8,
    /// Partitions with fewer in-sync replicas on reachable nodes than the replication factor.
    pub partitions_under_replicated: usize,
    /// Those of the under-replicated partitions that lack only replicas on nodes in maintenance.
    pub partitions_in_maintenance: usize,
    /// Partitions with too few in-sync replicas to rebuild from. They stay in this state until
    /// nodes return with their disks or an operator accepts the loss.
    pub partitions_stuck: usize,
    /// Partitions without a quorum of in-sync replicas on nodes that responded within 0.5 s. With
    /// regions, only the replicas that serve the responding node's region count.
    pub partitions_unavailable: usize,
    /// The key ranges in which damage may have destroyed acknowledged writes. Reads above the level
    /// `one` fail there until an operator accepts the loss.
    pub doubtful_ranges: Vec<DoubtfulRange>,
    /// The faults of running nodes and of their links, the most serious first.
    pub faults: Vec<FaultRow>,
    /// The work that cannot finish, with its causes. The most urgent comes first.
    pub blocked: Vec<BlockedRow>,
    /// The shards of strong namespaces.
    pub shards: ShardsSummary,
    /// The regions, as in `/v1/cluster/regions`. The field is absent if no node has a region.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionRow>,
    /// Partitions that are moving or waiting to move, including those whose shards still move.
    pub moves: usize,
    /// Whether an automatic rebalance is due. It starts once no node has joined and all nodes have
    /// been healthy for 10 seconds, and no partition is moving or rebuilding.
    pub rebalance_pending: bool,
    /// The version of the peer protocol that the cluster has recorded as supported by every member.
    /// Features of a later version are unavailable.
    pub peer_protocol: u16,
    /// The members that keep `peer_protocol` below the responding node's version, because they run
    /// an earlier release or did not respond within 0.5 s.
    pub upgrade_blocked_by: Vec<String>,
    /// Whether an operator keeps `peer_protocol` and the stored formats, to be able to roll back.
    pub upgrade_held: bool,
    /// The protections that every node must have.
    pub protections: ProtectionsReply,
    /// Replicas that lost data and are being rebuilt.
    pub rebuilding: usize,
    /// The number of nodes that reported the hint, repair and scrub figures below.
    pub nodes_heard: usize,
    /// Hints that are waiting for delivery (hinted handoff).
    pub hints_waiting: u64,
    /// The size of the waiting hints, in bytes.
    pub hint_bytes: u64,
    /// The age of the oldest hint, or `null` if there are no hints.
    pub hint_age_seconds: Option<u64>,
    /// Hints that were dropped and whose target replicas have not yet been told to repair.
    pub hints_dropped: u64,
    /// The longest time since any replica completed an anti-entropy repair, or `null` if a replica
    /// has not completed one since its node started.
    pub repair_age_seconds: Option<u64>,
    /// The longest time since any replica completed a scrub (a Merkle tree comparison of all stored
    /// data), or `null` if a replica has not completed one since its node started.
    pub scrub_age_seconds: Option<u64>,
    /// The former name of `scrub_age_seconds`, with the same value.
    pub audit_age_seconds: Option<u64>,
    /// Keys on which the latest scrubs found replicas to differ, with no way to determine the
    /// correct version. The server logs list them.
    pub keys_disputed: u64,
    /// The leader of the metadata Raft group, or `null` if this node knows of no leader. The
    /// topology cannot change without a leader.
    pub leader: Option<String>,
    /// The condition that keeps this node from serving data, if it needs more than contact with any
    /// other member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub awaits: Option<String>,
    /// The reason why this node has suspended automatic failure declaration, if it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub brake: Option<String>,
}

/// The members of the cluster, as seen by the responding node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct NodesReply {
    /// The nodes, ordered by name.
    pub nodes: Vec<NodeRow>,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct NodeRow {
    /// The node name.
    pub name: String,
    /// The node id.
    pub id: String,
    /// `healthy`, `suspicious`, `down`, `permanently_failed` or `removed`.
    pub state: String,
    /// The reason for the state.
    pub why: String,
    /// When the responding node observed the state change, in milliseconds since the Unix epoch.
    pub since: Option<u64>,
    /// A problem that the node reports about itself, such as a failed store or a full disk.
    pub trouble: Option<String>,
    /// Whether the node is being decommissioned or removed.
    pub leaving: bool,
    /// The end of the node's maintenance window, in milliseconds since the Unix epoch. The field is
    /// absent if the node is not in maintenance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance_until: Option<u64>,
    /// Whether the node is a voter in the metadata Raft group.
    pub votes: bool,
    /// The number of hints that the node stores for other nodes, or `null` if it did not report.
    pub hints_waiting: Option<u64>,
    /// The failure domain of the node. Empty if it has none.
    pub zone: String,
    /// The region of the node. Empty if it has none.
    pub region: String,
    /// `data`, or `coordinator` for a node that stores no data.
    pub role: String,
    /// The node's share of the data, relative to the weights of the other nodes. A coordinator has
    /// the weight 0.
    pub weight: u32,
    /// The number of partitions of which the node is a replica.
    pub partitions: usize,
    /// The number of partitions of which the node is the first replica.
    pub primary: usize,
    /// The address for clients.
    pub client_address: String,
    /// The address for other nodes.
    pub peer_address: String,
}

impl NodeRow {
    /// Returns whether the member serves clients without storing partitions.
    #[must_use]
    pub fn is_coordinator(&self) -> bool {
        self.role == "coordinator"
    }

    /// Returns whether the member has just stopped responding. The failure detector takes seconds to
    /// suspect a node, but its report, which includes the number of hints, is missing at once.
    #[must_use]
    pub fn is_unresponsive(&self, members: &[Self]) -> bool {
        let has_reported = |member: &Self| member.hints_waiting.is_some();
        self.state == "healthy" && !has_reported(self) && members.iter().any(has_reported)
    }

    /// Returns whether a fault in `cluster` concerns the member or one of its links.
    #[must_use]
    pub fn has_fault(&self, cluster: &ClusterReply) -> bool {
        let mut faults = cluster.faults.iter();
        faults.any(|fault| fault.node == self.name || fault.peer.as_ref() == Some(&self.name))
    }
}

/// The partitions of the ring.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PartitionsReply {
    /// The partitions, in ring order.
    pub partitions: Vec<PartitionRow>,
}

/// A partition and its replicas.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PartitionRow {
    /// The partition number.
    pub partition: u16,
    /// The epoch of the latest change to the partition.
    pub epoch: u64,
    /// The names of the replicas, the primary first.
    pub replicas: Vec<String>,
    /// The names of the replicas that are being rebuilt.
    pub rebuilding: Vec<String>,
    /// Whether it has fewer in-sync replicas on reachable nodes than the replication factor.
    pub under_replicated: bool,
}

/// The running and planned partition moves.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct MovesReply {
    /// One row for each partition that is moving or waiting to move.
    pub moves: Vec<MoveRow>,
    /// The combined progress of all moves and rebuilds, or `null` if nothing is being streamed.
    pub progress: Option<Progress>,
}

/// The progress of streaming.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Progress {
    /// The bytes streamed so far.
    pub bytes_copied: u64,
    /// An estimate of the remaining bytes, or `null` if there is none yet.
    pub bytes_left: Option<u64>,
    /// The current rate.
    pub bytes_per_second: u64,
    /// The remaining time at the current rate.
    pub seconds_left: Option<u64>,
}

/// A partition that is moving or waiting to move.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct MoveRow {
    /// The partition number.
    pub partition: u16,
    /// The node that gives up its replica, or `null` if a replica is only added.
    pub from: Option<String>,
    /// The node that receives a replica, or `null` if a surplus replica is only removed.
    pub to: Option<String>,
    /// `waiting`, `copying`, `copied`, `reading_new`, `cleaning_up`, `going_back`, or `moving_shards`
    /// once only the shards of strong namespaces are left to move.
    pub stage: String,
    /// The progress, while the partition is being streamed.
    pub progress: Option<Progress>,
    /// The names of the replicas once all moves of the partition are complete.
    pub wanted: Vec<String>,
}

/// The location of a key.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct WhereReply {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    /// The namespace of the key.
    pub namespace: String,
    /// The partition of the key.
    pub partition: u16,
    /// The shard of the key, in a strong namespace. `partition` is then the shard's home partition,
    /// and the replicas have no versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u16>,
    /// The epoch of the latest change to the partition.
    pub epoch: u64,
    /// The replicas, the primary first.
    pub replicas: Vec<KeyReplica>,
}

/// A current or joining replica of a key's partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = Holder)]
pub struct KeyReplica {
    /// The node name.
    pub node: String,
    /// The region of the node. The field is absent if the node has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub region: String,
    /// The node state, as in the list of nodes.
    pub state: String,
    /// Whether the replica is receiving the partition for the first time.
    pub joining: bool,
    /// Whether the replica lost data and is being rebuilt.
    pub rebuilding: bool,
    /// The replica's copy of the key, if the request asked for versions.
    #[serde(flatten)]
    pub stored: Option<StoredVersion>,
}

/// The state of a key on one replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = Held)]
pub struct StoredVersion {
    /// The latest version, or `null` if the replica has none.
    pub version: Option<String>,
    /// The number of concurrent versions, including tombstones.
    pub siblings: usize,
    /// Whether the key is deleted on this replica.
    pub tombstone: bool,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub expires_at: Option<u64>,
    /// The reason why the replica could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// Keys of one partition or shard that may have lost acknowledged writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DoubtfulRange {
    /// The name of the namespace.
    pub namespace: String,
    /// The partition. Keys of other partitions are not affected, even between the same bounds.
    pub partition: u16,
    /// The shard, in a strong namespace. Keys of other shards are not affected.
    pub shard: Option<u16>,
    /// Whether the range holds chunks of large values instead of keys.
    pub chunks: bool,
    /// The bounds in words. Only an administrator of the whole cluster gets them, and chunks have none.
    pub keys: Option<String>,
}

impl std::fmt::Display for DoubtfulRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let fallback = if self.chunks {
            "chunks of large values"
        } else {
            "some keys"
        };
        let keys = self.keys.as_deref().unwrap_or(fallback);
        if let Some(shard) = self.shard {
            return write!(f, "namespace {}, shard {shard}: {keys}", self.namespace);
        }
        write!(
            f,
            "namespace {}, partition {}: {keys}",
            self.namespace, self.partition
        )
    }
}
