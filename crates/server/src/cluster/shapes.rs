//! How the cluster stands in JSON.

use std::collections::BTreeMap;

use ringwood_env::UnixMillis;
use serde::{Deserialize, Serialize, Serializer};
use utoipa::ToSchema;

/// The cluster in numbers. At rest, those that tell of work are 0.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ClusterReply {
    /// Its id; `null` where the node belongs to none.
    pub(super) cluster: Option<String>,
    /// Of the last change of who the nodes are and what each holds.
    pub(super) epoch: u64,
    /// How many there are, by state.
    pub(super) nodes: BTreeMap<&'static str, usize>,
    /// Slices of the ring.
    pub(super) partitions: usize,
    /// Replicas that each should have.
    pub(super) replicas: u8,
    /// Partitions with fewer whole replicas on nodes that answer.
    pub(super) partitions_under_replicated: usize,
    /// Partitions with too few whole replicas to be made whole from: they stay so unless nodes come back with their
    /// disks, or the loss is accepted.
    pub(super) partitions_stuck: usize,
    /// Partitions that are not on the nodes where they are to be.
    pub(super) moves: usize,
    /// Replicas that lost something, and are being filled again.
    pub(super) rebuilding: usize,
    /// Nodes that have told of their hints, repairs and audits just now: what follows is of these together.
    pub(super) nodes_heard: usize,
    /// Writes that wait for replicas that did not take them.
    pub(super) hints_waiting: u64,
    /// Their bytes.
    pub(super) hint_bytes: u64,
    /// How long the one is kept that has waited longest; `null`: none waits.
    pub(super) hint_age_seconds: Option<u64>,
    /// Writes that were not kept, or not any longer, and whose replicas have not been told yet to ask others.
    pub(super) hints_dropped: u64,
    /// How long ago the replica was compared with the others that has waited longest; `null`: one
    /// never was since its node started.
    pub(super) repair_age_seconds: Option<u64>,
    /// The same of audits, which compare all that is held.
    pub(super) audit_age_seconds: Option<u64>,
    /// Keys in which the last audits found replicas to differ, with nothing that says who is right. Logs name them.
    pub(super) keys_disputed: u64,
    /// Who orders the cluster's changes; `null`: nobody known here, so that there can be none now.
    pub(super) leader: Option<String>,
    /// What this node waits for before it answers for data, if that is more than an answer of any other.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) awaits: Option<String>,
    /// Why this node gives nobody up at the moment, if that is so.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) brake: Option<String>,
}

/// All nodes, as this one sees them.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct NodesReply {
    pub(super) nodes: Vec<NodeRow>,
}

/// A node, as another sees it.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct NodeRow {
    pub(super) name: String,
    pub(super) id: String,
    /// `healthy`, `suspicious`, `down`, `permanently_failed` or `removed`.
    pub(super) state: &'static str,
    /// For what reason.
    pub(super) why: String,
    /// Since when, in milliseconds since the Unix epoch, as this node has noticed it.
    pub(super) since: Option<UnixMillis>,
    /// What it says itself is wrong with it, though it answers: a store that has failed, a full disk, that it waits.
    pub(super) trouble: Option<String>,
    /// Whether somebody has had it leave, or removed it, and it is not gone yet.
    pub(super) leaving: bool,
    /// Whether it votes in the metadata group.
    pub(super) votes: bool,
    /// Writes that it keeps for other nodes; `null` where it has not said.
    pub(super) hints_waiting: Option<u64>,
    /// What fails together with it; empty for none.
    pub(super) zone: String,
    /// Its part of everything, relative to the others'.
    pub(super) weight: u32,
    /// Partitions that it has a replica of.
    pub(super) partitions: usize,
    /// Those that it stands first for.
    pub(super) primary: usize,
    /// Where clients reach it.
    pub(super) client_address: String,
    /// Where other nodes reach it.
    pub(super) peer_address: String,
}

/// All partitions, in order.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PartitionsReply {
    pub(super) partitions: Vec<PartitionRow>,
}

/// A slice of the ring, and who holds it.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PartitionRow {
    pub(super) partition: u16,
    /// Of its last change.
    pub(super) epoch: u64,
    /// By name, the primary one first.
    pub(super) replicas: Vec<String>,
    /// Those of them that are being filled again.
    pub(super) rebuilding: Vec<String>,
    pub(super) under_replicated: bool,
}

/// What moves, or is to.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct MovesReply {
    pub(super) moves: Vec<MoveRow>,
    /// Of all moves, and of replicas that are rebuilt; `null`: nothing is being copied.
    pub(super) progress: Option<Progress>,
}

/// How far copying has come.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Progress {
    /// Of what is being copied now.
    pub(super) bytes_copied: u64,
    /// A guess; `null`: there is none yet.
    pub(super) bytes_left: Option<u64>,
    pub(super) bytes_per_second: u64,
    /// At that rate.
    pub(super) seconds_left: Option<u64>,
}

/// A partition on its way.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct MoveRow {
    pub(super) partition: u16,
    /// Who gives it away; `null` where a replica is added.
    pub(super) from: Option<String>,
    /// Who gets it; `null` where one is too many.
    pub(super) to: Option<String>,
    /// `waiting`, `copying`, `copied`, `reading_new`, `cleaning_up` or `going_back`.
    pub(super) stage: &'static str,
    /// While it is being copied.
    pub(super) progress: Option<Progress>,
    /// Where it is to be when all is done, by name.
    pub(super) wanted: Vec<String>,
}

/// Where a key is.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct WhereReply {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<String>,
    /// The key in base64url, where it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key64: Option<String>,
    pub(super) namespace: String,
    pub(super) partition: u16,
    /// Of the partition's last change.
    pub(super) epoch: u64,
    /// The primary one first.
    pub(super) replicas: Vec<Holder>,
}

/// A node that has a key's partition, or is about to.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Holder {
    /// Its name.
    pub(super) node: String,
    /// As in the list of nodes.
    pub(super) state: &'static str,
    /// Whether it is being filled for the first time.
    pub(super) joining: bool,
    /// Whether it lost something, and is being filled again.
    pub(super) rebuilding: bool,
    #[serde(flatten)]
    pub(super) holds: Option<Held>,
}

/// What a replica holds of a key.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct Held {
    /// Of its latest version; `null`: it has none.
    pub(super) version: Option<String>,
    /// Versions that do not know of each other, deletes too.
    pub(super) siblings: usize,
    /// Whether the key is deleted there.
    pub(super) tombstone: bool,
    /// Milliseconds since the Unix epoch.
    pub(super) expires_at: Option<UnixMillis>,
    /// Why it did not say.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) failure: Option<String>,
}

/// What would move.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PlanReply {
    /// Names the plan: it is applied as it was shown, or refused when the ring has changed.
    pub(super) based_on: u64,
    pub(super) moves: Vec<PlannedMove>,
    /// What each node holds before and after.
    pub(super) loads: Vec<LoadRow>,
    /// What has to be sent, about.
    pub(super) bytes: u64,
    /// How long that takes at least.
    pub(super) seconds: u64,
    /// Partitions that would still have fewer replicas than they should.
    pub(super) short_of_replicas: usize,
    /// Partitions that would still be in fewer zones than they could.
    pub(super) short_of_zones: usize,
}

/// A replica that would move.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PlannedMove {
    pub(super) partition: u16,
    /// From here; `null` where one is missing.
    pub(super) from: Option<String>,
    /// To here; `null` where there are too many.
    pub(super) to: Option<String>,
    /// What has to be sent, about.
    pub(super) bytes: u64,
    /// `missing`, `leaves`, `dead`, `joins`, `zone`, `balance` or `surplus`.
    pub(super) why: &'static str,
}

/// What a node holds before a plan and after it.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct LoadRow {
    pub(super) node: String,
    pub(super) before: usize,
    pub(super) after: usize,
    pub(super) bytes_in: u64,
    pub(super) bytes_out: u64,
}

/// Which plan is applied.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ApplyBody {
    /// As the plan said it; without, the last one that this node has shown.
    #[serde(default)]
    pub(super) based_on: Option<u64>,
}

/// A node that goes.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeBody {
    /// Its name.
    pub(super) node: String,
    /// Also where partitions have fewer replicas afterwards than they should.
    #[serde(default)]
    pub(super) fewer: bool,
}

/// A node that takes the place of another.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReplaceBody {
    /// Who goes, by name.
    pub(super) old: String,
    /// Who has joined for it.
    pub(super) new: String,
}

/// A change that the cluster has decided.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ChangeReply {
    /// `decided`; `unchanged` where it was so already.
    pub(super) status: &'static str,
    /// Of the cluster after it.
    pub(super) epoch: u64,
    /// Partitions that move, or are to.
    pub(super) moves: usize,
}

/// Replicas get what they lack from each other.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RepairReply {
    /// `comparing`.
    pub(super) status: &'static str,
    /// Nodes that were not reached, or are busy with a change of the cluster, by name.
    pub(super) away: Vec<String>,
}

/// What is set for the whole cluster.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct SettingsReply {
    /// Replicas of each partition; as many as there are nodes until then.
    pub(super) replicas: u8,
    /// Seconds between two rounds of gossip.
    #[schema(value_type = f64)]
    pub(super) gossip_interval: Seconds,
    /// Seconds of silence after which a node is suspicious.
    #[schema(value_type = f64)]
    pub(super) suspicion_threshold: Seconds,
    /// Seconds of silence after which a node is down.
    #[schema(value_type = f64)]
    pub(super) down_threshold: Seconds,
    /// Seconds of silence after which a node is given up, and its replicas are made anew elsewhere.
    #[schema(value_type = f64)]
    pub(super) permanent_failure_threshold: Seconds,
    /// Seconds that writes are kept for nodes that are away.
    #[schema(value_type = f64)]
    pub(super) hint_ttl: Seconds,
    /// Bytes of them that a node keeps.
    pub(super) max_hints_per_node: u64,
    /// Bytes a second that a node sends, and receives, for moves.
    pub(super) streaming_throughput: u64,
    /// Nodes that may be given up, without a person's word, before their replicas are made anew.
    pub(super) failures_at_once: u32,
}

/// What is to be set otherwise; what is left out stays.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SettingsBody {
    pub(super) replicas: Option<u8>,
    /// Seconds, as all times here.
    pub(super) gossip_interval: Option<f64>,
    pub(super) suspicion_threshold: Option<f64>,
    pub(super) down_threshold: Option<f64>,
    pub(super) permanent_failure_threshold: Option<f64>,
    pub(super) hint_ttl: Option<f64>,
    /// Bytes, as below.
    pub(super) max_hints_per_node: Option<u64>,
    pub(super) streaming_throughput: Option<u64>,
    pub(super) failures_at_once: Option<u32>,
}

/// Milliseconds, which stand in JSON as seconds: whole ones where they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seconds(pub(super) u64);

impl Serialize for Seconds {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 % 1000 {
            0 => serializer.serialize_u64(self.0 / 1000),
            #[expect(
                clippy::cast_precision_loss,
                reason = "a fraction of a second in many years"
            )]
            _ => serializer.serialize_f64(self.0 as f64 / 1000.0),
        }
    }
}
