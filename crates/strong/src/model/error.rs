//! The errors of strong namespaces, and the limits that a request can exceed.

use std::fmt;

use ringwood_wire::encoded_variants;

use super::id::{LeaseId, Revision};
use super::limits;
use super::past::Readable;

/// The reason why a request failed. Except for [`Error::OutcomeUnknown`], a write that fails was
/// not applied and never will be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request contradicts itself or the namespace.
    #[error("{why}")]
    Invalid {
        /// The mistake and its correction.
        why: String,
    },
    /// The request exceeds a limit.
    #[error("{limit}")]
    OverLimit {
        /// The limit.
        limit: Limit,
    },
    /// The request names a revision that the shard has not reached.
    #[error(
        "revision {revision} is ahead of the shard, which is at revision {current}; use a revision that this key or shard returned"
    )]
    FutureRevision {
        /// The revision in the request.
        revision: Revision,
        /// The shard's revision.
        current: Revision,
    },
    /// An increment found a value that is not a number.
    #[error("the value is not a decimal 64-bit integer, so it cannot be incremented")]
    NotAnInteger,
    /// An increment would leave the range of a counter.
    #[error("counter overflow: the total does not fit in a signed 64-bit integer")]
    Overflow,
    /// The lease does not exist.
    #[error("lease {lease} has expired, was revoked or never existed; grant a new lease")]
    LeaseNotFound {
        /// The lease.
        lease: LeaseId,
    },
    /// The id that the client chose for a new lease is taken.
    #[error("lease {lease} already exists; choose another id, or omit the id")]
    LeaseExists {
        /// The lease.
        lease: LeaseId,
    },
    /// A key and its lease belong to different shards.
    #[error(
        "lease {lease} belongs to another shard or routing group than the key; grant a lease for this key"
    )]
    LeaseOfOtherShard {
        /// The lease.
        lease: LeaseId,
    },
    /// The idempotency key belongs to a different request.
    #[error("the idempotency key was already used for a different request; use a new key")]
    IdempotencyKeyReused,
    /// The events after a watch's cursor have been dropped.
    #[error(
        "the history up to revision {floor} has been compacted; read the keys again and watch from there"
    )]
    HistoryCompacted {
        /// The oldest revision after which a watch can start.
        floor: Revision,
    },
    /// The write would enlarge a namespace that has reached its quota.
    #[error(
        "the namespace has reached its storage quota; raise bytes_max, or delete keys unless it keeps past versions"
    )]
    QuotaExceeded,
    /// The write would enlarge a shard, and its leader or every quorum has a full disk.
    #[error(
        "the shard's leader or too many of its replicas have a full disk; delete keys or add space"
    )]
    DiskFull,
    /// The shard has no leader that this node can reach.
    #[error("the shard has no reachable leader; retry, and check that most of its replicas are up")]
    NoLeader,
    /// Other transactions held locks on the keys until the request's deadline.
    #[error("other transactions kept the keys locked for too long; retry")]
    Contended,
    /// Too many requests are waiting.
    #[error("too many requests are waiting for the shard; retry later")]
    Overloaded,
    /// The request's deadline passed before the request had any effect.
    #[error("the request timed out before it had any effect; retry")]
    TimedOut,
    /// The write may have been applied, or may be applied later.
    #[error(
        "the shard did not confirm the write, which may still be applied; read the keys, or retry with the same idempotency key"
    )]
    OutcomeUnknown,
    /// A replica cannot read its stored data.
    #[error("a replica cannot read the shard: {why}")]
    Storage {
        /// The engine's error, or the description of the malformed row.
        why: String,
    },
    /// The replica cannot serve the request, and has appended nothing. The driver sends the request
    /// to the leader, so clients do not see this error.
    #[error("this replica is not the shard's leader; retry")]
    NotLeader,
    /// The snapshot that a scan names has been released.
    #[error(
        "the shard's snapshot was lost to a restart, a move, a timeout or too many newer ones; take a new one"
    )]
    PinLost,
    /// A cursor or a range token is malformed, or was issued for another request.
    #[error("{why}")]
    BadCursor {
        /// The mistake and its correction.
        why: String,
    },
    /// An operation on a plain value found a collection or a large value, or the reverse.
    #[error(
        "the key holds another type of data than the operation needs; use another key, or delete this one first"
    )]
    WrongKind,
    /// A shard that the request needs has split. No attempt of the request on that shard has taken
    /// effect, and none will. The driver plans the request again, unless the request names the shard.
    #[error("the shard has split, and the request had no effect; retry")]
    Moved,
    /// An [optimistic](super::Program::is_optimistic) program has found changed data, or another client's
    /// claim.
    #[error("another client has changed or claimed the keys; retry")]
    Conflict,
    /// A split has moved the lease to its keys. The driver sends the request to that shard, unless the
    /// request also has other operations.
    #[error("the lease has moved to another shard; use it in a request of its own")]
    LeaseMoved {
        /// The position of the lease on the hash ring.
        position: u16,
    },
    /// A read names a moment whose versions the shard does not have.
    #[error("the moment is before the kept versions; the shard can be read at {readable}")]
    BeforeWindow {
        /// The moments that can be read.
        readable: Box<Readable>,
    },
    /// A read names a moment that the shard has not reached.
    #[error("the moment is in the future; the shard can be read at {readable}")]
    FutureMoment {
        /// The moments that can be read.
        readable: Box<Readable>,
    },
    /// A read of the past has reached a shard that keeps no versions.
    #[error(
        "the namespace keeps no past versions; set keep_versions_seconds to keep them from now on"
    )]
    VersionsNotKept,
    /// A put that keeps the value or the lease of its key has found no key.
    #[error("the key does not exist, so it has no value or lease to keep")]
    KeyNotFound,
    /// The namespace has changed its role since a node admitted the write.
    #[error("the role of the namespace changed before the write was applied; retry")]
    TermEnded,
}

encoded_variants!(Error {
    1 => Invalid { why },
    2 => OverLimit { limit },
    3 => FutureRevision { revision, current },
    4 => NotAnInteger {},
    5 => Overflow {},
    6 => LeaseNotFound { lease },
    7 => LeaseExists { lease },
    8 => LeaseOfOtherShard { lease },
    9 => IdempotencyKeyReused {},
    10 => HistoryCompacted { floor },
    11 => QuotaExceeded {},
    12 => DiskFull {},
    13 => NoLeader {},
    14 => Contended {},
    15 => Overloaded {},
    16 => TimedOut {},
    17 => OutcomeUnknown {},
    18 => Storage { why },
    19 => NotLeader {},
    20 => PinLost {},
    21 => BadCursor { why },
    22 => WrongKind {},
    23 => Moved {},
    24 => Conflict {},
    30 => LeaseMoved { position },
    40 => BeforeWindow { readable },
    41 => FutureMoment { readable },
    42 => VersionsNotKept {},
    43 => KeyNotFound {},
    50 => TermEnded {},
});

/// The text of [`Error::other_shard`]. It identifies that error on the wire.
const OTHER_SHARD: &str =
    "the script or program used a key of another shard; keep all of its keys in one shard";

/// The text of [`Error::forbidden_write`], which identifies that error.
const FORBIDDEN_WRITE: &str = "a read-only program tried to write";

impl Error {
    /// Returns the error of a read-only program that tries to write.
    #[must_use]
    pub fn forbidden_write() -> Self {
        Self::invalid(FORBIDDEN_WRITE)
    }

    /// Returns whether this is [`Error::forbidden_write`].
    #[must_use]
    pub fn is_forbidden_write(&self) -> bool {
        matches!(self, Self::Invalid { why } if why == FORBIDDEN_WRITE)
    }

    /// Returns the error of a program that needs keys outside its shard.
    #[must_use]
    pub fn other_shard() -> Self {
        Self::invalid(OTHER_SHARD)
    }

    /// Returns whether this is [`Error::other_shard`].
    #[must_use]
    pub fn is_other_shard(&self) -> bool {
        matches!(self, Self::Invalid { why } if why == OTHER_SHARD)
    }

    /// Returns an [`Error::Invalid`].
    #[must_use]
    pub fn invalid(why: impl Into<String>) -> Self {
        Self::Invalid { why: why.into() }
    }

    pub(crate) fn revision_across_shards() -> Self {
        Self::invalid(
            "a revision belongs to one shard, but these keys span several; use a time or a cursor, or the keys of one shard",
        )
    }

    pub(crate) fn bad_cursor(why: impl Into<String>) -> Self {
        Self::BadCursor { why: why.into() }
    }

    /// Returns the error for a response of another kind than the request calls for.
    pub(crate) fn mismatched_response() -> Self {
        Self::Storage {
            why: "its response does not match the request".into(),
        }
    }

    /// Returns the error for a shard whose only copy a repair has lost.
    #[must_use]
    pub fn lost_in_repair() -> Self {
        Self::Storage {
            why: "the shard was lost in a repair; restore its namespace from a backup".into(),
        }
    }

    /// Returns whether the cause is corrupt data. Only the engine's message crosses the network.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        matches!(self, Self::Storage { why } if why.contains(" is corrupt at byte "))
    }

    /// Returns whether only the evaluation of a transaction has this result, so that a transaction with an
    /// idempotency key has recorded it. The limits on entries and results are missing, because a shard also
    /// checks those when it writes the record or collects votes.
    pub(crate) fn is_recorded(&self) -> bool {
        match self {
            Self::Conflict
            | Self::NotAnInteger
            | Self::Overflow
            | Self::WrongKind
            | Self::LeaseNotFound { .. }
            | Self::LeaseExists { .. } => true,
            Self::OverLimit { limit } => matches!(
                limit,
                Limit::ReplyRoom { .. }
                    | Limit::OutputLen
                    | Limit::ReadLen
                    | Limit::KeysVisited
                    | Limit::ValueLen { .. }
                    | Limit::RangeKeys
                    | Limit::LeaseKeys
                    | Limit::Leases
            ),
            _ => self.is_other_shard(),
        }
    }

    /// Returns whether a write that failed with this error may still take effect.
    #[must_use]
    pub const fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::OutcomeUnknown)
    }
}

impl From<Limit> for Error {
    fn from(limit: Limit) -> Self {
        Self::OverLimit { limit }
    }
}

/// One of the [limits].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// [`limits::KEY_LEN_MAX`].
    KeyLen,
    /// [`limits::OPERATIONS_MAX`].
    Operations,
    /// [`limits::TRANSACTION_LEN_MAX`].
    TransactionLen,
    /// [`limits::RESULTS_LEN_MAX`].
    ResultsLen,
    /// [`limits::RANGE_KEYS_MAX`].
    RangeKeys,
    /// [`limits::LEASE_KEYS_MAX`], or the size of the entry that ends the lease.
    LeaseKeys,
    /// [`limits::LEASES_MAX`].
    Leases,
    /// The size of a log entry, which the engine's settings can make smaller than
    /// [`limits::TRANSACTION_LEN_MAX`].
    EntryLen {
        /// The limit in bytes.
        max: u64,
    },
    /// The size of a value that a program writes.
    ValueLen {
        /// The limit in bytes.
        max: u64,
    },
    /// [`limits::OUTPUT_LEN_MAX`].
    OutputLen,
    /// [`limits::STAGED_LEN_MAX`].
    StagedLen,
    /// [`limits::KEYS_VISITED_MAX`].
    KeysVisited,
    /// [`limits::READ_LEN_MAX`].
    ReadLen,
    /// The memory that the sender of a program has reserved for its output. Only a program that
    /// states this size gets the error.
    ReplyRoom {
        /// A lower bound on the bytes to reserve before the program is sent again.
        needed: u32,
    },
}

encoded_variants!(Limit {
    1 => KeyLen {},
    2 => Operations {},
    3 => TransactionLen {},
    4 => ResultsLen {},
    5 => RangeKeys {},
    6 => LeaseKeys {},
    7 => Leases {},
    8 => EntryLen { max },
    9 => ValueLen { max },
    10 => OutputLen {},
    11 => KeysVisited {},
    12 => ReadLen {},
    13 => ReplyRoom { needed },
    30 => StagedLen {},
});

/// Describes a request that exceeds the limit.
impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KeyLen => write!(f, "a key is larger than {} bytes", limits::KEY_LEN_MAX),
            Self::Operations => write!(
                f,
                "the transaction has more than {} conditions or operations; split it",
                limits::OPERATIONS_MAX
            ),
            Self::TransactionLen => write!(
                f,
                "the transaction is larger than {} MiB; split it",
                limits::TRANSACTION_LEN_MAX >> 20
            ),
            Self::ResultsLen => write!(
                f,
                "the values to return are larger than {} MiB; read fewer keys at once",
                limits::RESULTS_LEN_MAX >> 20
            ),
            Self::RangeKeys => write!(
                f,
                "the ranges contain more than {} keys of one shard; use smaller ranges",
                limits::RANGE_KEYS_MAX
            ),
            Self::LeaseKeys => write!(
                f,
                "the lease would have more than {} keys, or more than one log entry can delete; use another lease",
                limits::LEASE_KEYS_MAX
            ),
            Self::EntryLen { max } => write!(
                f,
                "the changes do not fit into one log entry of {max} bytes; write fewer or smaller keys and values at once"
            ),
            Self::StagedLen => write!(
                f,
                "the changes are larger than {} MiB; write less at once",
                limits::STAGED_LEN_MAX >> 20
            ),
            Self::ValueLen { max } => write!(f, "the value would be larger than {max} bytes"),
            Self::OutputLen => write!(
                f,
                "the reply would be larger than {} MiB; read less at once",
                limits::OUTPUT_LEN_MAX >> 20
            ),
            Self::ReplyRoom { needed } => write!(f, "the reply needs {needed} bytes of memory"),
            Self::KeysVisited => write!(
                f,
                "the command would pass over more than {} present or recently deleted keys; scan the keys in pages",
                limits::KEYS_VISITED_MAX
            ),
            Self::ReadLen => write!(
                f,
                "the command would read more than {} MiB; work on smaller parts of the data",
                limits::READ_LEN_MAX >> 20
            ),
            Self::Leases => write!(
                f,
                "the shard has reached its limit of {} leases; revoke some, or share one lease among several keys",
                limits::LEASES_MAX
            ),
        }
    }
}
