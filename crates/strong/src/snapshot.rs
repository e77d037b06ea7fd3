//! Streams a copy of a shard to a member that has none, or whose log is too far behind.
//!
//! The leader pins a snapshot of the engine, and sends the rows of its slot in chunks: first the
//! state, then the recent history, so that watches can resume on the new copy. Up to [`WINDOW`] chunks are in
//! flight. The receiver stores them in order, and confirms the last stored one. Each side thus holds a
//! few chunks in memory, however large the shard is.
//!
//! The receiver fills a fresh slot. Its old copy stays in use until one batch activates the new
//! slot and deletes the old one. The first chunks go through the engine's log, and the others straight to tables.
//!
//! # Invariants
//! - `snapshot-1`: a slot is complete only after all rows of one snapshot are stored in it.

mod chunk;
mod load;
mod piece;
mod receive;
mod send;

use std::sync::Arc;
use std::time::Duration;

use ringwood_control::topology::{Group, GroupMember};
use ringwood_wire::encoded_fields;

pub(crate) use chunk::{Chunk, Content};
pub(crate) use load::Load;
pub(crate) use piece::SnapshotPiece;
pub(crate) use receive::Incoming;
pub(crate) use send::{ChunkRead, Cursor, Outgoing, Step};

/// Either side abandons a transfer whose other side has been silent for this long.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The maximum number of unconfirmed chunks of a transfer.
const WINDOW: usize = 4;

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
