//! Bodies of `/v1/namespaces` and `/v1/trash`.
//!
//! The types that contain a policy are generic over its type `P`. The server substitutes the
//! policy type of the node, which has the same JSON form and validates the values.
//!
//! [`Policy`] and [`PolicyChange`] are typed views for Rust clients. The server takes its fields and
//! their schemas from the node, so a new field belongs here only if a client's code uses it.

pub(super) mod etcd_import;
pub(super) mod mode;
pub(super) mod standby;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::Seconds;

use super::strict_json::object;

/// A namespace to create.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(bound = "")]
#[serde(
    deny_unknown_fields,
    bound(deserialize = "P: Deserialize<'de> + Default")
)]
pub struct CreateBody<P = Map<String, Value>> {
    /// 1 to 63 characters from `a-z`, `0-9`, `.`, `_` and `-`, starting with a letter or digit.
    pub name: String,
    /// The policy. Omitted fields get their defaults.
    #[serde(default, deserialize_with = "object")]
    #[schema(value_type = Policy)]
    pub policy: P,
    /// The home of a strong namespace: the region whose replicas vote, or `all` to spread the voters
    /// over three regions. The default is the region of the node that gets the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// For a standby: the `tenant` of its source, or an empty string if that has none. By default, the
    /// namespace inherits no scripts or functions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

/// A namespace.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(bound = "")]
pub struct NamespaceReply<P = Policy> {
    /// The name.
    pub name: String,
    /// An opaque identifier. A namespace that is created again or restored gets another one, and an
    /// undrop keeps it. Older servers omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// Selects the Redis scripts and functions of the tokens that are limited to this namespace, together
    /// with the name. It is absent if the name alone does so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The policy.
    #[schema(value_type = Policy)]
    pub policy: P,
    /// The home of a strong namespace: a region, or `all`. It is absent in a cluster without regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// The present number of shards, if they split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<u32>,
    /// The number of changes of the role. Older servers omit it.
    #[serde(default)]
    pub term: u64,
    /// Decides who may write the namespace. Older servers omit it.
    #[serde(default)]
    pub role: standby::NamespaceRole,
    /// The position of a standby's feeder, without its state. Absent if this node cannot read it now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<standby::PositionReply>,
}

/// One step in a round that splits each shard of a namespace once.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SplitBody {
    /// Only shards with a lower number are split. By default, all present shards are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub below: Option<u32>,
}

/// The progress of a round of splits. Repeat the request with `below` until the round is `done`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SplitReply {
    /// The value of `below` that continues this round.
    pub below: u32,
    /// The present number of shards.
    pub shards: u32,
    /// The shards that are splitting.
    pub running: Vec<u16>,
    /// The shards that a later request may split.
    pub waiting: Vec<UnsplitShard>,
    /// The shards that cannot split.
    pub skipped: Vec<UnsplitShard>,
    /// Whether no shard is running or waiting.
    pub done: bool,
}

/// A shard whose split has not started.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UnsplitShard {
    /// The number of the shard.
    pub shard: u16,
    /// The reason, in words.
    pub reason: String,
}

/// A new home for a strong namespace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HomeBody {
    /// The region whose replicas shall vote, or `all`.
    pub region: String,
    /// Whether a shard that cannot reach a majority of its voters continues from its most advanced
    /// surviving copy. Acknowledged writes that this copy lacks are lost. Stop the nodes of the old
    /// home first.
    #[serde(default)]
    pub accept_loss: bool,
}

/// A committed change of the home of a strong namespace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct HomeReply {
    /// The name of the namespace.
    pub name: String,
    /// The new home. The shards move their votes there in the background.
    pub home: String,
    /// The shards that have started a new generation, and may have lost acknowledged writes.
    pub forced_shards: Vec<u16>,
}

/// One page of the list of namespaces.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(bound = "")]
pub struct NamespaceList<P = Policy> {
    /// The namespaces, ordered by name.
    #[schema(value_type = Vec<NamespaceReply>)]
    pub namespaces: Vec<NamespaceReply<P>>,
    /// The cursor for the next page, or `null` on the last page.
    pub cursor: Option<String>,
}

/// A namespace that was dropped.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DropReply {
    /// The name.
    pub name: String,
    /// Always `dropped`.
    pub status: String,
    /// The end of its period in the trash, in Unix milliseconds. Absent if it was deleted at once, or
    /// if a node is short of space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_until: Option<u64>,
    /// The nodes whose disks have no room for the trash. They can delete the namespace at any moment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub short_of_space: Vec<String>,
}

/// The trash, which keeps dropped and overwritten namespaces.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TrashReply {
    /// The setting `trash_period`, in seconds. 0 means that the trash is off.
    #[schema(value_type = f64)]
    pub period: Seconds,
    /// The entries, newest first.
    pub namespaces: Vec<DroppedNamespace>,
    /// The nodes whose disks have no room for the trash. They can delete an entry at any moment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub short_of_space: Vec<String>,
}

/// A namespace in the trash.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DroppedNamespace {
    /// The id, which distinguishes the entries that have the same name.
    pub id: u32,
    /// The name that the namespace had.
    pub name: String,
    /// `eventual` or `strong`.
    pub mode: String,
    /// `drop`, or `restore` if a restore has overwritten the namespace.
    pub cause: String,
    /// The time of the drop, in Unix milliseconds.
    pub dropped_at: u64,
    /// The end of its period, in Unix milliseconds. A shortage of room deletes it earlier.
    pub kept_until: u64,
    /// The estimated number of keys, or `null` if no node has reported it.
    pub keys: Option<u64>,
    /// The estimated size of one copy in bytes, or `null` if no node has reported it.
    pub bytes: Option<u64>,
}

/// A request to bring a namespace back from the trash.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UndropBody {
    /// The entry. The default is the newest one with the name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<u32>,
    /// Another name for the namespace.
    #[serde(rename = "as", skip_serializing_if = "Option::is_none")]
    pub new_name: Option<String>,
    /// Whether a namespace that has the name goes to the trash, in the same commit.
    #[serde(default)]
    pub replace: bool,
    /// With `replace`: whether the tokens of the replaced namespace pass to the one that returns.
    /// Otherwise they are revoked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_tokens: bool,
}

/// The entries that were deleted from the trash.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PurgeReply {
    /// The name that they had.
    pub name: String,
    /// Their ids, oldest first.
    pub purged: Vec<u32>,
}

/// The policy of a namespace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Policy {
    /// The consistency mode: `eventual` or `strong`. Only `ringwood namespace set --mode` changes it.
    pub mode: String,
    /// The initial shards of a strong namespace: a power of two, up to the number of partitions.
    /// The default is 1. Fixed at creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards: Option<u32>,
    /// How a strong namespace divides its keys: `hash` (the default) or `range`, which implies
    /// `auto_split`. Fixed at creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitioning: Option<String>,
    /// Whether the shards of a strong namespace split. It cannot be turned off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auto_split: Option<bool>,
    /// The number of shards at which splits stop. The default is 256.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards_max: Option<u32>,
    /// The size in bytes above which a shard splits. The default is 4 GiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub split_bytes: Option<u64>,
    /// How long a strong namespace keeps its changes for watches, in seconds. The default is 300.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history_seconds: Option<u64>,
    /// How long a strong namespace keeps past versions, in seconds. By default, it keeps none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_versions_seconds: Option<u64>,
    /// How long the change feed can continue a cursor, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_changes_seconds: Option<u64>,
    /// The replication factor. It always equals the replication factor of the cluster.
    pub replicas: u8,
    /// How concurrent writes are resolved: `lww`, `siblings`, `pn-counter`, `g-counter`, `or-set`,
    /// `g-set` or `lww-register`. Fixed at creation.
    pub conflicts: String,
    /// The part of a key that is hashed to choose its partition or shard.
    pub routing: String,
    /// The time to live, in seconds, of a value that is written without one.
    pub default_ttl: Option<u64>,
    /// When a write is acknowledged: `synced` or `buffered`.
    pub durability: String,
    /// The consistency level of reads that specify none: `one`, `quorum`, `each-quorum` or `all`.
    /// If the field is absent, they use a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_consistency: Option<String>,
    /// The consistency level of writes that specify none: `one`, `quorum`, `each-quorum` or `all`.
    /// If the field is absent, they use a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_consistency: Option<String>,
    /// Whether hints count towards the write quorum (sloppy quorum).
    pub sloppy: bool,
    /// The maximum size of a value, in bytes.
    pub value_len_max: Option<u64>,
    /// The rate limit. Each item of a batch counts as one request.
    pub requests_per_second: Option<u64>,
    /// The approximate storage quota, in bytes. Puts are rejected once it is reached.
    pub bytes_max: Option<u64>,
    /// Whether a strong namespace deletes old keys at its quota, instead of rejecting puts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub evict: Option<bool>,
    /// Whether eviction deletes only keys that have a time to live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub evict_volatile: Option<bool>,
    /// Whether the namespace refuses to be dropped, flushed or overwritten by a restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protected: Option<bool>,
    /// The Redis setting `notify-keyspace-events`, which `CONFIG SET` changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keyspace_events: Option<String>,
    /// `redis` if the Redis listener created the namespace. The field is read-only, and is ignored in
    /// a request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
}

/// A change to the policy of a namespace. Omitted fields keep their values.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PolicyChange {
    /// How long a strong namespace keeps its changes for watches, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history_seconds: Option<u64>,
    /// How long the change feed can continue a cursor in seconds, or `null` for no window.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<u64>)]
    pub keep_changes_seconds: Option<Option<u64>>,
    /// The default time to live in seconds, or `null` for no expiry.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<u64>)]
    pub default_ttl: Option<Option<u64>>,
    /// `synced` or `buffered`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub durability: Option<String>,
    /// The default level of reads: `one`, `quorum`, `each-quorum` or `all`. `null` restores the
    /// quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<String>)]
    pub read_consistency: Option<Option<String>>,
    /// The default level of writes: `one`, `quorum`, `each-quorum` or `all`. `null` restores the
    /// quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<String>)]
    pub write_consistency: Option<Option<String>>,
    /// Whether hints count towards the write quorum (sloppy quorum).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sloppy: Option<bool>,
    /// The maximum size of a value in bytes, or `null` for the limit of the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<u64>)]
    pub value_len_max: Option<Option<u64>>,
    /// The rate limit, or `null` for no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<u64>)]
    pub requests_per_second: Option<Option<u64>>,
    /// The storage quota in bytes, or `null` for no quota.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<u64>)]
    pub bytes_max: Option<Option<u64>>,
    /// Whether a strong namespace deletes old keys at its quota, instead of rejecting puts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub evict: Option<bool>,
    /// Whether the namespace refuses to be dropped, flushed or overwritten by a restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protected: Option<bool>,
    /// Whether the shards of a strong namespace split. It cannot be turned off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auto_split: Option<bool>,
    /// The number of shards at which splits stop. The default is 256.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards_max: Option<u32>,
    /// The size in bytes above which a shard splits. The default is 4 GiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub split_bytes: Option<u64>,
}

/// Distinguishes a field that is `null` from a field that is omitted.
fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    field: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(field).map(Some)
}
