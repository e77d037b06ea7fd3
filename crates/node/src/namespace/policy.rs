//! Namespace policies: consistency mode, conflict resolution, routing, TTL, durability and quotas.
//!
//! The JSON form of these types is both the HTTP representation and the stored format. Releases
//! before 0.5.0 reject a policy with the fields for default consistency levels, releases before 0.6.0
//! reject those for strong namespaces, releases before 0.7.0 reject `created_by`, releases before
//! 0.14.0 reject `evict`, releases before 0.15.0 reject the fields for splits, and releases before
//! 0.17.0 reject `protected` and `tenant`. These fields are therefore omitted while they are unset.

use std::time::Duration;

use ringwood_lsm::Durability;
use ringwood_protocol::quorum::Level;
use ringwood_protocol::topology::{Feature, GROUPS_MAX, Generation, HASH_DEPTH_MAX};
use ringwood_types::Routing;
use serde::{Deserialize, Serialize};

use crate::error::NodeError;

use super::quota::REQUESTS_PER_SECOND_MAX;

/// The maximum time to live in seconds: 100 years of 365.25 days.
pub const TTL_SECONDS_MAX: i64 = 3_155_760_000;

/// The default of [`Policy::history_seconds`].
const HISTORY_SECONDS_DEFAULT: u64 = 300;
/// The maximum of [`Policy::history_seconds`]: 30 days.
const HISTORY_SECONDS_MAX: u64 = 2_592_000;

/// The default of [`Policy::shards_max`]. It keeps the cursor of a watch near 3 KB.
const SHARDS_MAX_DEFAULT: u32 = 256;
/// The default and the minimum of [`Policy::split_bytes`].
const SPLIT_BYTES_DEFAULT: u64 = 4 << 30;
const SPLIT_BYTES_MIN: u64 = 1 << 10;

/// The least number of bytes by which a cache may exceed its quota while eviction catches up.
const CACHE_SLACK_MIN: u64 = 64 << 20;
/// The letters of [`Policy::keyspace_events`].
const EVENT_LETTERS: &str = "Ag$lshzxeKEtdn";

/// The key of a set element is the set's key, a zero byte and the element. Hashing only the first
/// part keeps a set in one partition.
const SET_ROUTING: Routing = Routing::Before(0);

/// The consistency mode of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Mode {
    /// Any replica accepts writes, and the replicas converge afterwards.
    #[default]
    Eventual,
    /// Each shard has a leader that orders its writes, and operations are strictly serializable.
    Strong,
}

/// How a strong namespace divides its keys among shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Partitioning {
    /// Each shard has an interval of hash positions.
    #[default]
    Hash,
    /// Each shard has a range of keys.
    Range,
}

impl Partitioning {
    fn is_hash(&self) -> bool {
        *self == Self::Hash
    }
}

/// How concurrent writes to one key are resolved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ConflictPolicy {
    /// Last write wins: the version with the later timestamp is kept.
    #[default]
    Lww,
    /// Concurrent versions are kept as siblings until a client resolves them.
    Siblings,
    /// A grow-only counter (CRDT).
    GCounter,
    /// A counter that can be incremented and decremented (CRDT).
    PnCounter,
    /// A grow-only set (CRDT).
    GSet,
    /// An observed-remove set (CRDT).
    OrSet,
    /// A last-write-wins register.
    LwwRegister,
}

impl ConflictPolicy {
    /// Returns whether a key may have several concurrent versions, which the client or the node
    /// merges.
    #[must_use]
    pub const fn keeps_siblings(self) -> bool {
        !matches!(self, Self::Lww | Self::LwwRegister)
    }

    /// Returns whether the keys are counters.
    #[must_use]
    pub const fn counts(self) -> bool {
        matches!(self, Self::GCounter | Self::PnCounter)
    }

    /// Returns whether the keys are set elements.
    #[must_use]
    pub const fn has_sets(self) -> bool {
        matches!(self, Self::GSet | Self::OrSet)
    }
}

/// A consistency level that a namespace can have as its default.
///
/// There is no variant for a number of replicas, because a later change of the replication factor
/// could make it impossible to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DefaultLevel {
    /// One replica.
    #[serde(alias = "eventual")]
    One,
    /// A majority of the replicas.
    #[serde(alias = "strong")]
    Quorum,
    /// All replicas.
    All,
    /// A majority of the replicas in every region.
    EachQuorum,
}

impl From<DefaultLevel> for Level {
    #[inline]
    fn from(level: DefaultLevel) -> Self {
        match level {
            DefaultLevel::One => Self::One,
            DefaultLevel::Quorum => Self::Quorum,
            DefaultLevel::All => Self::All,
            DefaultLevel::EachQuorum => Self::EachQuorum,
        }
    }
}

/// The part of the server that has created a namespace on first use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Creator {
    /// The Redis listener. `FLUSHALL` clears only these namespaces.
    Redis,
}

/// The policy of a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// The consistency mode. Fixed when the namespace is created.
    pub mode: Mode,
    /// The number of shards with which a strong namespace starts: a power of two, up to the number
    /// of partitions. Fixed when the namespace is created. Default: 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards: Option<u32>,
    /// Whether the shards of a strong namespace split. It cannot be turned off.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub auto_split: bool,
    /// How keys are divided among the shards. Ranges imply `auto_split`. Fixed when the namespace is
    /// created.
    #[serde(skip_serializing_if = "Partitioning::is_hash")]
    pub partitioning: Partitioning,
    /// The number of shards at which splits stop. Default: 256. Maximum: 4,096.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards_max: Option<u32>,
    /// The size in bytes above which a shard splits. Default: 4 GiB. Minimum: 1 KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub split_bytes: Option<u64>,
    /// How long a strong namespace keeps its changes for watches, in seconds. Default: 300.
    /// Maximum: 30 days.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history_seconds: Option<u64>,
    /// The replication factor. It is a cluster-wide setting, so a stored policy always has 1, and
    /// the API substitutes the cluster's value in responses (decision 63).
    pub replicas: u8,
    /// How concurrent writes are resolved. Fixed when the namespace is created.
    pub conflicts: ConflictPolicy,
    /// Which part of a key is hashed. Fixed when the namespace is created.
    #[serde(with = "routing_name")]
    pub routing: Routing,
    /// Time to live in seconds for puts that specify none. `None`: values do not expire.
    pub default_ttl: Option<u64>,
    /// The durability of writes that specify none.
    #[serde(with = "DurabilityName")]
    pub durability: Durability,
    /// The level of client reads that specify none. `None`: a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_consistency: Option<DefaultLevel>,
    /// The level of client writes that specify none. `None`: a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_consistency: Option<DefaultLevel>,
    /// Whether writes use a sloppy quorum by default, in which hints count as acknowledgements.
    pub sloppy: bool,
    /// Maximum value size in bytes. `None`: the node's limit applies.
    pub value_len_max: Option<u64>,
    /// Maximum requests per second. Each item of a batch counts as one request, and bursts of one
    /// second's worth are allowed. `None`: unlimited.
    pub requests_per_second: Option<u64>,
    /// Approximate stored size in bytes at which puts are rejected. `None`: unlimited.
    pub bytes_max: Option<u64>,
    /// Whether a strong namespace is a cache, which deletes old keys when it exceeds `bytes_max`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub evict: bool,
    /// Whether the namespace refuses to be dropped, flushed or overwritten by a restore.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub protected: bool,
    /// The letters of the Redis setting `notify-keyspace-events`. `None`: no notifications. Releases
    /// before 0.14.0 reject the field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keyspace_events: Option<String>,
    /// The part of the server that created the namespace. Clients can neither set nor change it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<Creator>,
    /// Distinguishes the namespace from earlier ones with its name, for the Redis functions that are
    /// stored outside it. Unlike the namespace id, it survives a restore. Clients never see it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<u64>,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            mode: Mode::Eventual,
            shards: None,
            auto_split: false,
            partitioning: Partitioning::Hash,
            shards_max: None,
            split_bytes: None,
            history_seconds: None,
            replicas: 1,
            conflicts: ConflictPolicy::Lww,
            routing: Routing::WholeKey,
            default_ttl: None,
            durability: Durability::Synced,
            read_consistency: None,
            write_consistency: None,
            sloppy: false,
            value_len_max: None,
            requests_per_second: None,
            bytes_max: None,
            evict: false,
            protected: false,
            keyspace_events: None,
            created_by: None,
            tenant: None,
        }
    }
}

/// A partial update of a policy. A field that is `None` stays unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PolicyChange {
    /// See [`Policy::history_seconds`].
    pub history_seconds: Option<u64>,
    /// See [`Policy::default_ttl`]. `Some(None)` (JSON `null`) removes the default.
    #[serde(deserialize_with = "some")]
    pub default_ttl: Option<Option<u64>>,
    /// See [`Policy::durability`].
    #[serde(deserialize_with = "some_durability")]
    pub durability: Option<Durability>,
    /// See [`Policy::read_consistency`]. `Some(None)` (JSON `null`) removes the default.
    #[serde(deserialize_with = "some")]
    pub read_consistency: Option<Option<DefaultLevel>>,
    /// See [`Policy::write_consistency`]. `Some(None)` (JSON `null`) removes the default.
    #[serde(deserialize_with = "some")]
    pub write_consistency: Option<Option<DefaultLevel>>,
    /// See [`Policy::keyspace_events`]. Clients change it with `CONFIG SET`.
    #[serde(skip)]
    pub keyspace_events: Option<Option<String>>,
    /// See [`Policy::sloppy`].
    pub sloppy: Option<bool>,
    /// See [`Policy::value_len_max`]. `Some(None)` (JSON `null`) restores the node's limit.
    #[serde(deserialize_with = "some")]
    pub value_len_max: Option<Option<u64>>,
    /// See [`Policy::requests_per_second`]. `Some(None)` (JSON `null`) removes the limit.
    #[serde(deserialize_with = "some")]
    pub requests_per_second: Option<Option<u64>>,
    /// See [`Policy::bytes_max`]. `Some(None)` (JSON `null`) removes the limit.
    #[serde(deserialize_with = "some")]
    pub bytes_max: Option<Option<u64>>,
    /// See [`Policy::evict`].
    pub evict: Option<bool>,
    /// See [`Policy::protected`].
    pub protected: Option<bool>,
    /// See [`Policy::auto_split`].
    pub auto_split: Option<bool>,
    /// See [`Policy::shards_max`].
    pub shards_max: Option<u32>,
    /// See [`Policy::split_bytes`].
    pub split_bytes: Option<u64>,
}

impl Policy {
    /// Returns whether the namespace is strong.
    #[inline]
    #[must_use]
    pub const fn is_strong(&self) -> bool {
        matches!(self.mode, Mode::Strong)
    }

    /// Returns the number of shards with which a strong namespace has started.
    #[must_use]
    pub fn shard_count(&self) -> u16 {
        u16::try_from(self.shards.unwrap_or(1)).unwrap_or(u16::MAX)
    }

    /// Returns the number of shards at which splits stop.
    #[must_use]
    pub fn shard_limit(&self) -> usize {
        self.shards_max.unwrap_or(SHARDS_MAX_DEFAULT) as usize
    }

    /// Returns the size in bytes above which a shard is too large.
    #[must_use]
    pub fn split_threshold(&self) -> u64 {
        self.split_bytes.unwrap_or(SPLIT_BYTES_DEFAULT)
    }

    /// Returns the number of generations after `highest` that splits and merges can use. A restore or a
    /// recovery skips them in addition to its margin.
    #[must_use]
    pub fn split_generations(&self, highest: Generation) -> u16 {
        match self.partitioning {
            Partitioning::Range => highest.range_reach(),
            Partitioning::Hash if self.auto_split => HASH_DEPTH_MAX,
            Partitioning::Hash => 0,
        }
    }

    /// Returns how long a strong namespace keeps its changes for watches.
    #[must_use]
    pub fn history(&self) -> Duration {
        Duration::from_secs(self.history_seconds.unwrap_or(HISTORY_SECONDS_DEFAULT))
    }

    /// Returns the size in bytes above which keys are evicted, if the namespace is a cache.
    #[must_use]
    pub fn cache_bytes(&self) -> Option<u64> {
        self.bytes_max.filter(|_| self.evict)
    }

    /// Checks that all keys of the namespace `name` may be deleted. `action` completes the sentence
    /// "it cannot be".
    ///
    /// # Errors
    /// [`NodeError::ProtectedNamespace`].
    pub fn check_unprotected(&self, name: &str, action: &'static str) -> Result<(), NodeError> {
        if self.protected {
            let name = name.to_owned();
            return Err(NodeError::ProtectedNamespace { name, action });
        }
        Ok(())
    }

    /// Returns the features that a node needs to decode the fields for splits, protection and tenants.
    pub fn features(&self) -> impl Iterator<Item = Feature> {
        let fields = [
            (self.auto_split, Feature::Splits),
            (self.protected, Feature::ProtectedNamespaces),
            (self.tenant.is_some(), Feature::FunctionsById),
        ];
        (fields.into_iter()).filter_map(|(is_set, feature)| is_set.then_some(feature))
    }

    /// Returns the size in bytes at which the shards refuse to grow.
    pub(crate) fn growth_limit(&self) -> Option<u64> {
        let slack = self
            .cache_bytes()
            .map_or(0, |bytes| CACHE_SLACK_MIN.max(bytes / 4));
        Some(self.bytes_max?.saturating_add(slack))
    }

    /// Rejects a policy that is invalid or that this version cannot honour.
    pub(crate) fn check(&self) -> Result<(), NodeError> {
        let refuse = |field, why| Err(NodeError::UnsupportedPolicy { field, why });
        if let Some((field, why)) = self
            .conflict_with_mode()
            .or_else(|| self.conflict_with_splits())
        {
            return refuse(field, why);
        }
        if self.replicas != 1 {
            return refuse(
                "replicas",
                "the replication factor is set for the whole cluster; omit this field",
            );
        }
        if self.conflicts.has_sets() && self.routing != SET_ROUTING {
            return refuse(
                "routing",
                "sets are always routed by the key of the set; omit this field",
            );
        }
        if self.conflicts.counts() && self.default_ttl.is_some() {
            return refuse("default_ttl", "counters do not expire; omit this field");
        }
        if self.conflicts == ConflictPolicy::GSet && self.default_ttl.is_some() {
            return refuse(
                "default_ttl",
                "the elements of a g-set do not expire; omit this field",
            );
        }
        if self
            .default_ttl
            .is_some_and(|seconds| !(1..=TTL_SECONDS_MAX.unsigned_abs()).contains(&seconds))
        {
            return refuse(
                "default_ttl",
                "must be from 1 to 3155760000 seconds (100 years); omit it for no expiry",
            );
        }
        if let Some(letters) = &self.keyspace_events
            && (letters.len() > EVENT_LETTERS.len()
                || letters.contains(|letter: char| !EVENT_LETTERS.contains(letter)))
        {
            return refuse(
                "keyspace_events",
                "must be some of the letters Ag$lshzxeKEtdn",
            );
        }
        if self.value_len_max == Some(0) {
            return refuse(
                "value_len_max",
                "must be at least 1; omit it to use the node's limit",
            );
        }
        if self
            .requests_per_second
            .is_some_and(|rate| !(1..=REQUESTS_PER_SECOND_MAX).contains(&rate))
        {
            return refuse(
                "requests_per_second",
                "must be from 1 to 1000000000; omit it for no limit",
            );
        }
        if self.bytes_max == Some(0) {
            return refuse("bytes_max", "must be at least 1; omit it for no limit");
        }
        Ok(())
    }

    /// Returns the first field that is invalid in this mode, with the reason.
    fn conflict_with_mode(&self) -> Option<(&'static str, &'static str)> {
        const ONLY_STRONG: &str = "applies only to strong namespaces; omit this field";
        const MAJORITY: &str = "a strong namespace always writes to a majority; omit this field";
        let shards = self.shard_count();
        let checks: &[_] = match self.mode {
            Mode::Eventual => &[
                (self.shards.is_some(), "shards", ONLY_STRONG),
                (!self.partitioning.is_hash(), "partitioning", ONLY_STRONG),
                (self.auto_split, "auto_split", ONLY_STRONG),
                (self.evict, "evict", ONLY_STRONG),
                (
                    self.keyspace_events.is_some(),
                    "keyspace_events",
                    ONLY_STRONG,
                ),
                (
                    self.history_seconds.is_some(),
                    "history_seconds",
                    ONLY_STRONG,
                ),
            ],
            Mode::Strong => &[
                (
                    usize::from(shards) > GROUPS_MAX,
                    "shards",
                    "must not exceed the number of partitions, and never 4096",
                ),
                (
                    !shards.is_power_of_two(),
                    "shards",
                    "must be a power of two (1, 2, 4, 8, ...), up to the number of partitions",
                ),
                (
                    self.history().as_secs() > HISTORY_SECONDS_MAX,
                    "history_seconds",
                    "must be from 0 to 2592000 seconds (30 days)",
                ),
                (
                    self.conflicts != ConflictPolicy::Lww,
                    "conflicts",
                    "a strong namespace orders its writes, so they never conflict; omit this field",
                ),
                (self.sloppy, "sloppy", MAJORITY),
                (
                    self.write_consistency.is_some(),
                    "write_consistency",
                    MAJORITY,
                ),
            ],
        };
        let failed = checks.iter().find(|(is_invalid, ..)| *is_invalid);
        failed.map(|&(_, field, why)| (field, why))
    }

    /// Returns the first invalid field that concerns splits, with the reason.
    fn conflict_with_splits(&self) -> Option<(&'static str, &'static str)> {
        const ONLY_AUTO: &str =
            "applies only to a namespace whose shards split (auto_split, or --shards auto)";
        let has_ranges = !self.partitioning.is_hash();
        let checks = [
            (
                !self.auto_split && self.shards_max.is_some(),
                "shards_max",
                ONLY_AUTO,
            ),
            (
                !self.auto_split && self.split_bytes.is_some(),
                "split_bytes",
                ONLY_AUTO,
            ),
            (
                !(1..=GROUPS_MAX).contains(&self.shard_limit()),
                "shards_max",
                "must be from 1 to 4096",
            ),
            (
                self.split_threshold() < SPLIT_BYTES_MIN,
                "split_bytes",
                "must be at least 1024",
            ),
            (
                has_ranges && self.shard_count() != 1,
                "shards",
                "a namespace of key ranges starts with one shard and splits; omit this field",
            ),
            (
                has_ranges && self.evict,
                "evict",
                "needs hash partitioning, because key ranges have no fixed share of the quota",
            ),
            (
                has_ranges && self.routing == Routing::Braces,
                "routing",
                "the keys of a `braces` group are not adjacent, so key ranges cannot keep them together",
            ),
        ];
        let failed = checks.into_iter().find(|(is_invalid, ..)| *is_invalid);
        failed.map(|(_, field, why)| (field, why))
    }

    /// Fills in the fields that follow from others: a namespace of sets gets the routing that sets
    /// need, and a strong namespace gets the defaults of its own fields.
    #[must_use]
    pub fn normalized(mut self) -> Self {
        if self.is_strong() {
            self.shards.get_or_insert(1);
            self.auto_split |= !self.partitioning.is_hash();
            self.history_seconds.get_or_insert(HISTORY_SECONDS_DEFAULT);
        }
        if self.conflicts.has_sets() && self.routing == Routing::default() {
            self.routing = SET_ROUTING;
        }
        self
    }

    /// Applies a change, and checks that the result is valid and may follow this policy.
    pub(crate) fn updated(&self, change: &PolicyChange) -> Result<Self, NodeError> {
        if self.auto_split && change.auto_split == Some(false) {
            return Err(NodeError::UnsupportedPolicy {
                field: "auto_split",
                why: "cannot be turned off; set shards_max to 1 to stop further splits",
            });
        }
        let policy = self.changed(change);
        policy.check()?;
        Ok(policy)
    }

    pub(crate) fn changed(&self, change: &PolicyChange) -> Self {
        let mut policy = self.clone();
        policy.history_seconds = change.history_seconds.or(self.history_seconds);
        policy.evict = change.evict.unwrap_or(self.evict);
        policy.protected = change.protected.unwrap_or(self.protected);
        policy.auto_split |= change.auto_split == Some(true);
        policy.shards_max = change.shards_max.or(self.shards_max);
        policy.split_bytes = change.split_bytes.or(self.split_bytes);
        if let Some(default_ttl) = change.default_ttl {
            policy.default_ttl = default_ttl;
        }
        if let Some(durability) = change.durability {
            policy.durability = durability;
        }
        if let Some(level) = change.read_consistency {
            policy.read_consistency = level;
        }
        if let Some(level) = change.write_consistency {
            policy.write_consistency = level;
        }
        if let Some(letters) = &change.keyspace_events {
            policy.keyspace_events.clone_from(letters);
        }
        if let Some(sloppy) = change.sloppy {
            policy.sloppy = sloppy;
        }
        if let Some(value_len_max) = change.value_len_max {
            policy.value_len_max = value_len_max;
        }
        if let Some(requests_per_second) = change.requests_per_second {
            policy.requests_per_second = requests_per_second;
        }
        if let Some(bytes_max) = change.bytes_max {
            policy.bytes_max = bytes_max;
        }
        policy
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Durability", rename_all = "kebab-case")]
enum DurabilityName {
    Synced,
    Buffered,
}

/// Deserializes a present field as `Some`, even if its value is `null`.
fn some<'de, T, D>(deserializer: D) -> Result<Option<T>, D::Error>
where
    T: Deserialize<'de>,
    D: serde::Deserializer<'de>,
{
    T::deserialize(deserializer).map(Some)
}

fn some_durability<'de, D>(deserializer: D) -> Result<Option<Durability>, D::Error>
where
    D: serde::Deserializer<'de>,
{
    DurabilityName::deserialize(deserializer).map(Some)
}

mod routing_name {
    use ringwood_types::Routing;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(
        routing: &Routing,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_str(routing)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Routing, D::Error> {
        let name = String::deserialize(deserializer)?;
        name.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_is_read_back_and_defaults_fill_in() {
        let policy = Policy {
            routing: Routing::Before(b'/'),
            default_ttl: Some(60),
            durability: Durability::Buffered,
            ..Policy::default()
        };
        let json = serde_json::to_string(&policy).unwrap();
        assert_eq!(serde_json::from_str::<Policy>(&json).unwrap(), policy);
        assert_eq!(
            serde_json::from_str::<Policy>("{}").unwrap(),
            Policy::default()
        );
        assert!(serde_json::from_str::<Policy>(r#"{"ttl":3}"#).is_err());
    }

    #[test]
    fn policy_without_default_levels_has_the_format_of_older_releases() {
        let change = |policy: &Policy, json| policy.changed(&serde_json::from_str(json).unwrap());
        let set = change(&Policy::default(), r#"{"read_consistency":"one"}"#);
        assert_eq!(set.read_consistency, Some(DefaultLevel::One));
        let unset = change(&set, r#"{"read_consistency":null}"#);
        assert_eq!(
            serde_json::to_string(&unset).unwrap(),
            r#"{"mode":"eventual","replicas":1,"conflicts":"lww","routing":"whole-key","default_ttl":null,"durability":"synced","sloppy":false,"value_len_max":null,"requests_per_second":null,"bytes_max":null}"#
        );
    }

    #[test]
    fn unsupported_policy_error_names_the_field() {
        let refused = |policy: Policy| match policy.check() {
            Err(NodeError::UnsupportedPolicy { field, .. }) => field,
            other => panic!("{other:?}"),
        };
        let policy = Policy::default;
        policy().check().unwrap();
        for (json, field) in [
            (r#"{"shards":2}"#, "shards"),
            (r#"{"evict":true}"#, "evict"),
            (r#"{"auto_split":true}"#, "auto_split"),
            (r#"{"partitioning":"range"}"#, "partitioning"),
            (r#"{"mode":"strong","shards_max":4}"#, "shards_max"),
            (
                r#"{"mode":"strong","auto_split":true,"shards_max":0}"#,
                "shards_max",
            ),
            (
                r#"{"mode":"strong","auto_split":true,"split_bytes":9}"#,
                "split_bytes",
            ),
            (
                r#"{"mode":"strong","partitioning":"range","shards":2}"#,
                "shards",
            ),
            (r#"{"history_seconds":2}"#, "history_seconds"),
            (r#"{"mode":"strong","shards":0}"#, "shards"),
            (r#"{"mode":"strong","shards":3}"#, "shards"),
            (r#"{"mode":"strong","shards":8192}"#, "shards"),
            (r#"{"mode":"strong","shards":65536}"#, "shards"),
            (
                r#"{"mode":"strong","history_seconds":2592001}"#,
                "history_seconds",
            ),
            (r#"{"mode":"strong","conflicts":"siblings"}"#, "conflicts"),
            (r#"{"mode":"strong","sloppy":true}"#, "sloppy"),
            (
                r#"{"mode":"strong","write_consistency":"one"}"#,
                "write_consistency",
            ),
        ] {
            assert_eq!(refused(serde_json::from_str(json).unwrap()), field);
        }
        for replicas in [0, 2, 3] {
            let replicated = Policy {
                replicas,
                ..policy()
            };
            assert_eq!(refused(replicated), "replicas");
        }
        let scattered = Policy {
            conflicts: ConflictPolicy::OrSet,
            ..policy()
        };
        assert_eq!(refused(scattered.clone()), "routing");
        scattered.normalized().check().unwrap();
        let fading = Policy {
            conflicts: ConflictPolicy::PnCounter,
            default_ttl: Some(1),
            ..policy()
        };
        assert_eq!(refused(fading), "default_ttl");
        let shrinking = Policy {
            conflicts: ConflictPolicy::GSet,
            default_ttl: Some(1),
            ..policy()
        };
        assert_eq!(refused(shrinking.normalized()), "default_ttl");
        for ttl in [0, TTL_SECONDS_MAX.unsigned_abs() + 1, u64::MAX] {
            let expiring = Policy {
                default_ttl: Some(ttl),
                ..policy()
            };
            assert_eq!(refused(expiring), "default_ttl");
        }
        for rate in [0, REQUESTS_PER_SECOND_MAX + 1] {
            let limited = Policy {
                requests_per_second: Some(rate),
                ..policy()
            };
            assert_eq!(refused(limited), "requests_per_second");
        }
        let without_room = Policy {
            bytes_max: Some(0),
            ..policy()
        };
        assert_eq!(refused(without_room), "bytes_max");
    }

    #[test]
    fn policy_change_distinguishes_null_from_absent() {
        let policy = Policy {
            default_ttl: Some(5),
            value_len_max: Some(9),
            ..Policy::default()
        };
        let change: PolicyChange =
            serde_json::from_str(r#"{"default_ttl":null,"durability":"buffered"}"#).unwrap();
        let changed = policy.changed(&change);
        assert_eq!(changed.default_ttl, None);
        assert_eq!(changed.durability, Durability::Buffered);
        assert_eq!(changed.value_len_max, Some(9));
        assert!(serde_json::from_str::<PolicyChange>(r#"{"mode":"strong"}"#).is_err());
    }
}
