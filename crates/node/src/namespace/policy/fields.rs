//! The table of policy fields. `row` explains its syntax.
//!
//! The JSON form of a policy is both the HTTP representation and the stored format. A release rejects
//! a policy with a field that it does not know. A new field must therefore be omitted while it has its
//! default, and must name the `feature` that permits other values.

use ringwood_control::topology::{Feature, GROUPS_MAX};
use ringwood_lsm::Durability;
use ringwood_types::Routing;
use serde::{Deserialize, Serialize};

use super::row::FieldAccess::{Hidden, Reported, Tenant};
use super::row::FieldKind::{self, Bytes, Choice, Count, Rate, Seconds, Switch, Text};
use super::row::FieldScope::{Eventual, Splitting, Strong};
use super::row::{NewValue, PolicyField, policy_fields};
use super::values::{
    ConflictPolicy, Creator, DefaultLevel, DurabilityName, Mode, Partitioning, StoredRole,
    routing_name,
};
use crate::namespace::quota::REQUESTS_PER_SECOND_MAX;

/// The maximum time to live in seconds: 100 years of 365.25 days.
pub const TTL_SECONDS_MAX: i64 = 3_155_760_000;

pub(super) const HISTORY_SECONDS_DEFAULT: u64 = 300;
const HISTORY_SECONDS_MAX: u64 = 2_592_000;
/// This many shards keep the cursor of a watch near 3 KB.
pub(super) const SHARDS_MAX_DEFAULT: u32 = 256;
pub(super) const SPLIT_BYTES_DEFAULT: u64 = 4 << 30;

const LEVEL: FieldKind = Choice(&["one", "quorum", "each-quorum", "all"]);
const MAJORITY: &str = "a strong namespace always writes to a majority; omit this field";

policy_fields! {
    /// The consistency mode: `eventual` or `strong`. Only `ringwood namespace set --mode` changes it.
    mode: Mode = Mode::Eventual, { kind: Choice(&["eventual", "strong"]) }

    /// The initial shards of a strong namespace: a power of two, up to the number of partitions.
    /// The default is 1. Fixed at creation.
    #[serde(skip_serializing_if = "is_default")]
    shards: Option<u32> = None, {
        kind: Count, scope: Strong,
        range: Some((0..=GROUPS_MAX as u64, "must not exceed the number of partitions, and never 4096")),
    }

    /// Whether the shards of a strong namespace split. It cannot be turned off.
    #[serde(skip_serializing_if = "is_default")]
    auto_split: bool = false, change(bool) {
        kind: Switch, scope: Strong,
    }

    /// How a strong namespace divides its keys: `hash` (the default) or `range`, which implies
    /// `auto_split`. Fixed at creation.
    #[serde(skip_serializing_if = "is_default")]
    partitioning: Partitioning = Partitioning::Hash, { kind: Choice(&["hash", "range"]), scope: Strong }

    /// The number of shards at which splits stop. The default is 256.
    #[serde(skip_serializing_if = "is_default")]
    shards_max: Option<u32> = None, change(u32) {
        kind: Count, scope: Splitting, fallback: Some(SHARDS_MAX_DEFAULT as u64),
        range: Some((1..=GROUPS_MAX as u64, "must be from 1 to 4096")),
    }

    /// The size in bytes above which a shard splits. The default is 4 GiB.
    #[serde(skip_serializing_if = "is_default")]
    split_bytes: Option<u64> = None, change(u64) {
        kind: Bytes, scope: Splitting, fallback: Some(SPLIT_BYTES_DEFAULT),
        range: Some((1024..=u64::MAX, "must be at least 1024")),
    }

    /// How long a strong namespace keeps its changes for watches, in seconds. The default is 300.
    #[serde(skip_serializing_if = "is_default")]
    history_seconds: Option<u64> = None, change(u64) {
        kind: Seconds, scope: Strong, fallback: Some(HISTORY_SECONDS_DEFAULT),
        range: Some((0..=HISTORY_SECONDS_MAX, "must be from 0 to 2592000 seconds (30 days)")),
    }

    /// How long a strong namespace keeps overwritten and deleted values, in seconds. By default, it
    /// keeps none.
    #[serde(skip_serializing_if = "is_default")]
    keep_versions_seconds: Option<u64> = None, change(Option<u64>) {
        kind: Seconds, scope: Strong,
        range: Some((1..=31_536_000, "must be from 1 to 31536000 seconds (365 days); clear it to keep no versions")),
    }

    /// How long the change feed can continue a cursor, in seconds. By default, an eventual namespace has
    /// no feed, and a strong one keeps its changes for `history_seconds`.
    #[serde(skip_serializing_if = "is_default")]
    keep_changes_seconds: Option<u64> = None, change(Option<u64>) {
        kind: Seconds,
        range: Some((1..=31_536_000, "must be from 1 to 31536000 seconds (365 days); clear it to keep no changes")),
    }

    // A stored policy always has 1, and the API substitutes the cluster's value (decision 63).
    /// The replication factor. It always equals the replication factor of the cluster.
    replicas: u8 = 1, {
        kind: Count,
        range: Some((1..=1, "the replication factor is set for the whole cluster; omit this field")),
    }

    /// How concurrent writes are resolved: `lww`, `siblings`, `pn-counter`, `g-counter`, `or-set`,
    /// `g-set` or `lww-register`. Fixed at creation.
    conflicts: ConflictPolicy = ConflictPolicy::Lww, {
        kind: Choice(&["lww", "siblings", "pn-counter", "g-counter", "or-set", "g-set", "lww-register"]),
        scope: Eventual("a strong namespace orders its writes, so they never conflict; omit this field"),
    }

    /// The part of a key that is hashed to choose its partition or shard. It can change only in a strong
    /// namespace with one hash shard.
    #[serde(with = "routing_name")]
    routing: Routing = Routing::WholeKey, change(Routing) { kind: Text }

    /// The time to live, in seconds, of a value that is written without one. By default, values do
    /// not expire.
    default_ttl: Option<u64> = None, change(Option<u64>) {
        kind: Seconds, access: Tenant,
        range: Some((
            1..=TTL_SECONDS_MAX.unsigned_abs(),
            "must be from 1 to 3155760000 seconds (100 years); clear it for no expiry",
        )),
    }

    /// When a write is acknowledged: `synced` or `buffered`.
    #[serde(with = "DurabilityName")]
    durability: Durability = Durability::Synced, change(Durability) {
        kind: Choice(&["synced", "buffered"]), access: Tenant,
    }

    /// The consistency level of reads that specify none: `one`, `quorum`, `each-quorum` or `all`.
    /// By default, they use a quorum.
    #[serde(skip_serializing_if = "is_default")]
    read_consistency: Option<DefaultLevel> = None, change(Option<DefaultLevel>) {
        kind: LEVEL, access: Tenant,
    }

    /// The consistency level of writes that specify none: `one`, `quorum`, `each-quorum` or `all`.
    /// By default, they use a quorum.
    #[serde(skip_serializing_if = "is_default")]
    write_consistency: Option<DefaultLevel> = None, change(Option<DefaultLevel>) {
        kind: LEVEL, scope: Eventual(MAJORITY), access: Tenant,
    }

    /// Whether hints count towards the write quorum (sloppy quorum).
    sloppy: bool = false, change(bool) { kind: Switch, scope: Eventual(MAJORITY), access: Tenant }

    /// The maximum size of a value, in bytes. By default, the limit of the node applies.
    value_len_max: Option<u64> = None, change(Option<u64>) {
        kind: Bytes,
        range: Some((1..=u64::MAX, "must be at least 1; clear it to use the node's limit")),
    }

    /// The rate limit. Each item of a batch counts as one request, and bursts of one second's worth
    /// are allowed. By default, there is no limit.
    requests_per_second: Option<u64> = None, change(Option<u64>) {
        kind: Rate,
        range: Some((1..=REQUESTS_PER_SECOND_MAX, "must be from 1 to 1000000000; clear it for no limit")),
    }

    /// The approximate storage quota, in bytes. Puts are rejected once it is reached. By default,
    /// there is no quota.
    bytes_max: Option<u64> = None, change(Option<u64>) {
        kind: Bytes,
        range: Some((1..=u64::MAX, "must be at least 1; clear it for no limit")),
    }

    /// Whether a strong namespace deletes old keys at its quota, instead of rejecting puts.
    #[serde(skip_serializing_if = "is_default")]
    evict: bool = false, change(bool) {
        kind: Switch, scope: Strong,
    }

    /// Whether eviction deletes only keys that have a time to live.
    #[serde(skip_serializing_if = "is_default")]
    evict_volatile: bool = false, change(bool) {
        kind: Switch, scope: Strong,
    }

    /// Whether the namespace refuses to be dropped, flushed or overwritten by a restore.
    #[serde(skip_serializing_if = "is_default")]
    protected: bool = false, change(bool) { kind: Switch }

    /// The Redis setting `notify-keyspace-events`, which `CONFIG SET` changes.
    #[serde(skip_serializing_if = "is_default")]
    keyspace_events: Option<String> = None, change(#[serde(skip)] Option<String>) {
        kind: Text, scope: Strong, access: Reported,
    }

    /// `redis` if the Redis listener created the namespace. A request can set it only when it creates a
    /// numbered Redis database, as an import does.
    #[serde(skip_serializing_if = "is_default")]
    created_by: Option<Creator> = None, {
        kind: Text, access: Reported,
    }

    /// Distinguishes the namespace from earlier ones with its name, for the Redis functions that are
    /// stored outside it. Unlike the namespace id, it survives a restore.
    #[serde(skip_serializing_if = "is_default")]
    tenant: Option<u64> = None, { access: Hidden }

    /// Whether a client of etcd's protocol has used the namespace since it began to keep versions.
    #[serde(skip_serializing_if = "is_default")]
    serves_etcd: bool = false, change(#[serde(skip)] bool) {
        kind: Switch, scope: Strong, access: Hidden,
    }

    /// Each undrop raises this number, and with it the revisions in etcd's protocol. Release 0.18.0 adds
    /// that many generations to the revisions of the shard.
    #[serde(skip_serializing_if = "is_default")]
    etcd_lift: u16 = 0, { kind: Count, scope: Strong, access: Hidden }

    /// Each undrop of a namespace with a change feed raises this number, which ends the feed's cursors.
    #[serde(skip_serializing_if = "is_default")]
    undrops: u32 = 0, { kind: Count, access: Hidden }

    /// Each change of `role` raises this number.
    #[serde(skip_serializing_if = "is_default")]
    term: u64 = 0, { kind: Count, access: Hidden, feature: Some(Feature::Standbys) }

    /// Decides who may write the namespace.
    #[serde(skip_serializing_if = "is_default")]
    role: StoredRole = StoredRole::Primary, { access: Hidden, feature: Some(Feature::Standbys) }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
