//! Bodies that report the shards of strong namespaces.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::KeyText;

/// A summary of the shards of all strong namespaces.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ShardsSummary {
    /// The number of shards.
    pub count: usize,
    /// Shards for which no node that responded within 0.5 s is the leader.
    pub leaderless: usize,
    /// Shards that have lost a majority of their voters. They have no leader until nodes return with
    /// their disks or an operator accepts the loss.
    pub stuck: usize,
    /// Shards whose voters are being changed to match the replicas of their home partition.
    pub moving: usize,
    /// The most log entries that any follower lacks.
    pub lag_max: u64,
    /// The number of shards that each node leads, by node name.
    pub leaders: BTreeMap<String, usize>,
    /// Shards that are being copied into two new ones.
    pub splitting: usize,
    /// The namespaces with a shard that is too large, and that their policy keeps from splitting.
    pub outgrown: Vec<OutgrownNamespace>,
    /// The percentage of its lifetime budget for splits and merges that a range namespace has used, by
    /// name. It lists only those from 75 on.
    pub split_budgets: BTreeMap<String, usize>,
}

/// A namespace that needs more shards than its policy allows.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct OutgrownNamespace {
    /// The name.
    pub name: String,
    /// The size of its largest shard, in bytes.
    pub bytes: u64,
    /// The limit that it has reached, or `null` if its shards are fixed.
    pub shards_max: Option<usize>,
}

/// The shards of all strong namespaces.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ShardsReply {
    /// The shards, ordered by namespace and number.
    pub shards: Vec<ShardRow>,
}

/// One shard of a strong namespace. The figures are those of its leader, or else of the copy with
/// the most recent log.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ShardRow {
    /// The namespace.
    pub namespace: String,
    /// The number of the shard, from 0.
    pub shard: u16,
    /// `ready`, `moving`, `leaderless` or `stuck`.
    pub state: String,
    /// `serving`; `splitting` while it serves and is copied into two new shards; `merging` while it
    /// and an empty neighbour are replaced; `filling` for the new shards; or `retired` afterwards.
    pub role: String,
    /// The keys of a range shard. Bounds are user data, so only an administrator receives them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bounds: Option<ShardBounds>,
    /// The shard from which this one is being filled.
    pub parent: Option<u16>,
    /// The reason why the latest split or merge of this shard was aborted.
    pub split_failure: Option<String>,
    /// The home partition, whose replicas become the voters and the learners.
    pub partition: u16,
    /// The generation. It increases with a restore, a recovery or an accepted loss.
    pub generation: u16,
    /// The name of the leader, or `null` if none responded within 0.5 s.
    pub leader: Option<String>,
    /// The Raft term. It increases with every election.
    pub term: u64,
    /// The latest committed revision, in decimal.
    pub revision: String,
    /// The names of the voters, as last reported.
    pub voters: Vec<String>,
    /// The names of the voters once the shard has moved, the preferred leader first.
    pub wanted: Vec<String>,
    /// The home of the namespace: a region, or `all`. It is `null` in a cluster without regions.
    pub home: Option<String>,
    /// The names of the nodes that hold a copy without a vote once the shard has moved.
    pub learners: Vec<String>,
    /// The number of log entries that the slowest follower or learner lacks.
    pub lag: u64,
    /// The number of keys.
    pub keys: u64,
    /// The size of the keys and values, in bytes.
    pub bytes: u64,
}

/// The range of keys that a shard owns.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ShardBounds {
    /// The inclusive lower bound. It is empty for the first shard.
    pub start: KeyText,
    /// The exclusive upper bound. The last shard has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<KeyText>,
}
