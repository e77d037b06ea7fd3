//! The request, inputs, effects and outcomes of a quorum write.

use core::time::Duration;

use ringwood_types::{Epoch, Hlc, NodeId, Version};

use super::super::failure::Failure;
use super::super::replicas::Nodes;
use super::super::tally::{Impossible, Level};
use super::super::targets::{Attempt, ReplicaTargets};
use crate::time::Time;

/// How concurrent writes of a key are resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Conflict {
    /// The version with the later timestamp wins. The coordinator checks the order (rule 17).
    LastWriteWins,
    /// Both versions are kept as siblings. No order check is needed.
    Siblings,
}

/// The parameters of a write. The caller keeps the key and the value.
#[derive(Clone, Debug, Hash)]
pub struct Request {
    /// The coordinating node.
    pub me: NodeId,
    /// The replicas and their health.
    pub targets: ReplicaTargets,
    /// How concurrent writes are resolved.
    pub conflict: Conflict,
    /// How many copies must be durable.
    pub level: Level,
    /// For last-write-wins: how many replicas of the read set must confirm that they had no later
    /// version. Real-time order is guaranteed only if `order` plus `level` exceeds the replica
    /// count.
    pub order: Level,
    /// Whether hints count towards the quorum (sloppy quorum).
    pub sloppy: bool,
    /// Nodes outside the replica set that can store hints, in order of preference.
    pub fallbacks: Nodes,
    /// For last-write-wins: the timestamp that the client has read. The write gets a later one.
    pub context: Hlc,
    /// This node's hybrid time now.
    pub hybrid: Hlc,
    /// The latest time for the reply to the client.
    pub deadline: Time,
    /// The seed for the random backoff before re-versioning.
    pub seed: u64,
}

/// Timing and retry options shared by all writes of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Tuning {
    /// How long to wait for a replica before trying an alternative. Default: 250 ms.
    pub patience: Duration,
    /// How far a version's timestamp may exceed the coordinator's hybrid time. Default: 250 ms.
    ///
    /// It must not exceed `skew_max`. It must not exceed `patience` either, or a series of
    /// unresponsive replicas would push hybrid time ahead of all clocks.
    pub slack: Duration,
    /// The maximum tolerated clock skew between nodes. Default: 500 ms.
    pub skew_max: Duration,
    /// The maximum number of versions of a write that cannot get a final one. Default: 4.
    pub rounds_max: u8,
    /// The upper bound of the first random backoff. It doubles with each retry. Default: 10 ms.
    pub pause: Duration,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            patience: Duration::from_millis(250),
            slack: Duration::from_millis(250),
            skew_max: Duration::from_millis(500),
            rounds_max: 4,
            pause: Duration::from_millis(10),
        }
    }
}

/// A replica's response to a store request, sent once the result is durable (rule 17).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The replica stores this version.
    Held,
    /// The version was superseded. A new version must be later than this timestamp.
    Older(Hlc),
}

impl Answer {
    /// Combines the responses for writes that were minted together. A write that a later one in the
    /// same batch supersedes is not a conflict.
    #[must_use]
    pub fn of_all(answers: impl IntoIterator<Item = Self>) -> Self {
        let older = answers.into_iter().filter_map(|answer| match answer {
            Self::Held => None,
            Self::Older(time) => Some(time),
        });
        older.max().map_or(Self::Held, Self::Older)
    }
}

/// An input to the write coordinator.
#[derive(Clone, Debug)]
pub enum Input {
    /// The time of [`Write::next_deadline`](super::Write::next_deadline) has been reached.
    Wake,
    /// The version was minted and is durable on its origin.
    Minted {
        /// The attempt of the request.
        attempt: Attempt,
        /// The version. For a batch, the version of its last write.
        version: Version,
    },
    /// An earlier request minted this write (rule 21), and the version has since been purged. Every
    /// replica has therefore seen it.
    Purged {
        /// The version that the earlier request minted.
        version: Version,
    },
    /// A replica acknowledged a store request. The version or a successor is durable there.
    Answered {
        /// The responding replica.
        from: NodeId,
        /// The attempt of the request.
        attempt: Attempt,
        /// Whether the replica kept the version.
        answer: Answer,
    },
    /// A hint is durable.
    Hinted {
        /// The node that stores the hint.
        holder: NodeId,
        /// The attempt of the request.
        attempt: Attempt,
    },
    /// A request failed, or its result is unknown.
    Failed {
        /// The responding replica.
        from: NodeId,
        /// The attempt of the request.
        attempt: Attempt,
        /// The reason.
        failure: Failure,
    },
    /// The replicas of a later epoch, in response to [`Effect::Renew`].
    Renewed(ReplicaTargets),
    /// The client has disconnected.
    Abandoned,
}

/// An action that the write coordinator asks the caller to perform.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Ask a node to mint the version and store it durably.
    ///
    /// The request must be executed at most once, even if the network duplicates it.
    Mint {
        /// The origin: a replica that must be an in-sync owner in exactly `epoch`, or a fallback
        /// node.
        to: NodeId,
        /// Identifies this request in the response.
        attempt: Attempt,
        /// The epoch of the request.
        epoch: Epoch,
        /// The exclusive lower bound of the timestamp.
        above: Hlc,
        /// The inclusive upper bound of the timestamp. The origin fails with
        /// [`Failure::AboveLimit`] instead of exceeding it, so a long-delayed request has no
        /// effect.
        limit: Hlc,
        /// If set, a fallback node mints as a guest (rule 3) and stores a hint for this replica.
        guest_for: Option<NodeId>,
    },
    /// Store the minted version on a replica.
    Store {
        /// The replica. It rejects the request if it has applied a later epoch.
        to: NodeId,
        /// Identifies this request in the response.
        attempt: Attempt,
        /// The epoch of the request.
        epoch: Epoch,
        /// The most recent version.
        version: Version,
    },
    /// Store the minted version as a hint for a replica that lacks it.
    Hint {
        /// The replica that lacks the version.
        target: NodeId,
        /// The node that stores the hint. The coordinator does not wait for a hint on its own node.
        holder: NodeId,
        /// Identifies this request in the response.
        attempt: Attempt,
        /// The most recent version.
        version: Version,
    },
    /// Fetch the replicas of a later epoch and pass them in as [`Input::Renewed`].
    Renew {
        /// The minimum epoch.
        epoch: Epoch,
    },
    /// Reply to the client. Emitted once.
    Reply(Outcome),
}

/// The known copies of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Copies {
    /// The replicas on which the write or a successor is durable.
    pub nodes: Nodes,
    /// The total number of replicas.
    pub of: usize,
    /// The number of additional copies that are stored as hints.
    pub hints: usize,
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The write reached its consistency level.
    Applied {
        /// The acknowledged version.
        version: Version,
        /// The copies at the time of the reply. Replication to the other replicas continues.
        copies: Copies,
    },
    /// The write was not applied and never will be.
    NotApplied {
        /// The reason.
        why: WriteFailure,
    },
    /// The write may have been applied, and may still become visible.
    Unknown {
        /// The reason why the write was not acknowledged.
        why: WriteFailure,
        /// The known copies of the most recent version.
        copies: Copies,
    },
}

/// The reason why a write was not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum WriteFailure {
    /// The partition cannot satisfy the consistency level.
    #[error("{0}")]
    Impossible(Impossible),
    /// More replicas are needed than are up.
    #[error("{needed} replicas are needed, but only {up} are up")]
    TooFewUp {
        /// The required number of replicas.
        needed: usize,
        /// The number of replicas that are up.
        up: usize,
    },
    /// No replica was able to mint the version.
    #[error("no eligible replica accepted the write")]
    NobodyMints,
    /// Too few replicas acknowledged the write, and no further response is expected.
    #[error("too few replicas acknowledged the write")]
    TooFewAnswered,
    /// The deadline passed.
    #[error("the request timed out")]
    Deadline,
    /// Concurrent writes of the key had a later timestamp in every round. Only a sloppy write that
    /// reaches too few replicas for a final version can fail in this way.
    #[error("concurrent writes to the same key superseded every attempt")]
    Contended,
}
