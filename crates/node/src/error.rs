//! The errors of a node, and the outcome that each one implies for a write.
//!
//! Every message is a complete statement that can be shown to a client. Unless a variant's
//! documentation states otherwise, the request had no effect.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use ringwood_control::protections::Unprotected;
use ringwood_control::topology::{Feature, Refused, TokenRefusal};
use ringwood_lsm as lsm;
use ringwood_protocol::intents::OwnerlessFailure;
use ringwood_protocol::quorum::{Failure, read, write};
use ringwood_strong::model as strong;
use ringwood_types::{ContextError, PartitionCount, PartitionId, RecordError};

use crate::cursor::CursorError;

/// The outcome of a write that returned an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The write was not applied and never will be.
    NotApplied,
    /// The write was applied, and a later step failed.
    Applied,
    /// The write may have been applied, or may become visible after a restart.
    Unknown,
}

/// The reason why a request failed. [`NodeError::outcome`] tells whether a write may still have
/// been applied.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The key is empty.
    #[error("the key is empty")]
    EmptyKey,

    /// The key exceeds the size limit.
    #[error("the key is {len} bytes long, but the limit is {limit}")]
    KeyTooLarge {
        /// The key's size in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },

    /// The value exceeds the size limit of the namespace or the node.
    #[error("the value is {len} bytes long, but the limit is {limit}")]
    ValueTooLarge {
        /// The value's size in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },

    /// The content type is too long or is not printable ASCII.
    #[error("the content type must be at most {limit} bytes of printable ASCII")]
    InvalidContentType {
        /// The limit in bytes.
        limit: usize,
    },

    /// The time to live is out of range.
    #[error("the TTL must be from 1 to {limit} seconds, but is {seconds}")]
    InvalidTtl {
        /// The requested TTL in seconds.
        seconds: i64,
        /// The maximum TTL in seconds.
        limit: i64,
    },

    /// The causal context is malformed or was issued for another key. Read the key again.
    #[error(transparent)]
    InvalidContext(#[from] ContextError),

    /// The namespace does not exist or was dropped.
    #[error("there is no namespace {name:?}")]
    NoSuchNamespace {
        /// The namespace's name.
        name: String,
    },

    /// A restore has replaced the namespace since the request looked it up.
    #[error("a restore replaced namespace {name:?} during the request; retry")]
    NamespaceReplaced {
        /// The namespace's name.
        name: String,
    },

    /// The disk failed while the namespace was being dropped. Whether it still exists is known only
    /// after the store is reopened.
    #[error(
        "the disk failed while namespace {name:?} was being dropped; restart the node to see whether it still exists"
    )]
    NamespaceInDoubt {
        /// The namespace's name.
        name: String,
    },

    /// A namespace with this name already exists.
    #[error("namespace {name:?} already exists")]
    NamespaceExists {
        /// The namespace's name.
        name: String,
    },

    /// The name is not valid for a namespace.
    #[error(
        "{name:?} is not a valid namespace name; use 1 to 63 characters from a-z, 0-9, '.', '_' and '-', starting with a letter or digit"
    )]
    InvalidNamespaceName {
        /// The requested name.
        name: String,
    },

    /// The default namespace cannot be dropped.
    #[error("the default namespace cannot be dropped")]
    DefaultNamespace,

    /// The policy `protected` forbids the operation.
    #[error(
        "namespace {name:?} is protected, so it cannot be {action}; an administrator can lift the \
         protection with `ringwood namespace set {name} --protected false`"
    )]
    ProtectedNamespace {
        /// The name of the namespace.
        name: String,
        /// The refused action, such as `dropped`.
        action: &'static str,
    },

    /// Every namespace id has been used.
    #[error("no more namespaces can be created because all 2 billion namespace ids have been used")]
    NamespacesExhausted,

    /// The node has the maximum number of namespaces. Drop one or raise the limit.
    #[error("the node already has {count} namespaces, and the limit is {limit}")]
    TooManyNamespaces {
        /// The current number of namespaces.
        count: usize,
        /// The maximum number of namespaces.
        limit: usize,
    },

    /// The namespace policy has an unsupported value.
    #[error("policy {field}: {why}")]
    UnsupportedPolicy {
        /// The policy's field.
        field: &'static str,
        /// The reason, and the values that are supported.
        why: &'static str,
    },

    /// A token cannot be created or revoked.
    #[error(transparent)]
    Token(#[from] TokenRefusal),

    /// The topology of a standalone node has rejected a command.
    #[error(transparent)]
    Refused(Refused),

    /// The start of the range is greater than its end.
    #[error("the start of the range is greater than its end")]
    InvertedRange,

    /// The requested page size is out of range.
    #[error("the page size must be from 1 to {limit_max} entries, but is {limit}")]
    InvalidLimit {
        /// The requested number of entries.
        limit: usize,
        /// The maximum number of entries.
        limit_max: usize,
    },

    /// The cursor is malformed or belongs to another scan. Restart the scan.
    #[error(transparent)]
    InvalidCursor(#[from] CursorError),

    /// The batch has too many items. Send smaller batches.
    #[error("the batch has {items} items, but the limit is {limit}")]
    BatchTooLarge {
        /// The number of items in the batch.
        items: usize,
        /// The maximum number of items.
        limit: usize,
    },

    /// The batch's writes to one partition are too large to apply atomically. Send smaller batches.
    #[error("the batch writes {len} bytes to the partition of this key, but the limit is {limit}")]
    BatchTooLong {
        /// The size of the writes in the log, in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },

    /// This batch item was skipped. Send it again unchanged.
    #[error("the item was not processed; send it again")]
    Unprocessed,

    /// The namespace exceeded its rate limit. Retry after the given time.
    #[error("namespace {name:?} exceeded its rate limit of {limit} requests per second")]
    RateLimited {
        /// The namespace.
        name: String,
        /// The limit in requests per second.
        limit: u64,
        /// The time until the next request can be admitted.
        retry_after: Duration,
    },

    /// The namespace has reached its storage quota. Reads and deletes still work. Puts work again
    /// after enough data is deleted and compacted.
    #[error(
        "namespace {name:?} stores about {bytes} bytes and has reached its quota of {limit} bytes"
    )]
    QuotaExceeded {
        /// The namespace.
        name: String,
        /// The approximate stored size in bytes.
        bytes: u64,
        /// The quota in bytes.
        limit: u64,
    },

    /// A namespace that keeps past versions has reached its storage quota.
    #[error(
        "the namespace has reached its storage quota; past versions count, so deleting keys frees nothing \
         until they expire; raise bytes_max or shorten keep_versions_seconds"
    )]
    QuotaWithVersions,

    /// A large value does not fit in the rest of the namespace's storage quota.
    #[error(
        "a value of {len} bytes would exceed the quota of namespace {name:?}, which is {limit} bytes; \
         raise the quota, or delete keys and retry once their space has been freed"
    )]
    UploadOverQuota {
        /// The namespace.
        name: String,
        /// The announced size of the value in bytes.
        len: u64,
        /// The quota in bytes.
        limit: u64,
    },

    /// This node is a cluster member but has not received the topology yet. Retry shortly or use
    /// another node.
    #[error("this node has not heard from its cluster yet; retry shortly or use another node")]
    NoView,

    /// A member of the cluster runs a release that cannot handle the request.
    #[error("{}", Refused::NotUpgraded { feature: *feature })]
    NotUpgraded {
        /// The feature that the request needs.
        feature: Feature,
    },

    /// The request needs replicas on other nodes, and the caller cannot reach other nodes.
    #[error("the key has replicas on other nodes, so this node cannot complete the request alone")]
    HasReplicas,

    /// The consistency level needs several replicas, but this node is the only one.
    #[error("the consistency level requires several replicas, but this node is the only one")]
    TooFewReplicas,

    /// The request did not reach its quorum. A write may have an unknown outcome.
    #[error(transparent)]
    Replicas(Box<QuorumError>),

    /// The key has the maximum number of siblings, or the context covers too many versions. Read
    /// the key and write with the returned context.
    #[error("the key has too many siblings; read it and write with the returned context")]
    TooManySiblings,

    /// Another region is further behind than the cluster's `max_lag_seconds` allows.
    #[error(
        "region {regions} is further behind than `max_lag_seconds` allows, so the write was not \
         applied; retry when the region has caught up, or raise the limit"
    )]
    RegionLagging {
        /// The name of the region. If the coordinator cannot tell, the candidates are joined by "or".
        regions: Box<str>,
    },

    /// The counter's value, or the increment needed to set it, does not fit in 64 bits.
    #[error("counter overflow: the value or the change does not fit in a signed 64-bit integer")]
    CounterOverflow,

    /// The actor named by an increment is not a replica of the key any more. This attempt had no
    /// effect, but the outcome of earlier attempts is unknown.
    #[error(
        "the actor named in this increment is no longer a replica of the key, so it is unknown whether an earlier attempt was applied"
    )]
    ActorGone,

    /// The operation does not match the namespace's type: counters, sets or plain values.
    #[error("namespace {name:?} {reason}")]
    WrongNamespaceType {
        /// The namespace.
        name: String,
        /// The rest of the message: the namespace's type and its consequence for the request.
        reason: &'static str,
    },

    /// The key of a put in a namespace of sets does not name an element.
    #[error("namespace {name:?} stores sets; add elements through the …/sets/ routes")]
    NotASetElement {
        /// The namespace.
        name: String,
    },

    /// Damage may have destroyed the last copy of an acknowledged write to the keys that were read.
    #[error(
        "damage on several nodes may have destroyed writes to this range of keys in partition \
         {partition}; read it at the level `one`, or see `ringwood cluster accept-loss`"
    )]
    DoubtfulKeys {
        /// The partition of the keys.
        partition: PartitionId,
    },

    /// The keys are doubtful, and damage keeps the replicas from reading them.
    #[error(
        "damage on several nodes has made this range of keys in partition {partition} unreadable; \
         see `ringwood cluster accept-loss`"
    )]
    UnreadableKeys {
        /// The partition of the keys.
        partition: PartitionId,
    },

    /// A stored record is corrupt. Other keys remain readable, and `ringwood verify` reports
    /// details.
    #[error("a record of partition {partition} is corrupt: {cause}")]
    DamagedRecord {
        /// The record's partition.
        partition: PartitionId,
        /// The decoding error.
        cause: RecordError,
    },

    /// The manifest or a chunk of a large value is corrupt.
    #[error("{} of a large value is corrupt; run `ringwood verify` on its replicas, or write the value again", chunk.map_or_else(|| "the description".to_owned(), |index| format!("chunk {index}")))]
    DamagedLargeValue {
        /// The index of the chunk, or `None` for the manifest or an upload record.
        chunk: Option<u32>,
    },

    /// The upload of a large value was taken for abandoned, because its node was unreachable.
    #[error(
        "the cluster lost contact with this node during the upload and discarded it; send the value again"
    )]
    UploadClosed,

    /// A request to a strong namespace failed. The outcome depends on the error.
    #[error(transparent)]
    Strong(#[from] strong::Error),

    /// No leader of a shard is reachable, and the namespace's home is another region than this node's.
    /// The request was not applied.
    #[error(
        "namespace {name:?} has its home in region {home}, where this node cannot reach the shard's leader; send the request to a node in {home}, use a stale read, or move the home with `ringwood namespace home`"
    )]
    HomeUnreachable {
        /// The namespace.
        name: String,
        /// The home region.
        home: String,
    },

    /// The role or the term of a namespace does not permit the request.
    #[error("namespace {name:?} {refusal}")]
    Role {
        /// The namespace.
        name: String,
        /// The reason. The box keeps every error small.
        refusal: Box<RoleRefusal>,
    },

    /// The storage engine failed. The outcome depends on the engine's error.
    #[error(transparent)]
    Engine(#[from] lsm::Error),
}

/// The reason of a [`NodeError::Role`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RoleRefusal {
    /// The namespace follows a source.
    #[error("is a standby")]
    Standby {
        /// The description of the source.
        origin: String,
        /// Whether its first copy is incomplete.
        is_loading: bool,
    },
    /// The writes of the namespace are stopped.
    #[error("has stopped its writes for a switch to a standby or to another mode; retry")]
    Stopped,
    /// The role changed after the node had admitted the write of an ordinary client.
    #[error("changed its role before the write was applied; retry")]
    Changed,
    /// The request names a term that has ended.
    #[error(
        "was promoted, was replaced or has another feeder, so the term of this request has ended"
    )]
    TermEnded,
    /// The request names a term that this node has not applied.
    #[error("has not reached the term of this request on this node; retry")]
    TermUnknown,
}

impl RoleRefusal {
    /// Returns the error of the namespace `name`.
    #[cold]
    #[must_use]
    pub fn of(self, name: &str) -> NodeError {
        NodeError::Role {
            name: name.to_owned(),
            refusal: Box::new(self),
        }
    }
}

impl NodeError {
    /// Returns the outcome of a write that failed with this error.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            // If the engine had started to write the record, it would report `OutcomeUnknown`.
            Self::Engine(error) if error.is_disk_full() => Outcome::NotApplied,
            Self::Engine(lsm::Error::Io {
                operation: "read", ..
            }) => Outcome::NotApplied,
            Self::Engine(lsm::Error::OutcomeUnknown { .. } | lsm::Error::Io { .. }) => {
                Outcome::Unknown
            }
            Self::Replicas(error) => error.outcome,
            Self::ActorGone | Self::Strong(strong::Error::OutcomeUnknown) => Outcome::Unknown,
            _ => Outcome::NotApplied,
        }
    }

    /// Returns whether a read has to be repeated on a thread that may wait for the disk.
    pub(crate) fn would_block(&self) -> bool {
        matches!(self, Self::Engine(lsm::Error::WouldBlock))
    }

    /// Returns how long to wait before retrying, if that is known.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::RateLimited { retry_after, .. } => Some(*retry_after),
            _ => None,
        }
    }

    /// Returns whether the same request may succeed later without any change.
    #[must_use]
    pub fn retryable(&self) -> bool {
        match self {
            Self::Unprocessed | Self::RateLimited { .. } | Self::NoView | Self::Replicas(_) => true,
            Self::UploadClosed | Self::RegionLagging { .. } | Self::NamespaceReplaced { .. } => {
                true
            }
            Self::Engine(lsm::Error::Stalled | lsm::Error::Blocked { .. }) => true,
            Self::Engine(error) => error.is_disk_full(),
            Self::HomeUnreachable { .. } => true,
            Self::Role { refusal, .. } => match **refusal {
                RoleRefusal::Standby { is_loading, .. } => is_loading,
                RoleRefusal::TermEnded => false,
                RoleRefusal::Stopped | RoleRefusal::Changed | RoleRefusal::TermUnknown => true,
            },
            Self::Strong(error) => {
                use strong::Error::{Contended, DiskFull, NoLeader, Overloaded, TimedOut};
                matches!(
                    error,
                    Contended | DiskFull | NoLeader | Overloaded | TimedOut
                )
            }
            _ => false,
        }
    }
}

/// The details of a request that did not reach its quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumError {
    /// The reason.
    pub why: QuorumFailure,
    /// The outcome, if the request was a write.
    pub outcome: Outcome,
    /// The number of replicas that answered the read or stored the write.
    pub answered: usize,
    /// The size of the replica set.
    pub of: usize,
    /// The names of the replicas that failed, with the reason.
    pub failures: Vec<(String, Failure)>,
    /// If the request needs every region: the names of the regions with too few available replicas.
    pub regions: Vec<String>,
}

/// The reason why a request did not reach its quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumFailure {
    /// A read failed.
    Read(read::ReadFailure),
    /// A write failed.
    Write(write::WriteFailure),
    /// No replica accepted a sloppy write, and other nodes could not hold it.
    Ownerless(OwnerlessFailure),
}

impl fmt::Display for QuorumError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { answered, of, .. } = self;
        if !self.regions.is_empty() {
            let regions = self.regions.join(" and in region ");
            write!(
                f,
                "the request needs every region, but too few replicas are available in \
                 region {regions}: "
            )?;
        }
        // Too few answers need no reason beyond the count.
        match self.why {
            QuorumFailure::Read(read::ReadFailure::TooFewAnswered) => {
                write!(f, "only {answered} of {of} replicas answered")?;
            }
            QuorumFailure::Write(write::WriteFailure::TooFewAnswered) => {
                write!(f, "only {answered} of {of} replicas confirmed the write")?;
            }
            QuorumFailure::Write(why @ write::WriteFailure::NobodyMints) => write!(f, "{why}")?,
            QuorumFailure::Ownerless(why) => write!(f, "{why}")?,
            // No replica was asked.
            QuorumFailure::Read(why @ read::ReadFailure::TooFewUp(_)) => write!(f, "{why}")?,
            QuorumFailure::Read(why) => write!(f, "{why}; {answered} of {of} replicas answered")?,
            QuorumFailure::Write(why) => {
                write!(f, "{why}; {answered} of {of} replicas confirmed the write")?;
            }
        }
        for (index, (node, failure)) in self.failures.iter().enumerate() {
            let separator = if index == 0 { " (" } else { "; " };
            write!(f, "{separator}{node}: {failure}")?;
        }
        f.write_str(if self.failures.is_empty() { "" } else { ")" })
    }
}

impl std::error::Error for QuorumError {}

/// The reason why a node could not be opened. The stored data is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The storage engine could not open the directory.
    #[error(transparent)]
    Engine(#[from] lsm::Error),

    /// The directory contains a store that was not created by a node.
    #[error("{} contains a store that does not belong to a Ringwood node", path.display())]
    NotANode {
        /// The directory.
        path: PathBuf,
    },

    /// The directory was written by a newer version.
    #[error(
        "{} was written by a newer version (node format {found}, this build reads {supported})",
        path.display()
    )]
    UnsupportedFormat {
        /// The directory.
        path: PathBuf,
        /// The format found.
        found: u32,
        /// The newest format that this build reads.
        supported: u32,
    },

    /// The configured number of partitions differs from the store's, which cannot be changed.
    #[error(
        "the store has {stored} partitions, but the configuration asks for {asked}; the number \
         cannot be changed, so remove --partitions (cluster.partitions) or set it to {stored}"
    )]
    PartitionsMismatch {
        /// The number in the store.
        stored: PartitionCount,
        /// The number in the configuration.
        asked: PartitionCount,
    },

    /// A record in the system keyspace is corrupt.
    #[error("the system record {record:?} is corrupt")]
    DamagedSystemRecord {
        /// Its key in the system keyspace.
        record: String,
    },

    /// The store never joined a cluster, was removed from it, or never received its topology.
    #[error("{} belongs to no cluster", path.display())]
    NoCluster {
        /// The directory.
        path: PathBuf,
    },

    /// The node is a cluster member, and an offline repair of its directory lost data.
    #[error(
        "this data directory lost data in a repair and cannot rejoin its cluster. The other nodes must \
         rebuild the node in an empty data directory, under the same name and address. Keep this \
         directory until they have finished. If they cannot, combine all remaining directories with \
         `ringwood backup rescue`"
    )]
    LostEntries,

    /// The surviving copies of a shard and of its children do not form a set of serving shards.
    #[error(
        "shard {group} was part of a split, and a recovery would discard data that only its copy holds; \
         nothing was changed. Save all data with `ringwood backup rescue`, and restore that backup"
    )]
    InterruptedSplit {
        /// The shard whose copy would be discarded.
        group: ringwood_control::topology::GroupId,
    },

    /// The store has data, but lacks the node's identity or its catalog of namespaces.
    #[error(
        "{} has lost the node's identity or its list of namespaces, so no node can start from it. \
         Start a cluster member with an empty data directory and the same name and address. To save \
         the keys of a standalone node, run `ringwood backup rescue URL DIR --allow-missing` with \
         only this directory, and restore that backup into a new node",
        path.display()
    )]
    LostIdentity {
        /// The directory.
        path: PathBuf,
    },

    /// A shard that a repair has lost could not be marked as lost.
    #[error("cannot mark a shard as lost, so it would start empty: {why}")]
    LostShard {
        /// The cause.
        why: String,
    },

    /// The node lacks protections that its store or its cluster demands.
    #[error(transparent)]
    Unprotected(#[from] Unprotected),

    /// An option has an invalid value.
    #[error("option {option}: {why}")]
    InvalidOption {
        /// The option's name.
        option: &'static str,
        /// The problem and the accepted values.
        why: &'static str,
    },
}

impl OpenError {
    /// Returns whether stored data is damaged, as opposed to a wrong setting, key or permission.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Engine(lsm::Error::Io {
                operation, source, ..
            }) => *operation == "read" && source.raw_os_error() == Some(EIO),
            Self::Engine(lsm::Error::Encryption { problem, .. }) => {
                *problem == lsm::EncryptionProblem::KeyringCorrupt
            }
            Self::Engine(lsm::Error::Corruption(_))
            | Self::DamagedSystemRecord { .. }
            | Self::LostEntries
            | Self::LostIdentity { .. } => true,
            _ => false,
        }
    }
}

/// The error number of a failed device on Linux and macOS.
const EIO: i32 = 5;
