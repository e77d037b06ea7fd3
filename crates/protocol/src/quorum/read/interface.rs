//! The inputs, effects and outcomes of a quorum read, and the trait for mergeable replica states.

use core::time::Duration;

use ringwood_types::{Epoch, NodeId};

use super::super::failure::Failure;
use super::super::replicas::Nodes;
use super::super::tally::{Impossible, Level};
use super::super::targets::{Attempt, ReplicaTargets};
use crate::time::Time;

/// A replica's state for one key, which a read can merge with others. The default value is the
/// state of a replica that stores nothing.
///
/// Tombstones and expired versions are part of the state, so that the versions they supersede do
/// not return. However, tombstones are purged, and replicas respond at different times. One replica
/// may respond before it receives a delete, and another after it has purged the tombstone. Merging
/// these two states would resurrect the key.
///
/// A state therefore has two forms. A *plain* state contains the stored versions. An *exact* state
/// adds the seen-clock from the same snapshot, which reveals the versions that were removed.
/// [`in_doubt`](Self::in_doubt) decides when the exact form is needed.
pub trait Joinable: Clone + Default {
    /// A short fingerprint of a state.
    type Digest: Clone + PartialEq;

    /// Merges `other` into this state. The operation is associative, commutative and idempotent.
    ///
    /// A version is dropped if an exact state covers its dot but does not contain it (rule 9).
    fn join(&mut self, other: &Self);

    /// Returns the digest. Two digests are equal only if the versions are equal.
    fn digest(&self) -> Self::Digest;

    /// Returns whether merging the plain state with this digest would change nothing. A false
    /// negative is safe and causes the state to be fetched.
    fn includes(&self, digest: &Self::Digest) -> bool {
        self.digest() == *digest
    }

    /// Returns whether no version was found, not even an obsolete one, so that there is nothing to
    /// repair. A false negative is safe and causes a needless repair.
    fn is_nothing(&self) -> bool {
        false
    }

    /// Returns whether a replica with this digest may have purged the successor of a version in
    /// this state. A false positive is safe and causes the exact state to be fetched.
    ///
    /// With last-write-wins, a replica is in doubt only if it stores no version and may have purged
    /// one that is not older than the version here.
    fn in_doubt(&self, digest: &Self::Digest) -> bool {
        self.digest() != *digest
    }
}

/// The form of state to request from a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Ask {
    /// Only the digest.
    Digest,
    /// The plain state.
    State,
    /// The state together with the seen-clock.
    Exact,
}

/// The parameters of a read.
#[derive(Clone, Debug, Hash)]
pub struct Request {
    /// The replicas and their health.
    pub targets: ReplicaTargets,
    /// The replicas to query first, as [`preference`](super::preference()) orders them. Unlisted
    /// replicas follow.
    pub best: Nodes,
    /// How many replicas have to answer.
    pub level: Level,
    /// Whether later reads at this level must not return an earlier state. If set, the result is
    /// made durable on enough replicas before it is returned.
    pub monotonic: bool,
    /// Whether only the first replica sends its state, while the others send digests.
    pub digests: bool,
    /// The latest time for the reply to the client.
    pub deadline: Time,
}

/// Timing options shared by all reads of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Tuning {
    /// The hedge delay. Each time it passes without a quorum, one more replica is queried. Default:
    /// 20 ms.
    pub hedge: Duration,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            hedge: Duration::from_millis(20),
        }
    }
}

/// An input to the read coordinator.
#[derive(Clone, Debug)]
pub enum Input<S: Joinable> {
    /// The time of [`Read::next_deadline`](super::Read::next_deadline) has been reached.
    Wake,
    /// A replica returned its state.
    Answered {
        /// The responding replica.
        from: NodeId,
        /// The attempt of the request.
        attempt: Attempt,
        /// The state.
        state: S,
        /// Whether the state includes the seen-clock.
        exact: bool,
    },
    /// A replica returned its digest.
    Digest {
        /// The responding replica.
        from: NodeId,
        /// The attempt of the request.
        attempt: Attempt,
        /// The digest of the replica's state.
        digest: S::Digest,
    },
    /// A read request to a replica failed.
    Failed {
        /// The responding replica.
        from: NodeId,
        /// The attempt of the request.
        attempt: Attempt,
        /// The reason.
        failure: Failure,
    },
    /// A repair succeeded: the result or a successor is durable on the replica.
    Repaired {
        /// The responding replica.
        from: NodeId,
        /// The attempt of the request.
        attempt: Attempt,
    },
    /// A repair failed.
    NotRepaired {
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

/// An action that the read coordinator asks the caller to perform.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect<S> {
    /// Read the key from a replica.
    Read {
        /// The replica. It rejects the request if it has applied a later epoch.
        to: NodeId,
        /// Identifies this request in the response.
        attempt: Attempt,
        /// The epoch of the request.
        epoch: Epoch,
        /// The form of state to return.
        ask: Ask,
    },
    /// Store [`Read::state`](super::Read::state), as of the time this effect is polled, on a
    /// replica. Read repair follows rule 4 and is accepted in any epoch.
    Repair {
        /// The replica.
        to: NodeId,
        /// Identifies this request in the response.
        attempt: Attempt,
    },
    /// Fetch the replicas of a later epoch and pass them in as [`Input::Renewed`].
    Renew {
        /// The minimum epoch.
        epoch: Epoch,
    },
    /// Reply to the client. Emitted once.
    Reply(Outcome<S>),
}

/// The outcome of a read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome<S> {
    /// A quorum responded.
    Read {
        /// The merged state. It may show that the key is absent or deleted.
        state: S,
        /// The replicas that responded.
        answered: Nodes,
    },
    /// The read failed at this consistency level.
    Refused {
        /// The reason.
        why: ReadFailure,
        /// The number of replicas that responded.
        answered: usize,
        /// The number of responses required.
        needed: usize,
    },
}

/// The reason why a read failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ReadFailure {
    /// The partition cannot satisfy the consistency level.
    #[error("{0}")]
    Impossible(Impossible),
    /// Only this many readable replicas are up.
    #[error("too few readable replicas are up ({0})")]
    TooFewUp(usize),
    /// Too few replicas responded, and none remains to be queried.
    #[error("too few replicas answered")]
    TooFewAnswered,
    /// The result could not be made durable on enough replicas, so a later read might miss it.
    #[error("read repair could not store the result on enough replicas")]
    NotRepaired,
    /// The deadline passed.
    #[error("the request timed out")]
    Deadline,
}
