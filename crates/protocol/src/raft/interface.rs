//! The inputs, effects, persistent state and options of a Raft node.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use ringwood_types::NodeId;

use super::config::{Change, MemberId, Members};
use super::entry::{Entry, Snapshot};
use super::index::{Index, Term};
use super::message::{Message, ReadId};

/// A local identifier that the caller assigns to a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// The election state that a node must persist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HardState<M = NodeId> {
    /// The latest term seen.
    pub term: Term,
    /// The candidate that this node voted for in that term.
    pub vote: Option<M>,
    /// The highest index known to be committed. It is only a hint and needs no sync of its own.
    pub commit: Index,
    /// The node does not campaign until its log reaches this index.
    ///
    /// An earlier part of the log may show an outdated configuration in which this node is the only
    /// voter. That happens when the founder of a group loses its disk and replays the log.
    pub stands_from: Index,
}

impl<M> Default for HardState<M> {
    fn default() -> Self {
        Self {
            term: Term::ZERO,
            vote: None,
            commit: Index::ZERO,
            stands_from: Index::ZERO,
        }
    }
}

/// The persistent state from which a node is restored.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Stored<M = NodeId> {
    /// The last persisted hard state.
    pub hard: HardState<M>,
    /// The snapshot that precedes the log. The caller must have applied exactly this much, or must
    /// skip the entries that it has already applied beyond it.
    pub snapshot: Snapshot<M>,
    /// The consecutive entries that follow the snapshot.
    pub entries: Vec<Entry<M>>,
}

impl<M> Default for Stored<M> {
    fn default() -> Self {
        Self {
            hard: HardState::default(),
            snapshot: Snapshot::default(),
            entries: Vec::new(),
        }
    }
}

impl<M: MemberId> Stored<M> {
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
    pub fn bootstrapped(node: M, state: Arc<[u8]>) -> Self {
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
    pub fn newcomer(node: M, term: Term, last: Index) -> Self {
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the Raft log is corrupt at entry {}", .index.get())]
pub struct DamagedLog {
    /// The index at which the corruption was detected.
    pub index: Index,
}

/// One atomic write batch for the log storage.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Persist<M = NodeId> {
    /// The sequence number of the batch. See [`Input::Persisted`].
    pub number: u64,
    /// If set, replaces the stored hard state.
    pub hard: Option<HardState<M>>,
    /// These entries replace the stored log from the index of the first one to its end.
    pub entries: Vec<Entry<M>>,
    /// If set, replaces the stored snapshot and the log up to its index. Later entries are kept
    /// only if the log has a matching entry at that index. A snapshot beyond the applied index also
    /// replaces the applied state.
    pub snapshot: Option<Snapshot<M>>,
    /// Whether the batch needs a sync. If not, it may be written together with a later batch.
    pub sync: bool,
    /// ORDER: send these messages only after this batch and all earlier ones are durable.
    pub then_send: Vec<(M, Message<M>)>,
}

/// An input to a Raft node.
#[derive(Clone, Debug)]
pub enum Input<M = NodeId> {
    /// The time returned by [`RaftNode::next_deadline`](super::RaftNode::next_deadline) has been
    /// reached.
    Wake,
    /// A message arrived. The caller has authenticated the sender.
    Received {
        /// The sender.
        from: M,
        /// The message.
        message: Message<M>,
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
        change: Change<M>,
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
        to: M,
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
        to: M,
    },
    /// Writes and replicates the entries of [`RaftNode::stage`](super::RaftNode::stage).
    Flush,
    /// Drops entries from memory and leaves them on disk. Requires [`Tuning::log_on_disk`].
    Evict {
        /// The last entry to drop, at most the applied index.
        index: Index,
    },
    /// The answer to [`Effect::Fetch`].
    Fetched {
        /// The follower that needs the entries.
        to: M,
        /// The term of the entry before the first one.
        prev_term: Term,
        /// Consecutive committed entries.
        entries: Vec<Entry<M>>,
    },
    /// The caller has learned that an entry is committed, for example from the offer of a snapshot.
    /// This has no effect unless the log contains the entry.
    Committed {
        /// The index of the entry.
        index: Index,
        /// Its term.
        term: Term,
    },
    /// Makes a leader a follower, for example because its disk has stalled.
    StepDown,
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
pub enum Effect<M = NodeId> {
    /// Send a message. It need not wait for any write.
    Send {
        /// The receiver.
        to: M,
        /// The message.
        message: Message<M>,
    },
    /// Write a batch to the log storage.
    Persist(Persist<M>),
    /// Apply these committed entries in order. The list is never empty, and a running node emits
    /// each entry once.
    Apply(Vec<Entry<M>>),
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
    /// A follower needs evicted entries. Read some of them and answer with [`Input::Fetched`], or
    /// transfer a snapshot if they are gone. The request is repeated after an election timeout.
    Fetch {
        /// The follower.
        to: M,
        /// The first entry that it needs.
        from: Index,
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
pub struct Status<M = NodeId> {
    /// The current role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The leader, if known.
    pub leader: Option<M>,
    /// The highest index known to be committed.
    pub commit: Index,
    /// The index of the last log entry.
    pub last: Index,
    /// The latest configuration in the log, committed or not.
    pub members: Members<M>,
    /// Whether that configuration is committed and not joint, so that no later leader can revert
    /// it.
    pub members_are_settled: bool,
    /// On the leader: the learners that are ready for promotion.
    pub caught_up: Vec<M>,
}

/// A leader's view of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Follower<M = NodeId> {
    /// The member.
    pub id: M,
    /// The highest index known to be durable on the member.
    pub matched: Index,
    /// Whether the member has responded within the election timeout.
    pub is_active: bool,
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
    /// How long a new commit index waits for an append that carries it to the followers. After
    /// that, a heartbeat carries it. Default: zero, which costs an extra round of messages per
    /// commit.
    pub commit_delay: Duration,
    /// Whether heartbeats carry no entries, and followers answer them without waiting for their
    /// writes. A read then costs a round trip and no sync. Default: `false`.
    pub prompt_heartbeats: bool,
    /// Whether the caller serves old entries and snapshots from its disk. The leader then emits
    /// [`Effect::Fetch`] where it would send a snapshot. Default: `false`.
    pub log_on_disk: bool,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            election: Duration::from_secs(1),
            heartbeat: Duration::from_millis(100),
            append_len_max: 1 << 20,
            in_flight_max: 1024,
            promotion_lag_max: 64,
            commit_delay: Duration::ZERO,
            prompt_heartbeats: false,
            log_on_disk: false,
        }
    }
}
