//! Injected bugs in Raft. The tests must detect each of them.

/// A bug in the Raft implementation.
#[cfg_attr(not(feature = "plant"), allow(unreachable_pub))] // the module is private without the feature
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Plant {
    /// Votes are given without comparing logs.
    VoteWithoutComparing,
    /// Reads are served without confirming leadership.
    ReadWithoutRound,
    /// The old voters of a joint change do not count.
    OldQuorumIgnored,
    /// A second configuration change is accepted before the first is committed.
    SecondChangeAtOnce,
    /// Entries of earlier terms are committed by counting copies.
    OlderTermCounted,
    /// A configuration change is accepted before the leader has committed an entry in its term.
    ChangeBeforeCommit,
    /// A leader counts its own copy before it is durable.
    OwnCopyAtOnce,
    /// A candidate counts its own vote before it is durable.
    OwnVoteAtOnce,
    /// Committed entries are applied before they are locally durable.
    ApplyBeforeDurable,
    /// Locally durable entries are applied before they are committed.
    ApplyBeforeCommit,
    /// Messages of a term leave before the term is durable.
    TermNotAwaited,
    /// A configuration stays in effect after its entry is truncated.
    ConfigurationKept,
    /// A learner is promoted, however far behind.
    PromotedUnseen,
    /// A chunk of entries from the disk is not sent again after it was lost.
    LostChunkNotResent,
}

/// The bug injected into one instance, if any.
pub(super) type Planted = crate::injection::Injected<Plant>;
