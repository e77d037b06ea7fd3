//! The vocabulary of strong namespaces: plain data that every layer shares.
//!
//! Every write is a [`Transaction`]: conditions, then operations. A put is a transaction with one
//! operation, and a compare-and-set adds one condition. The result is a [`Verdict`], or an
//! [`Error`] that tells whether the transaction may still have been applied.
//!
//! The types that travel between nodes or are stored implement [`ringwood_wire::Encoded`]. A tag
//! in these encodings never changes its meaning.

mod chunked;
mod collection;
mod condition;
mod error;
mod event;
mod id;
pub mod limits;
mod load;
mod nested;
mod operation;
mod past;
mod pinned;
mod program;
mod queue;
mod range;
mod range_index;
mod range_read;
mod read;
mod record;
mod saved_lease;
mod sharding;
mod transaction;
mod validate;
mod verdict;

pub use chunked::Chunked;
pub use collection::{
    Collection, CollectionId, CollectionPatch, EventRows, Kind, RowChange, RowSummary, row_number,
};
pub(crate) use collection::{is_scratch_key, routed_key, row_hash, scratch_key};
pub use condition::{Check, Comparison, Condition};
pub use error::{Error, Limit};
pub use event::{Change, DeleteCause, Event, Previous};
pub use id::{LeaseId, Revision, ShardId};
pub use load::LoadStep;
pub use nested::{Compare, Nested, NestedPart, NestedResult, Operand, RangePage, Step, StepResult};
pub use operation::{Expiry, NewLease, Operation, Put};
pub use past::{FlushedCollection, KeyVersion, Moment, PastRequest, Point, Readable, VersionPage};
pub use pinned::{LoggedChanges, PinnedRead, RowPage};
pub use program::Program;
pub(crate) use program::parts_len;
pub use queue::{QueueRequest, Waiter, WaiterId, Want};
pub use range::{KeyRange, RangeState};
pub(crate) use range_index::RangeIndex;
pub(crate) use range_read::Rank;
pub use range_read::{RangeRead, SortBy};
pub use read::{Page, ReadMode, Scan};
pub use record::{Item, Lease, LeasePage, MANIFEST_CONTENT_TYPE, Record, Usage, large_value_len};
pub use saved_lease::SavedLease;
pub use sharding::Sharding;
pub use transaction::{Idempotency, Transaction};
pub(crate) use validate::validate_key;
pub use verdict::{OpResult, Verdict};

use ringwood_env::UnixMillis;
use ringwood_protocol::Time;

/// The time at which a node takes one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// A time that a majority of the nodes has reached. Keys, idempotency records and the history
    /// expire by it. It can go back, and is 0 while the time of the other nodes is unknown.
    pub wall: UnixMillis,
    /// How much later than `wall` the true time may be. It is 0 while a majority of the clocks agree.
    pub uncertainty_ms: u64,
    /// How much of `wall` rests only on the clock of a single node that has started far ahead of its
    /// last write. Keys that expire in that span are hidden, but not deleted. It is usually 0.
    pub presumed_ms: u64,
    /// Drives timeouts and the timers of leases.
    pub monotonic: Time,
}

impl Now {
    /// Returns whether no other node has reported its time yet, so that only the local clock is known.
    pub(crate) const fn is_unconfirmed(self) -> bool {
        self.wall == 0 && self.uncertainty_ms > 0
    }

    /// Returns the time up to which data from an earlier run may be deleted.
    pub(crate) const fn confirmed(self) -> UnixMillis {
        self.wall.saturating_sub(self.presumed_ms)
    }

    /// Returns the latest time that may be the true one. A period that starts here cannot end early.
    #[must_use]
    pub const fn latest(self) -> UnixMillis {
        self.wall.saturating_add(self.uncertainty_ms)
    }
}
