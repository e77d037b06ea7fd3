//! The inputs, effects, persistent state and options of a Raft node.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use ringwood_types::NodeId;

use super::config::{Change, Members};
use super::entry::{Entry, Snapshot};
use super::index::{Index, Term};
use super::message::{Message, ReadId};

/// A local identifier that the caller assigns to a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// The election state that a node must persist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The candidate that this node voted for in that term.
    pub vote: Option<NodeId>,
    /// The highest index known to be committed. It is only a hint and needs no sync of its own.
    pub commit: Index,
    /// The node does not campaign until its log reaches this index.
    ///
    /// An earlier part of the log may show an outdated configuration in which this node is the only
    /// voter. That happens when the founder of a group loses its disk and replays the log.
    pub stands_from: Index,
}

/// The persistent state from which a node is restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stored {
    /// The last persisted hard state.
    pub hard: HardState,
    /// The snapshot that precedes the log. The caller must have applied exactly this much, or must
    /// skip the entries that it has already applied beyond it.
    pub snapshot: Snapshot,
    /// The consecutive entries that follow the snapshot.
    pub entries: Vec<Entry>,
}

impl Stored {
    /// Checks that the log has no gaps, and that its terms never decrease or exceed the current
    /// term.
    ///
    /// # Errors
    /// [`DamagedLog`].
    pub(super) fn check(&self) -> Result<(), DamagedLog> {
        let (mut index, mut term) = (self.snapshot.index, self.snapshot.term);
        for entry in &self.entries {
            if entry.index != index.next() || entry.term < term {
                return Err(DamagedLog { index: entry.index });
            }
            (index, term) = (entry.index, entry.term);
        }
        if term > self.hard.term {
            return Err(DamagedLog { index });
        }
        Ok(())
    }

    /// Returns the state of a new group in which `node` is the only voter and `state` is the
    /// snapshot.
    #[must_use]
    pub fn bootstrapped(node: NodeId, state: Arc<[u8]>) -> Self {
        let (index, term) = (Index::new(1), Term::new(1));
        Self {
            hard: HardState {
                term,
                vote: None,
                commit: index,
                stands_from: Index::ZERO,
            },
            snapshot: Snapshot {
                index,
                term,
                members: Members::of_voters([node]),
                state,
            },
            entries: Vec::new(),
        }
    }

    /// Returns the empty state of a node that a group admitted during `term`, when its log ended at
    /// `last`.
    ///
    /// INVARIANT raft-1: the node may be a former member that voted in this term and then lost its
    /// disk. It is recorded as having voted for itself, so that it cannot vote a second time.
    #[must_use]
    pub fn newcomer(node: NodeId, term: Term, last: Index) -> Self {
        Self {
            hard: HardState {
                term,
                vote: Some(node),
                commit: Index::ZERO,
                stands_from: last,
            },
            ..Self::default()
        }
    }
}

/// The stored log is corrupt. The node must not rejoin the group with this state, because it may
/// have lost votes or acknowledged entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedLog {
    /// The index at which the corruption was detected.
    pub index: Index,
}

impl fmt::Display for DamagedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let index = self.index.get();
        write!(f, "the Raft log is corrupt at entry {index}")
    }
}

impl core::error::Error for DamagedLog {}

/// One atomic write batch for the log storage.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Persist {
    /// The sequence number of the batch. See [`Input::Persisted`].
    pub number: u64,
    /// If set, replaces the stored hard state.
    pub hard: Option<HardState>,
    /// These entries replace the stored log from the index of the first one to its end.
    pub entries: Vec<Entry>,
    /// If set, replaces the stored snapshot and the log up to its index. Later entries are kept
    /// only if the log has a matching entry at that index. A snapshot beyond the applied index also
    /// replaces the applied state.
    pub snapshot: Option<Snapshot>,
    /// Whether the batch needs a sync. If not, it may be written together with a later batch.
    pub sync: bool,
    /// ORDER: send these messages only after this batch and all earlier ones are durable.
    pub then_send: Vec<(NodeId, Message)>,
}

/// An input to a Raft node.
#[derive(Clone, Debug)]
pub enum Input {
    /// The time returned by [`RaftNode::next_deadline`](super::RaftNode::next_deadline) has been
    /// reached.
    Wake,
    /// A message arrived. The caller has authenticated the sender.
    Received {
        /// The sender.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// A batch and all earlier ones are durable.
    Persisted {
        /// The number of the last durable batch.
        number: u64,
    },
    /// Proposes a command. The outcome is reported by [`Effect::Resolved`].
    Propose {
        /// Identifies the proposal in the outcome.
        id: ProposalId,
        /// The command.
        data: Arc<[u8]>,
    },
    /// Proposes a configuration change. The outcome is reported by [`Effect::Resolved`].
    Change {
        /// Identifies the proposal in the outcome.
        id: ProposalId,
        /// The change.
        change: Change,
    },
    /// Requests a linearizable read. The response is [`Effect::ReadAt`] or [`Effect::ReadRefused`].
    /// If neither arrives, retry with a new id.
    Read {
        /// Identifies the read in the response.
        id: ReadId,
    },
    /// Starts a leadership transfer. The result is visible in [`Status`].
    Transfer {
        /// The voter that should become leader.
        to: NodeId,
    },
    /// The caller has taken a snapshot, so the log up to its index can be discarded.
    Compact {
        /// The index of the snapshot, at most the applied index.
        index: Index,
        /// The state at that index.
        state: Arc<[u8]>,
    },
    /// A message with a snapshot could not be delivered.
    SnapshotLost {
        /// The intended receiver.
        to: NodeId,
    },
}

/// The outcome of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The proposal was committed at this index and has just been applied.
    Applied(Index),
    /// It was not and will not be applied.
    NotApplied,
    /// The proposal may have been applied. An installed snapshot covered its index.
    Unknown,
}

/// An action that a Raft node asks the caller to perform, in the order emitted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Send a message. It need not wait for any write.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// Write a batch to the log storage.
    Persist(Persist),
    /// Apply these committed entries in order. The list is never empty, and a running node emits
    /// each entry once.
    Apply(Vec<Entry>),
    /// The read may be served once the index `at` is applied.
    ReadAt {
        /// The id of the read.
        id: ReadId,
        /// The read index.
        at: Index,
    },
    /// No known leader can confirm the read at present.
    ReadRefused {
        /// The id of the read.
        id: ReadId,
    },
    /// Reports the outcome of a local proposal or configuration change, at most once. If the node
    /// never learns the outcome, it emits nothing.
    Resolved {
        /// The id of the proposal.
        id: ProposalId,
        /// The outcome.
        outcome: Outcome,
    },
}

/// The Raft role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Replicates the leader's log, or waits for a leader.
    Follower,
    /// Requests votes or pre-votes.
    Candidate,
    /// Appends proposals and replicates them.
    Leader,
}

/// A summary of a node's current state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Status {
    /// The current role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The highest index known to be committed.
    pub commit: Index,
    /// The index of the last log entry.
    pub last: Index,
    /// The latest configuration in the log, committed or not.
    pub members: Members,
    /// Whether that configuration is committed and not joint, so that no later leader can revert
    /// it.
    pub members_are_settled: bool,
    /// On the leader: the learners that are ready for promotion.
    pub caught_up: Vec<NodeId>,
}

/// Timing and flow control options. All members of a group use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Tuning {
    /// The minimum election timeout. The actual timeout is random, up to twice this value. Default:
    /// 1 s.
    pub election: Duration,
    /// The heartbeat interval, which must be well below `election`. Default: 100 ms.
    pub heartbeat: Duration,
    /// Maximum bytes of entries per append. A larger entry is sent alone. Default: 1 MiB.
    pub append_len_max: usize,
    /// Maximum number of unacknowledged entries per follower. Default: 1024.
    pub in_flight_max: u64,
    /// Maximum number of entries by which a learner may lag when it is promoted. Default: 64.
    pub promotion_lag_max: u64,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            election: Duration::from_secs(1),
            heartbeat: Duration::from_millis(100),
            append_len_max: 1 << 20,
            in_flight_max: 1024,
            promotion_lag_max: 64,
        }
    }
}
