//! The feature gate: the features that members of an earlier release cannot handle.
//!
//! The topology records a version of the peer protocol that every member supports. A feature is
//! available once that version has reached the one that introduced the feature. The recorded
//! version never decreases, so a caller may check a feature once and rely on it afterwards.
//!
//! To gate a new feature, add a variant with the protocol version of its release. If it adds a
//! command, also list the command in `Command::feature`.

use core::fmt;

/// The protocol version of a cluster that has recorded none. Every release supports it.
pub const BASELINE_PROTOCOL: u16 = 2;
/// The first protocol version whose nodes can decode a recorded version.
pub(super) const FIRST_RECORDED_PROTOCOL: u16 = 4;

/// A feature that may be used only when every member supports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Feature {
    /// A namespace policy sets default read and write levels.
    DefaultLevels,
    /// A sloppy write succeeds while all replicas of its key are down.
    OwnerlessWrites,
    /// A member holds no data and only coordinates requests.
    CoordinatorRole,
    /// The leader gives a joining node its share of the partitions.
    AutoRebalance,
    /// A namespace is replicated by Raft groups and is strictly serializable.
    StrongNamespaces,
    /// The leader of a shard runs programs, and a shard stores collections. Redis commands in a
    /// strong namespace need both.
    Programs,
    /// The cluster issues tokens with roles.
    Tokens,
    /// A backup job encrypts its objects.
    EncryptedBackups,
    /// Nodes belong to named regions, and each region has its own replicas.
    Regions,
    /// A value is stored as chunks and a manifest.
    LargeValues,
    /// The leader of a shard queues the clients that wait for a lock or for an element.
    WaitQueues,
    /// Nodes report slow disks and cut links, and route requests around them.
    PartialFailures,
    /// A replica omits a record that is not newer than the coordinator's.
    ConditionalReads,
    /// A row of a shard's log holds several entries, and a snapshot has several chunks in flight.
    BatchedLog,
    /// Nodes rank work by class, and report the causes of slow requests to each other.
    Scheduling,
    /// Redis clients use scripts, streams, publish and subscribe, and the other commands, messages
    /// and stored kinds that were added with them.
    ExtendedRedis,
    /// The shards of a strong namespace split, and may own ranges of keys.
    Splits,
    /// Ownerless writes include siblings, set additions and counter increments.
    OwnerlessSiblings,
    /// Several nodes copy the shards of a strong namespace into one backup.
    ParallelBackups,
    /// Requests change only the expiry of a key, list leases, and ask peers for sizes.
    Expire,
    /// A partial change of a string logs the replaced bytes for watches, instead of the whole value.
    ReversibleStrings,
    /// Empty range shards merge, and a range shard may have more than 255 ancestors.
    Merges,
    /// A status reports intents apart from hints, and the context of a set lists receipts.
    IntentRecovery,
}

impl Feature {
    /// Returns the version of the peer protocol that introduced the feature.
    #[must_use]
    pub const fn protocol(self) -> u16 {
        match self {
            Self::DefaultLevels
            | Self::OwnerlessWrites
            | Self::CoordinatorRole
            | Self::AutoRebalance => 4,
            Self::StrongNamespaces => 5,
            Self::Programs => 6,
            Self::Tokens | Self::EncryptedBackups => 7,
            Self::LargeValues | Self::Regions => 8,
            Self::WaitQueues | Self::PartialFailures => 9,
            Self::ConditionalReads | Self::BatchedLog => 10,
            Self::Scheduling => 11,
            Self::ExtendedRedis => 12,
            Self::Splits
            | Self::OwnerlessSiblings
            | Self::ParallelBackups
            | Self::Expire
            | Self::ReversibleStrings => 13,
            Self::Merges | Self::IntentRecovery => 14,
        }
    }

    /// Returns the release that introduced the feature.
    #[must_use]
    pub const fn release(self) -> &'static str {
        match self {
            Self::DefaultLevels
            | Self::OwnerlessWrites
            | Self::CoordinatorRole
            | Self::AutoRebalance => "0.5.0",
            Self::StrongNamespaces => "0.6.0",
            Self::Programs => "0.7.0",
            Self::Tokens | Self::EncryptedBackups => "0.8.0",
            Self::LargeValues | Self::Regions => "0.9.0",
            Self::WaitQueues | Self::PartialFailures => "0.10.0",
            Self::ConditionalReads | Self::BatchedLog => "0.11.0",
            Self::Scheduling => "0.13.0",
            Self::ExtendedRedis => "0.14.0",
            Self::Splits
            | Self::OwnerlessSiblings
            | Self::ParallelBackups
            | Self::Expire
            | Self::ReversibleStrings => "0.15.0",
            Self::Merges | Self::IntentRecovery => "0.16.0",
        }
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DefaultLevels => "a default consistency level",
            Self::OwnerlessWrites => "a write without a live replica",
            Self::CoordinatorRole => "the coordinator role",
            Self::AutoRebalance => "automatic rebalancing",
            Self::StrongNamespaces => "a strong namespace",
            Self::Programs => "Redis data in a strong namespace",
            Self::Tokens => "an issued token",
            Self::EncryptedBackups => "an encrypted backup",
            Self::Regions => "a region",
            Self::LargeValues => "a large value",
            Self::BatchedLog => "a log row with several entries",
            Self::WaitQueues => "waiting in order of arrival",
            Self::PartialFailures => "routing around a slow disk or a cut link",
            Self::ConditionalReads => "a conditional read of a replica",
            Self::Scheduling => "scheduling across nodes",
            Self::ExtendedRedis => "this Redis command or data type",
            Self::Splits => "a namespace whose shards split",
            Self::OwnerlessSiblings => "a write of siblings without a live replica",
            Self::ParallelBackups => "a parallel backup of shards",
            Self::Expire => "changing a TTL or listing leases",
            Self::ReversibleStrings => "a partial write of a watched string",
            Self::Merges => "a merge of shards",
            Self::IntentRecovery => "reporting intents apart from hints",
        })
    }
}
