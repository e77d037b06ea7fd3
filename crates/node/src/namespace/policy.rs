//! Namespace policies: consistency mode, conflict resolution, routing, TTL, durability and quotas.
//!
//! Each field is one row in `fields`. The structs, validation, feature gates, permissions, OpenAPI
//! schemas, CLI flags and the console's editor follow from the rows (decision 149). This file has the
//! values that the node computes from a policy.

mod fields;
mod mode_change;
mod protection;
mod row;
#[cfg(test)]
mod tests;
mod validate;
mod values;

use std::time::Duration;

use ringwood_control::topology::{Feature, Generation, HASH_DEPTH_MAX};

use fields::{HISTORY_SECONDS_DEFAULT, SHARDS_MAX_DEFAULT, SPLIT_BYTES_DEFAULT};
pub use fields::{Policy, PolicyChange, TTL_SECONDS_MAX};
pub use protection::Weakening;
pub use row::{FieldAccess, FieldChange, FieldKind, FieldScope, PolicyField};
pub use values::{ConflictPolicy, Creator, DefaultLevel, Mode, Partitioning, StoredRole};

/// The least number of bytes by which a cache may exceed its quota while eviction catches up.
const CACHE_SLACK_MIN: u64 = 64 << 20;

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
        let history = self.history_seconds.unwrap_or(HISTORY_SECONDS_DEFAULT);
        let window = self.keep_changes_seconds.unwrap_or(0);
        Duration::from_secs(history.max(window))
    }

    /// Returns the window of the change feed, if the policy sets one.
    #[must_use]
    pub fn keep_changes(&self) -> Option<Duration> {
        self.keep_changes_seconds.map(Duration::from_secs)
    }

    /// Returns the size of the largest value on a node with the limit `configured`, in bytes. Kubernetes
    /// relies on etcd's 1.5 MiB, which therefore replace the default of 1 MiB, but no lower limit.
    #[inline]
    #[must_use]
    pub fn node_value_len(&self, configured: usize) -> usize {
        if self.serves_etcd && configured >= 1 << 20 {
            configured.max(3 << 19)
        } else {
            configured
        }
    }

    /// Returns the size in bytes above which keys are evicted, if the namespace is a cache.
    #[must_use]
    pub fn cache_bytes(&self) -> Option<u64> {
        self.bytes_max.filter(|_| self.evict)
    }

    /// Returns the features that a node needs to decode the policy.
    pub fn features(&self) -> impl Iterator<Item = Feature> {
        self.fields_in_use().filter_map(|field| field.feature)
    }

    /// Returns the size in bytes at which the shards refuse to grow.
    pub(crate) fn growth_limit(&self) -> Option<u64> {
        let slack = self
            .cache_bytes()
            .map_or(0, |bytes| CACHE_SLACK_MIN.max(bytes / 4));
        Some(self.bytes_max?.saturating_add(slack))
    }
}
