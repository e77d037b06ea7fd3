//! Injected bugs in the quorum coordinators. The tests must detect each of them.
//!
//! "Row N" refers to the table of refuted shortcuts in `models/CAUSALITY.md`.

/// A bug in a coordinator.
#[cfg_attr(not(feature = "plant"), allow(unreachable_pub))] // the module is private without the feature
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Plant {
    /// Rows 26 and 28: an `Older` response counts as `Held`.
    OlderIgnored,
    /// Row 27: a write is acknowledged once durable, and re-versioned afterwards.
    MintedAgainBehind,
    /// Row 32: rebuilding replicas count for the order check.
    RebuildingVouches,
    /// Row 33: pending replicas count for the order check.
    PendingVouches,
    /// Row 34: responses for an earlier version acknowledge the write.
    AnyMintingAcknowledged,
    /// Row 35: the next origin need not mint above the limit of an unanswered request.
    NotAboveTheLimit,
    /// Row 36: the acknowledgements of one version carry over to the next.
    AnswersCarried,
    /// Row 37: the second version skips the order check after fewer than R responses.
    SecondUnchecked,
    /// Row 40: a rebuilding replica mints.
    RebuildingMints,
    /// Row 42: every version must pass the order check.
    NeverFinal,
    /// Row 74: a final version need not be later than the timestamps that replicas returned.
    FinalBelowAnswers,
    /// A write whose outcome is unknown is minted again.
    MintedAfterUnknown,
    /// During a move, a quorum of the old replica set is enough.
    OldSetOnly,
    /// A hint counts for a strict level.
    HintCounts,
    /// A write whose requests were not answered is reported as not applied.
    SilenceIsNo,
    /// A read counts replicas that are being rebuilt.
    RebuildingRead,
    /// A read returns after the first response.
    FirstAnswerOnly,
    /// A digest counts towards the quorum even if it does not match.
    DigestsNotCompared,
    /// A read may return a version that a replica has seen and since removed.
    AbsenceIgnored,
    /// A monotonic read replies before its result is durable on enough replicas.
    RepairNotAwaited,
    /// A write at a local level counts the acknowledgements of other regions.
    RemoteAckCountsLocally,
    /// A write at `each-quorum` needs no majority in a region that is filling.
    EachQuorumIgnoresFillingRegion,
}

/// The bug injected into one instance, if any.
pub(super) type Planted = crate::injection::Injected<Plant>;
