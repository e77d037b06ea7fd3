//! What a coordinator asks of a replica, and what that answers.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_protocol::coordinator::Failure;
use ringwood_protocol::coordinator::write::Answer;
use ringwood_types::{Epoch, Hlc, Incarnation, NamespaceId, NodeId, PartitionId, Record, Version};

use crate::identity::watermark::DiskMark;
use crate::storage::{Draft, Written};

/// What a key is to become.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// This value.
    Put {
        /// The bytes.
        value: Bytes,
        /// What they are; empty for nothing.
        content_type: String,
        /// When they expire.
        deadline: Option<UnixMillis>,
    },
    /// Nothing.
    Delete,
}

impl Payload {
    /// As it is stored under `version`.
    pub(crate) fn record(&self, version: Version) -> Bytes {
        match self {
            Self::Put {
                value,
                content_type,
                ..
            } => {
                let record = Record {
                    version,
                    content_type,
                    value,
                };
                record.to_vec().into()
            }
            Self::Delete => Bytes::copy_from_slice(&Record::tombstone(version)),
        }
    }

    /// What it has become, once it has a version.
    pub(crate) fn written(&self, version: Version) -> Written {
        match self {
            Self::Put { deadline, .. } => Written::Put {
                version,
                deadline: *deadline,
            },
            Self::Delete => Written::Deleted { version },
        }
    }

    pub(crate) fn value_len(&self) -> usize {
        match self {
            Self::Put { value, .. } => value.len(),
            Self::Delete => 0,
        }
    }

    pub(crate) fn deadline(&self) -> Option<UnixMillis> {
        match self {
            Self::Put { deadline, .. } => *deadline,
            Self::Delete => None,
        }
    }
}

/// A question to a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerRequest {
    /// About one key.
    Key(KeyRequest),
    /// To write keys of one partition together.
    Group(GroupRequest),
    /// For a part of a range. Answered by [`PeerReply::Range`].
    Range(RangeRequest),
    /// To keep a write for a replica that does not have it. Answered by [`PeerReply::Kept`].
    Keep(Keep),
}

impl PeerRequest {
    /// Whether a write is to be given its version: then it must not be carried out twice.
    #[must_use]
    pub const fn is_mint(&self) -> bool {
        match self {
            Self::Key(asked) => matches!(
                asked.request,
                ReplicaRequest::Mint { .. } | ReplicaRequest::MintSibling(_)
            ),
            Self::Group(asked) => matches!(asked.request, WriteGroup::Mint { .. }),
            Self::Range(_) | Self::Keep(_) => false,
        }
    }

    /// The same question to store something, for a partition that is in this epoch by now. `None`: it is another one.
    pub(crate) fn store_in(self, epoch: Epoch) -> Option<Self> {
        match self {
            Self::Key(asked) if matches!(asked.request, ReplicaRequest::Store { .. }) => {
                Some(Self::Key(KeyRequest { epoch, ..asked }))
            }
            Self::Group(asked) if matches!(asked.request, WriteGroup::Store { .. }) => {
                Some(Self::Group(GroupRequest { epoch, ..asked }))
            }
            _ => None,
        }
    }
}

/// A question to a replica about one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRequest {
    /// As its coordinator knows the partition.
    pub epoch: Epoch,
    /// Where the key is.
    pub namespace: NamespaceId,
    /// The key.
    pub key: Bytes,
    /// What to do.
    pub request: ReplicaRequest,
}

/// What a replica is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaRequest {
    /// Give a write its version and store it. Must not be carried out twice. Answered by
    /// [`PeerReply::Minted`].
    Mint {
        /// The write.
        payload: Payload,
        /// The version is to be later than this,
        above: Hlc,
        /// and not later than this.
        limit: Hlc,
    },
    /// The same where concurrent writes all stay. Answered by [`PeerReply::MintedSibling`].
    MintSibling(Box<Draft>),
    /// Store what another replica minted. Answered by [`PeerReply::Stored`].
    Store {
        /// As it is stored there.
        record: Bytes,
        /// When it expires.
        deadline: Option<UnixMillis>,
    },
    /// Say what is stored. Answered by [`PeerReply::Found`].
    Read,
}

/// A question to write keys of one partition, all of them or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRequest {
    /// As its coordinator knows the partition.
    pub epoch: Epoch,
    /// Where the keys are.
    pub namespace: NamespaceId,
    /// All of them.
    pub partition: PartitionId,
    /// At least one. Of those to one key the last one stays.
    pub writes: Arc<[(Bytes, Payload)]>,
    /// What is wanted.
    pub request: WriteGroup,
}

/// What is wanted with a group of writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteGroup {
    /// As [`ReplicaRequest::Mint`]; answered by the last version. Times and dots of all are in a row.
    Mint {
        /// Later than this.
        above: Hlc,
        /// Not later than this.
        limit: Hlc,
    },
    /// As [`ReplicaRequest::Store`].
    Store {
        /// The version of the last write.
        last: Version,
    },
}

/// A question for the first keys of a range, in the order of a scan, as far as they are in some partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeRequest {
    /// Where the range is.
    pub namespace: NamespaceId,
    /// The partitions in their order, each in the epoch as its coordinator knows it.
    pub partitions: Vec<(PartitionId, Epoch)>,
    /// The least key.
    pub lower: Bytes,
    /// The key before which the range ends; `None`: with the last one.
    pub upper: Option<Bytes>,
    /// From the end to the beginning.
    pub reverse: bool,
    /// Leave the values out.
    pub keys_only: bool,
    /// Most keys to answer, at least one.
    pub limit: u32,
    /// The answer ends when it has so many bytes; the last key may go beyond.
    pub len_max: u32,
}

/// A write for a replica that did not take it: a hint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keep {
    /// The replica.
    pub target: NodeId,
    /// Where the write belongs.
    pub partition: PartitionId,
    /// Under which it was minted.
    pub minter: Incarnation,
    /// What the replica was to be asked: an encoded [`PeerRequest`] to store something.
    pub request: Bytes,
}

/// What a replica has of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// As it is stored.
    pub record: Bytes,
    /// When it expires.
    pub deadline: Option<UnixMillis>,
}

/// What a replica has of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangePart {
    /// Every key up to the last one, in the order of the scan: tombstones and what has expired too.
    pub keys: Vec<(Bytes, Found)>,
    /// Whether there may be more behind the last one.
    pub has_more: bool,
    /// Partitions of which it says nothing, and why.
    pub left_out: Vec<(PartitionId, Failure)>,
}

/// A replica's answer, as another node gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marked {
    /// How far the replica's disk had come.
    pub mark: DiskMark,
    /// The answer.
    pub reply: PeerReply,
}

/// A replica's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerReply {
    /// It is durable here, under this version.
    Minted(Version),
    /// It is durable here, under this version.
    MintedSibling {
        /// This one.
        version: Version,
        /// All that is held of the key, as it is stored: what the other replicas are to store.
        object: Bytes,
    },
    /// It is durable here, or was; whether it won.
    Stored(Answer),
    /// What is stored, a tombstone and what has expired too.
    Found(Option<Found>),
    /// What is stored in a range. Without values that were not asked for.
    Range(RangePart),
    /// It is kept, durably.
    Kept,
    /// It was not done, or nobody knows.
    Failed(Failure),
}
