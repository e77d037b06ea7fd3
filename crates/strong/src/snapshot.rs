//! Streams a copy of a shard to a member that has none, or whose log is too far behind.
//!
//! The leader pins a snapshot of the engine, and sends the rows of its slot in chunks: first the
//! state, then the history, so that watches can resume on the new copy. Up to [`WINDOW`] chunks are in
//! flight. The receiver stores them in order, and confirms the last stored one. Each side thus holds a
//! few chunks in memory, however large the shard is.
//!
//! The receiver fills a fresh slot. Its old copy stays in use until one batch activates the new
//! slot and deletes the old one.
//!
//! # Invariants
//! - `snapshot-1`: a slot is complete only after all rows of one snapshot are stored in it.

mod receive;
mod send;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_protocol::topology::{Group, GroupMember};
use ringwood_wire::{encoded_fields, encoded_variants};

use crate::log::{Applied, Position};

pub(crate) use receive::Incoming;
pub(crate) use send::{ChunkRead, Outgoing, Step};

/// Either side abandons a transfer that has made no progress for this long.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The maximum number of unconfirmed chunks of a transfer.
const WINDOW: usize = 4;
/// An upper bound on the bytes that a row occupies in a batch in addition to its key and value.
const ROW_OVERHEAD: usize = 24;

/// One message of a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    /// Identifies the transfer.
    pub(crate) transfer: u64,
    /// Counts the chunks of the transfer from 0.
    pub(crate) number: u64,
    pub(crate) content: Content,
}

encoded_fields!(Chunk {
    transfer,
    number,
    content
});

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// The first chunk describes the snapshot, so that the receiver can refuse it cheaply.
    Offer { applied: Applied, floor: Position },
    /// Rows of the state, whose keys lack the slot.
    State { rows: Vec<(Bytes, Bytes)> },
    /// Rows of the log, whose keys lack the slot. The last chunk is of this kind.
    Log {
        rows: Vec<(Bytes, Bytes)>,
        is_last: bool,
    },
}

encoded_variants!(Content {
    1 => Offer { applied, floor },
    2 => State { rows },
    3 => Log { rows, is_last },
});

impl Chunk {
    /// Returns the approximate size of the rows in a batch or a message, in bytes.
    pub(crate) fn size(&self) -> usize {
        match &self.content {
            Content::Offer { .. } => 0,
            Content::State { rows } | Content::Log { rows, .. } => {
                rows.iter().map(|(key, value)| row_len(key, value)).sum()
            }
        }
    }

    /// Returns the response that ends the transfer of this chunk.
    pub(crate) const fn refusal(&self) -> Receipt {
        Receipt {
            transfer: self.transfer,
            stored: None,
        }
    }

    const fn is_last(&self) -> bool {
        matches!(self.content, Content::Log { is_last: true, .. })
    }
}

const fn row_len(key: &[u8], value: &[u8]) -> usize {
    ROW_OVERHEAD + key.len() + value.len()
}

/// The response to a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Receipt {
    transfer: u64,
    /// The number of the last stored chunk, or `None` if the receiver refuses the transfer.
    stored: Option<u64>,
}

encoded_fields!(Receipt { transfer, stored });

/// Limits the number of transfers of a node, and thereby their memory.
#[derive(Debug)]
pub(crate) struct Permits {
    holders: Arc<()>,
    count: usize,
}

/// The right to run one transfer. Dropping it lets another transfer start.
#[derive(Debug)]
pub(crate) struct Permit {
    _holder: Arc<()>,
}

impl Permits {
    pub(crate) fn new(count: usize) -> Self {
        let holders = Arc::new(());
        Self { holders, count }
    }

    /// Returns a permit for a transfer to the member `to` of `group`, if one is free.
    ///
    /// A transfer to a learner in another region can take long, and does not restore a quorum. Such
    /// transfers leave the last permit to the members that are meant to vote.
    pub(crate) fn acquire(&self, group: &Group, to: GroupMember) -> Option<Permit> {
        let reserved = usize::from(self.count > 1 && group.learners.contains(&to));
        // Count after the clone, so that two lanes cannot both take the last permit.
        let holder = Arc::clone(&self.holders);
        let taken = Arc::strong_count(&holder) - 1;
        (taken + reserved <= self.count).then_some(Permit { _holder: holder })
    }
}
