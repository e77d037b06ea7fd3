//! Bugs that tests inject on purpose, to check that the simulator detects them.
//!
//! A row number refers to the table of refuted shortcuts in `models/CAUSALITY.md`, and a rule
//! number to `docs/internals/causality.md`. Without the cargo feature `plant`, `is_planted` is a
//! constant `false` and the compiler removes the buggy branches.

use ringwood_control::topology::Topology;

/// A bug that can be injected into a replica.
#[cfg_attr(not(feature = "plant"), allow(unreachable_pub))] // Only the feature exports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// The replica executes requests from earlier epochs.
    FenceIgnored,
    /// A replica answers a batch before its writes are durable.
    BatchAnsweredEarly,
    /// The responses to a batch go to the wrong coordinators.
    BatchRepliesReversed,
    /// The requests of a batch are sent again although their outcome is unknown.
    UnansweredBatchResent,
    /// A lane releases the response to a local write before that write is durable.
    LaneAnswersBeforeSync,
    /// A lane passes a late response to the next coordinator in the same slot.
    LaneConfusesRequests,
    /// The versions that were minted in one engine batch go to the wrong requests.
    MintedVersionsSwapped,
    /// A replica confirms the coordinator's version although it has a later one.
    NewerRecordWithheld,
    /// Row 77: a change of a TTL writes the value again as an ordinary put.
    ExtensionRewritesValue,
    /// Row 83: only their dots order the extensions of one value.
    ExtensionsUnranked,
    /// A node whose clock is behind hides expired values only by its own time.
    SlowClockServesExpired,
    /// After `reset-clock`, a node accepts intents although other nodes rely on its earlier promise.
    WithdrawnFenceIgnored,
    /// Row 17: compaction drops expired values.
    ExpiredDropped,
    /// Row 54: a replica applies an increment that was addressed to another incarnation.
    AnyActorCounts,
    /// Rule 29: the origin chooses the expiry of an increment without the coordinator's read.
    CounterReadIgnored,
    /// Rule 29: every increment keeps its own expiry time.
    CounterWindowSlides,
    /// Rows 67 and 68: a replica reports a seen-clock that is not yet durable.
    SaidUnwritten,
    /// Row 72: the origin replica does not check whether the key has a version with a future
    /// timestamp.
    AheadIgnored,
    /// After a restart, the dot counter starts from zero instead of its stored high-water mark.
    CountsFromZero,
    /// A record of the dot journal lacks the first dot of its batch.
    DotNotJournaled,
    /// A fold deletes the dot journal without writing the clocks of the first partition.
    FoldSkipsPartition,
    /// A restart replays journal entries that a later clock record has replaced.
    ReplacedDotsReplayed,
    /// After a restart with an empty dot journal, its numbers start from 1 again.
    JournalNumbersReused,
    /// A replica stores a version over a later one in the same engine batch.
    StagedVersionOverwritten,
    /// A read shares the result of a quorum read that was already in flight when it arrived.
    ReadJoinsInFlight,
    /// A quorum scan returns last-write-wins keys without read repair.
    ScanNotRepaired,
    /// A quorum scan returns multi-value keys, such as the elements of a set, without read repair.
    SetReadNotRepaired,
    /// Rule 24: a replica reports its hybrid time although it may still mint an earlier intent.
    IntentFloorNotReported,
    /// Rule 24: a replica mints an intent at or below its intent floor.
    IntentBelowFloorMinted,
    /// Rule 24: the promise of a node ignores the intents that it holds.
    HeldIntentNotReported,
    /// Rule 24: an intent gets the time of its delivery.
    IntentMintedAtDelivery,
    /// Rule 25: the senior replica applies an intent although the key has its receipt.
    ReceiptIgnored,
    /// Rule 25: a version drops the receipts of the versions that it supersedes.
    ReceiptNotInherited,
    /// Rule 25: every replica applies multi-value intents.
    AnyReplicaAppliesIntents,
    /// Rule 25: a write does not supersede the intents that its context names.
    NamedIntentSurvives,
    /// Rule 25: a write becomes an intent although a replica may have applied it.
    DoubtfulWriteHeld,
    /// Rule 25: the intents of a leaving node delay incarnation GC, which their delivery may need.
    IntentsReportedAsHints,
    /// A leaving data node is removed because it does not respond, although it may hold intents.
    SilentLeaverRemoved,
    /// Rule 13: a former replica deletes its data although it may have the only copy of a write.
    HandoverSkipped,
    /// Rule 14: incarnations are closed while a permanently failed node may hold their writes.
    ClosedWithoutFailedNode,
    /// The hint for another region is written in a later log record than its version.
    RegionHintWrittenLate,
    /// A hint that does not fit in the queue for another region raises no repair flag.
    RegionHintDroppedUnflagged,
    /// The lag of a region ignores the hints that were dropped.
    LagResetByDroppedHint,
    /// A replica whose queue for another region was lost reports the lag of its new queue.
    LagResetByLostDisk,
    /// A stream stores its position before the tables with its rows are committed.
    PositionBeforeTables,
    /// A stream does not compare a loaded row with the write that hides it.
    HiddenRowNotMerged,
    /// A rebuilt replica keeps its checkpoints, and counts the rows that it has loaded as unchanged.
    CheckpointOutlivesLoad,
    /// A checkpoint has only the seen-clock, although an unfinished repair has stored further dots.
    CheckpointOmitsUnseenDots,

    /// A replica drops a damaged block while it is in sync.
    DamageDroppedEarly,
    /// A replica keeps its seen-clock when it drops a damaged block, as if a crash had lost the reset.
    ClockOutlivesDamage,
    /// The source of a comparison treats its unreadable keys as absent.
    DamagedSourceOmitsKeys,
    /// A node votes although its lock file shows that the end of its log is lost.
    VotesAfterKnownLoss,
    /// A restarted member accepts the tokens of its stored topology before its boot is registered.
    StoredTokensAccepted,
    /// The manifest of a large value is written before a quorum has its chunks.
    ManifestBeforeChunks,
    /// Reclamation looks only at the latest sibling of a key, and misses an earlier manifest.
    SiblingManifestIgnored,
    /// Reclamation does not wait for a replica that is absent.
    AbsentReplicaIgnored,
    /// An upload writes its manifest although it has been closed as abandoned.
    ClosedUploadCommitted,
    /// The chunks of a large value reach a quorum only in the uploader's region.
    ChunksInOneRegion,
    /// Reclamation asks only the replicas of its own region.
    RemoteManifestIgnored,
    /// The stable clock covers only the replicas of this node's region.
    StableClockOfOneRegion,
    /// The last-write-wins horizon covers only the origins of this node's region.
    HorizonOfOneRegion,
    /// The source of a refill presents its own unreadable keys as deleted.
    GapTakenAsDeleted,
    /// A refill takes its proof from a clock that is older than the damaged file.
    ProofFromOldClock,
    /// A refill counts a replica that has lost the same range as a holder of its writes.
    RangeGivenUpTogether,
    /// A put leaves its key out of a ready key index.
    KeyNotIndexed,
    /// A read of changes returns a key that only some of its sources have listed, without a second read.
    ChangesNotReadAgain,
    /// A read of changes takes the clocks of a partition's first page, although other replicas serve the rest.
    ChangesKeepFirstClock,
    /// A replica lists changes although it has purged deletes that the consumer lacks.
    ChangesIgnorePurges,
    /// A read of changes uses the local quorum, although the position was read in another region.
    ChangesIgnoreRegion,
    /// Tombstone GC ignores the window of a namespace.
    KeptDeletesPurged,
    /// The destination of a full comparison does not learn which deletes its source has kept.
    KeptDeletesNotPassedOn,
    /// The leader plans and starts moves without regard to disk space.
    SpaceIgnored,
    /// The leader never withdraws a move whose target has no space.
    ObstructedMovesKept,
    /// A member that restarts with fewer protections serves before its offer is committed.
    WeakerOfferServesEarly,
    /// A bug in the topology state machine.
    #[cfg(feature = "plant")]
    Topology(ringwood_control::topology::injected_bugs::Plant),
}

#[cfg(feature = "plant")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Plant>> = const { std::cell::Cell::new(None) };
}

/// Injects a bug into every node that runs on this thread. `None` removes it.
#[cfg(feature = "plant")]
pub fn plant(bug: Option<Plant>) {
    PLANTED.set(bug);
    ringwood_strong::injected_bugs::set_outer_bug(bug.is_some());
}

#[cfg(feature = "plant")]
pub(crate) fn is_planted(bug: Plant) -> bool {
    PLANTED.get() == Some(bug)
}

#[cfg(not(feature = "plant"))]
#[inline]
pub(crate) const fn is_planted(_bug: Plant) -> bool {
    false
}

#[cfg(feature = "plant")]
pub(crate) fn is_any_planted() -> bool {
    PLANTED.get().is_some()
}

#[cfg(not(feature = "plant"))]
pub(crate) const fn is_any_planted() -> bool {
    false
}

/// Asserts a named invariant in debug builds, unless a bug is injected. The tests must detect an
/// injected bug without assertions, because release builds have none.
macro_rules! invariant {
    ($holds:expr, $($message:tt)+) => {
        debug_assert!($crate::injected_bugs::is_any_planted() || $holds, $($message)+)
    };
}
pub(crate) use invariant;

/// Passes an injected bug on to a topology that was just decoded.
pub(crate) fn with_planted_bug(topology: Topology) -> Topology {
    #[cfg(feature = "plant")]
    if let Some(Plant::Topology(bug)) = PLANTED.get() {
        return topology.planted(bug);
    }
    topology
}
