//! The types of the policy fields that hold a name, and their JSON forms.

use ringwood_lsm::Durability;
use ringwood_protocol::quorum::Level;
use serde::{Deserialize, Serialize};

/// Decides who may write a namespace. It is stored in the [`Policy`](super::Policy).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum StoredRole {
    /// Every client writes.
    #[default]
    Primary,
    /// Only the feeder writes.
    Standby {
        /// A description of the source, which the node does not interpret.
        source: String,
        /// Whether the first copy is incomplete. Only the feeder reads then.
        is_loading: bool,
    },
    /// No client writes, until the switch finishes or is abandoned.
    Stopped {
        /// The term of the namespace that is about to take over. The node does not interpret it.
        successor: String,
    },
}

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
    /// The Redis listener.
    Redis,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Durability", rename_all = "kebab-case")]
pub(super) enum DurabilityName {
    Synced,
    Buffered,
}

pub(super) mod routing_name {
    use ringwood_types::Routing;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        routing: &Routing,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_str(routing)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Routing, D::Error> {
        let name = String::deserialize(deserializer)?;
        name.parse().map_err(serde::de::Error::custom)
    }
}
