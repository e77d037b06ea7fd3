//! The messages that Raft nodes exchange.

use alloc::vec::Vec;

use ringwood_types::NodeId;

use super::config::MemberId;
use super::entry::{Entry, Snapshot};
use super::index::{Index, Term};

/// A round of leadership confirmation for ReadIndex. A follower confirms a round by responding to
/// an append of that round or a later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Round(u64);

ringwood_types::wraps_number!(Round(u64));

impl Round {
    /// Returns the next round.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Identifies a read. The caller must never reuse an id, so that a late response cannot be matched
/// with another read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId {
    /// A random value chosen when the node starts.
    pub incarnation: u64,
    /// A sequence number within that run of the node.
    pub number: u64,
}

/// One message between two members of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message<M = NodeId> {
    /// The sender's term. A pre-vote request and its grant carry the proposed next term instead.
    pub term: Term,
    /// The content.
    pub body: Body<M>,
}

impl<M: MemberId> Message<M> {
    /// Returns whether only a leader sends this kind of message.
    #[must_use]
    pub const fn is_of_leader(&self) -> bool {
        matches!(self.body, Body::Append { .. } | Body::Snapshot { .. })
    }
}

/// The content of a Raft message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body<M = NodeId> {
    /// Requests a vote (`RequestVote` in the Raft paper).
    Vote {
        /// Whether this is a pre-vote, which does not change the receiver's state.
        pre: bool,
        /// The index of the candidate's last entry.
        last_index: Index,
        /// The term of its last entry.
        last_term: Term,
        /// Set during a leadership transfer: the receiver votes even if it has recently heard from
        /// the leader.
        force: bool,
    },
    /// The answer to [`Body::Vote`].
    VoteReply {
        /// Whether this responds to a pre-vote.
        pre: bool,
        /// Whether the vote is granted.
        granted: bool,
    },
    /// Replicates log entries (`AppendEntries`). Without entries it is a heartbeat.
    Append {
        /// The index that precedes the first entry.
        prev: Index,
        /// The term of the entry there.
        prev_term: Term,
        /// Consecutive entries.
        entries: Vec<Entry<M>>,
        /// The leader's commit index.
        commit: Index,
        /// The leader's present round.
        round: Round,
    },
    /// The answer to [`Body::Append`] and [`Body::Snapshot`].
    AppendReply {
        /// Whether the entries were accepted.
        ok: bool,
        /// On success, the index up to which the logs match. On rejection, the index to probe next.
        index: Index,
        /// The `prev` index of the request.
        prev: Index,
        /// The round of the request.
        round: Round,
    },
    /// Replaces entries that the leader has compacted (`InstallSnapshot`).
    Snapshot {
        /// The leader's snapshot.
        snapshot: Snapshot<M>,
        /// The leader's present round.
        round: Round,
    },
    /// Asks the target of a leadership transfer to start an election immediately.
    TimeoutNow,
    /// A follower requests a read index from the leader.
    ReadAsk {
        /// The follower's id for the read.
        id: ReadId,
    },
    /// The answer to [`Body::ReadAsk`].
    ReadReply {
        /// The id from the request.
        id: ReadId,
        /// The index that the follower must apply before it serves the read.
        at: Index,
    },
}
