//! The requests that a node sends to one shard, and their responses.

use bytes::Bytes;
use ringwood_wire::encoded_variants;

use crate::model::{
    Event, KeyRange, Lease, LeaseId, LeasePage, LoadStep, LoggedChanges, Page, PastRequest,
    PinnedRead, QueueRequest, ReadMode, Record, Revision, RowPage, Scan, Transaction, Verdict,
    VersionPage,
};

/// The number that the caller gave a request. It is unique among the shard's unanswered requests.
pub type RequestId = u64;

/// A request to one shard. The node that accepted it from a client has validated it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum ShardRequest {
    /// Runs a transaction that lies within the shard. The response is a verdict.
    Transact { transaction: Transaction },
    /// Reads `key`. The response is a record.
    Get { key: Bytes, mode: ReadMode },
    /// Reads one page of the shard's keys.
    Scan { scan: Scan, mode: ReadMode },
    /// Reads one page of the snapshot that the leader [pinned](crate::model::Operation::Pin) at
    /// `revision`, and keeps the snapshot for longer. A limit of 0 only keeps it. The page includes
    /// overdue keys.
    ScanPinned { scan: Scan, revision: Revision },
    /// Describes `lease`, and restarts its timer if `keep_alive` is set.
    Lease { lease: LeaseId, keep_alive: bool },
    /// Lists up to `limit` leases, starting at the id `from`.
    Leases { from: LeaseId, limit: u16 },
    /// Reads the events in `range` that follow the revision `after` from any replica's committed
    /// log, in whole entries and up to about `len_max` bytes. Without events, the replica waits up
    /// to `wait_ms` for one. Without `after`, the response is empty and gives the present revision,
    /// which includes the events of every write that was acknowledged before the request.
    Events {
        range: KeyRange,
        after: Option<Revision>,
        len_max: u32,
        wait_ms: u32,
    },
    /// Performs `read` on the snapshot at `revision`, and keeps the snapshot for longer.
    ReadPinned {
        read: PinnedRead,
        revision: Revision,
    },
    /// Passes `request` to the leader's wait queues. The response is a turn.
    Queue { request: QueueRequest },
    /// Takes a `step` of the `load` that an earlier response has named.
    Load { load: Revision, step: LoadStep },
    /// Passes a `request` about past versions to the leader.
    Past { request: Box<PastRequest> },
}

encoded_variants!(ShardRequest {
    1 => Transact { transaction },
    2 => Get { key, mode },
    3 => Scan { scan, mode },
    4 => ScanPinned { scan, revision },
    5 => Lease { lease, keep_alive },
    6 => Events { range, after, len_max, wait_ms },
    7 => ReadPinned { read, revision },
    60 => Queue { request },
    70 => Leases { from, limit },
    80 => Load { load, step },
    90 => Past { request },
});

impl From<PastRequest> for ShardRequest {
    fn from(request: PastRequest) -> Self {
        Self::Past {
            request: Box::new(request),
        }
    }
}

impl ShardRequest {
    /// Returns the mode of a get or a scan.
    #[must_use]
    pub const fn read_mode(&self) -> Option<ReadMode> {
        match self {
            Self::Get { mode, .. } | Self::Scan { mode, .. } => Some(*mode),
            _ => None,
        }
    }

    /// Returns whether only the leader can serve the request.
    #[must_use]
    pub const fn needs_leader(&self) -> bool {
        !matches!(self, Self::Events { .. })
            && matches!(self.read_mode(), None | Some(ReadMode::Leader))
    }

    /// Returns whether the request may be sent again after its outcome has become unknown.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        match self {
            Self::Transact { transaction } => {
                transaction.idempotency.is_some() || transaction.is_read_only()
            }
            _ => true,
        }
    }

    /// Returns whether the request can change keys or leases. The outcome of any other request is
    /// never unknown. A load does not count, because its last step must pass the writes that wait for it.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Self::Transact { transaction } => !transaction.is_read_only(),
            _ => false,
        }
    }

    /// Returns an estimate of the request's size in bytes, in memory or encoded.
    #[must_use]
    pub fn size(&self) -> usize {
        64 + match self {
            Self::Transact { transaction } => transaction.size(),
            Self::Get { key, .. } => key.len(),
            Self::Scan { scan, .. } | Self::ScanPinned { scan, .. } => scan.range.size(),
            Self::Events { range, .. } => range.size(),
            Self::ReadPinned { read, .. } => read.size(),
            Self::Queue { request } => request.size(),
            Self::Load { step, .. } => step.size(),
            Self::Past { request } => request.size(),
            Self::Lease { .. } | Self::Leases { .. } => 0,
        }
    }
}

/// The successful result of a [`ShardRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum ShardResponse {
    /// The result of a transaction.
    Verdict { verdict: Verdict },
    /// The `record` of a key, if the key exists at the shard's `revision`.
    Record {
        record: Option<Record>,
        revision: Revision,
    },
    /// One page of a scan.
    Page { page: Page },
    /// A `lease` that ends in `remaining_ms` unless it is kept alive.
    Lease { lease: Lease, remaining_ms: u64 },
    /// One `page` of the list of leases.
    Leases { page: LeasePage },
    /// All requested `events` up to and including the revision `through`.
    Events {
        events: Vec<Event>,
        through: Revision,
    },
    /// One `page` of the rows of a collection.
    Rows { page: RowPage },
    /// Whether a waiter's turn `has_come`.
    Turn { has_come: bool },
    /// The id of a `load`, or `None` if the shard refuses the step.
    Load { load: Option<Revision> },
    /// One `page` of the versions of a key.
    Versions { page: Box<VersionPage> },
    /// The `changes` in a part of the log.
    Changes { changes: Box<LoggedChanges> },
}

encoded_variants!(ShardResponse {
    1 => Verdict { verdict },
    2 => Record { record, revision },
    3 => Page { page },
    4 => Lease { lease, remaining_ms },
    5 => Events { events, through },
    6 => Rows { page },
    60 => Turn { has_come },
    70 => Leases { page },
    80 => Load { load },
    90 => Versions { page },
    180 => Changes { changes },
});
