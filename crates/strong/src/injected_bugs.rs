//! Bugs that tests inject on purpose, to check that the simulator detects them.
//!
//! Without the cargo feature `plant`, `is_planted` is a constant `false` and the compiler removes
//! the buggy branches.

/// Asserts a named invariant in debug builds, unless a bug is injected. The tests must detect an
/// injected bug without assertions, because release builds have none.
macro_rules! invariant {
    ($holds:expr, $($message:tt)+) => {
        debug_assert!($crate::injected_bugs::is_any_planted() || $holds, $($message)+)
    };
}
pub(crate) use invariant;

/// A bug that can be injected into the code of strong namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    // Past versions
    /// A period of past versions is deleted as soon as it has ended.
    PastPrunedEarly,
    /// The deletion of a period leaves the floor where it was.
    PruningKeepsFloor,
    /// A split does not copy the replaced records.
    SplitDropsPast,

    // Reads
    /// A leader answers a failed condition without a read-index round.
    FailureWithoutReadIndex,
    /// A deposed leader keeps the overlay of its uncommitted entries.
    OverlayKept,
    /// A follower measures its staleness from the arrival of a read-index answer, and not from the
    /// time at which it sent the request.
    StalenessFromReply,
    /// A read ignores the exclusive lock of a prepared transaction.
    ReadIgnoresLock,
    /// A plain get or put takes the short path although a transaction is prepared.
    ShortPathIgnoresLocks,

    // Storage
    /// The applied index is written in a later batch than the state that it describes.
    AppliedIndexSeparate,
    /// A sole voter answers before its batch is durable.
    SoleVoterAnswersEarly,
    /// The driver drops a batch that the engine refused, and continues with the next one.
    RefusedBatchSkipped,
    /// A slot is activated before the whole snapshot is stored in it.
    SlotActivatedEarly,
    /// The receiver of a snapshot stores a chunk although the previous one is missing.
    MissingChunkSkipped,
    /// The receiver of a snapshot activates its slot without committing the ingested tables.
    SlotActivatedBeforeTables,
    /// The truncation of a log in the middle of a row also deletes the row's earlier entries.
    TruncationDropsWholeRow,
    /// The mark of the state passes through the write-ahead log, so a restart replays no entries.
    MarkOutlivesState,
    /// The log deletes entries whose changes of the state are only in a memtable.
    LogDroppedBeforeFlush,

    // Members
    /// A node that lost its disk votes as the member that it was before.
    WipedMemberKeepsIdentity,
    /// A node deletes its copy when the replica table drops it, although it still votes.
    LeaverDeletesEarly,
    /// A group accepts messages from an older generation.
    OldGenerationHeard,
    /// A leader keeps serving after it has logged the seal of a renewal.
    SealedLeaderServes,
    /// A founder of a renewed generation starts from a copy that lacks the seal.
    UnsealedCopyFounds,
    /// A resting group does not wake when its leader restarts.
    RestsThroughRestart,
    /// A leader whose disk stalls does not step down.
    StalledLeaderStays,

    // Sick nodes
    /// A follower that does not apply committed entries keeps serving watches.
    LaggingFollowerKeepsWatches,
    /// A node whose reads hang keeps its leaderships and its requests.
    HungReadsIgnored,
    /// A new leader reads its leases from the disk on the driver's own thread.
    LeaderBlocksDriver,
    /// No frame goes through a third node when a link is cut.
    CutLinkNotBypassed,
    /// A leader responds only after its own sync, although a majority has the entry.
    LeaderAwaitsOwnSync,
    /// A leader whose disk is much slower than those of its followers does not hand over.
    SlowLeaderStays,
    /// A leader whose disk is full refuses writes although it is about to hand over.
    FullLeaderRefusesAtOnce,
    /// The election timeout does not grow, so it can always end before the votes are synced.
    ElectionOutrunsDisks,
    /// A read fails because one replica lacks the data, although another one has it.
    ReadNotRetriedElsewhere,

    // Lanes
    /// The lane that opens the storage keeps all stored copies, so their own lanes start without them.
    CopyInWrongLane,
    /// All lanes issue the same request ids, so a response reaches the call of another lane.
    LanesShareRequestIds,
    /// A node keeps sending heartbeats although one of its lanes is blocked.
    BlockedLaneIgnored,
    /// The leader accepts other writes while a job evaluates a long one.
    WritePassesLongEvaluation,
    /// The rows of a large entry, which a job has decoded, do not replace earlier unwritten rows.
    LargeEntryKeepsOldRows,

    // Home regions
    /// A leader promotes the learners outside the home region, so writes wait for the WAN.
    RemoteLearnerVotes,
    /// A learner serves a linearizable read from its own state, without a read-index round.
    LearnerReadsLocally,

    // Cross-shard commit
    /// A participant votes before its prepare entry is committed.
    VoteBeforeCommit,
    /// A participant takes no shared locks for the keys that it only reads.
    NoSharedLocks,
    /// The coordinator sends aborts although it has appended the decision to commit.
    AbortAfterDecision,
    /// A leader answers an inquiry with an abort without a read-index round.
    DeposedLeaderAnswersInquiry,
    /// A leader acknowledges a resolve that appends nothing without a read-index round.
    DeposedLeaderAcknowledgesResolve,
    /// A decision commits a prepare entry whose index it does not name.
    PrepareIndexIgnored,
    /// A decision is deleted before every participant has acknowledged it.
    DecisionDeletedEarly,

    // Backup
    /// The backup cut releases the lock on a shard before it holds the locks on all shards.
    CutAtDifferentPoints,
    /// A restored shard starts at a generation that was used before.
    RestoreReusesGeneration,

    // Retries
    /// A request runs again although a record of its idempotency key exists.
    NoDeduplication,
    /// A failed condition leaves no record of the idempotency key.
    FailureNotRecorded,
    /// The retry of an aborted attempt repeats the writes without checking the conditions again.
    RetryWithoutEvaluation,

    // Time
    /// A follower hides a key whose deadline has passed on its own clock.
    FollowerExpiresKey,
    /// A node expires data and starts TTLs by its own clock, and not by the time of a majority.
    ExpiryByOwnClock,
    /// A leader confirms a keep-alive without a read-index round.
    DeposedLeaderRenewsLease,
    /// A deposed leader keeps its lease timers, so it revokes leases that its successor renewed.
    DeposedLeaderRevokesLease,
    /// A waiter acquires a lock although its lease has ended.
    DeadLeaseAcquires,
    /// A keep-alive leaves the checkpoint of its lease, so the next leader ends the lease early.
    KeepAliveKeepsCheckpoint,
    /// A new leader gives every lease its whole TTL.
    LeaseCheckpointIgnored,
    /// A shard reports a lease as ended although a split has moved it.
    MovedLeaseNotForwarded,

    // Watches
    /// A watch advances its cursor past events that it has not delivered.
    ProgressBeforeEvents,
    /// The present position of a watch does not wait for prepared transactions.
    PresentIgnoresPrepared,
    /// A watch that resumes on a lagging replica moves its cursor back to that replica's position.
    ResumeGoesBackwards,
    /// A watch whose cursor is below the compaction floor continues from the floor.
    EventLostAtFloor,
    /// A watch drops the events that do not fit into the buffer of a slow watcher.
    SlowWatcherLosesEvents,
    /// A stream of a fan-out reports progress while one of its watches still has a backlog.
    ProgressSkipsBacklog,
    /// A staged deletion ends after its first entry.
    DeletionEndsEarly,
    /// A nested transaction that changes nothing has the revision of an entry without events.
    ReadShowsEmptyEntry,
    /// A fan-out moves a watch past the buffered events that did not fit into its page.
    SubscriptionSkipsEvents,

    // Wait queues
    /// The turn goes to the waiter that arrived last, so the first one starves.
    NewestWaiterFirst,

    // Programs
    /// The elements of a collection stay when its head is deleted or replaced.
    ElementsSurviveHead,
    /// The leader does not note deleted keys, so a key that was created and deleted seems unchanged.
    DeletionUnnoticed,
    /// Clearing a shard does not wait for the locks of prepared transactions.
    ClearIgnoresLocks,

    // Splits
    /// A parent keeps serving after it has sent its last import.
    FinishWithoutSeal,
    /// The last import omits the changes since the previous one.
    FinishBeforeTail,
    /// A sealed parent serves gets.
    SealedParentReads,
    /// A sealed parent confirms keep-alives.
    SealedParentRenewsLease,
    /// A child serves gets although its view does not show the finish.
    ChildServesBeforeFinish,
    /// A child's replica serves before it has applied all imports.
    UnfilledReplicaReads,
    /// A parent seals before the children's replicas in other regions have the copy.
    UnfilledSurvivor,
    /// A filling child expires keys and leases.
    FillingChildExpires,
    /// A parent serves again 100 ms after its seal.
    UnsealOnTimeout,
    /// A parent ignores its seal if the view does not know the split yet.
    UnsealOnOldView,
    /// A parent stays sealed after an abort.
    NoUnseal,
    /// A parent seals although a transaction is prepared.
    SealIgnoresPrepared,
    /// A sealed parent still decides the transactions that it coordinates.
    DecideAfterSeal,
    /// A retired parent is removed although it has decisions.
    RetireWithDecisions,
    /// A participant treats a home shard that its view does not know as removed.
    UnknownShardMeansAbort,
    /// Only the lower child gets the idempotency records.
    RecordsFollowFirstKey,
    /// A transaction with the range token of a split shard ignores its idempotency record.
    TokenFailsBeforeReplay,
    /// An import leaves before the parent has committed its rows.
    ImportUncommitted,
    /// An imported key gets a revision of the child.
    ImportRestampsRevision,
    /// A watch that reaches a child starts before the last imports.
    ImportEmitsEvents,
    /// The elements of a collection that appears behind the copier's position are not copied.
    RenameLeavesElements,
    /// The children do not inherit the fence.
    FenceNotCopied,
    /// A watch moves to the children before it has read the parent up to its seal.
    WatchSkipsParentTail,
    /// A watch that has read one parent of a merge skips the last events of the other.
    WatchSkipsOtherParent,
    /// A damaged copy takes a snapshot that lacks entries which it has acknowledged.
    HealingDropsEntries,
    /// A damaged copy closes and stops voting, so a second fault takes the majority.
    DamagedCopyCloses,
    /// A copy that lends its rows takes an unreadable row for the end of the shard.
    UnreadableRowsOmitted,
    /// A request that meets damage on the leader is not repeated on its successor.
    DamageReachesClient,
    /// A shard merges although it has keys.
    MergeDropsKeys,
    /// A shard merges although it has idempotency records.
    MergeDropsRecords,
    /// A shard seals for a merge although a transaction is prepared.
    MergeIgnoresPrepared,
    /// The leader keeps a load that only its own copy has, so a child serves before a majority has its state.
    LoadKeptWithoutReplicas,
    /// A member confirms a load, and then stores the position of its end, without committing its tables.
    LoadConfirmedBeforeTables,
}

#[cfg(feature = "plant")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Plant>> = const { std::cell::Cell::new(None) };
    static HAS_OUTER_BUG: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Injects a bug into every node that runs on this thread. `None` removes it.
#[cfg(feature = "plant")]
pub fn plant(bug: Option<Plant>) {
    PLANTED.set(bug);
}

/// Records whether a bug is injected into the nodes that host the shards on this thread. Such a bug
/// can break the invariants of this crate too.
#[cfg(feature = "plant")]
pub fn set_outer_bug(is_injected: bool) {
    HAS_OUTER_BUG.set(is_injected);
}

#[cfg(feature = "plant")]
pub(crate) fn is_any_planted() -> bool {
    PLANTED.get().is_some() || HAS_OUTER_BUG.get()
}

#[cfg(not(feature = "plant"))]
pub(crate) const fn is_any_planted() -> bool {
    false
}

/// Returns whether `bug` is injected on this thread.
#[cfg(feature = "plant")]
pub fn is_planted(bug: Plant) -> bool {
    PLANTED.get() == Some(bug)
}

/// Returns `false`, because this build has no injected bugs.
#[cfg(not(feature = "plant"))]
#[inline]
pub const fn is_planted(_bug: Plant) -> bool {
    false
}
