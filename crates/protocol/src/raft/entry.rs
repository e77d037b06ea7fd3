//! Raft log entries and snapshots.

use alloc::sync::Arc;

use ringwood_types::NodeId;

use super::config::Members;
use super::index::{Index, Term};

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Payload<M = NodeId> {
    /// The no-op entry with which a leader starts its term.
    Empty,
    /// A command, as it was proposed.
    Data(Arc<[u8]>),
    /// A new configuration.
    Change(Members<M>),
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry<M = NodeId> {
    /// The position in the log.
    pub index: Index,
    /// The term of the leader that wrote it.
    pub term: Term,
    /// The content.
    pub payload: Payload<M>,
}

/// The state machine's state at an index. It replaces all entries up to that index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Snapshot<M = NodeId> {
    /// The index of the last included entry.
    pub index: Index,
    /// That entry's term.
    pub term: Term,
    /// The configuration in effect at that index.
    pub members: Members<M>,
    /// The state, in the caller's encoding.
    pub state: Arc<[u8]>,
}

impl<M> Default for Snapshot<M> {
    fn default() -> Self {
        Self {
            index: Index::ZERO,
            term: Term::ZERO,
            members: Members::default(),
            state: Arc::default(),
        }
    }
}
