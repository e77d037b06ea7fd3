//! Injected bugs in the causality rules. The tests must detect each of them.
//!
//! "Row N" refers to the table of refuted shortcuts in `models/CAUSALITY.md`.

/// A bug in the causality rules.
#[cfg_attr(not(feature = "plant"), allow(unreachable_pub))] // the module is private without the feature
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Plant {
    /// Row 1: a tombstone is purged when its own dot is stable.
    PurgedByDotAlone,
    /// Row 2: a tombstone is purged regardless of the other replicas' seen-clocks.
    PurgedAtOnce,
    /// Row 4: the causal history of a version is added to the seen-clock.
    ContextsSeen,
    /// Row 5: a new version is replicated without its siblings.
    VersionAlone,
    /// Row 6: a causal history lists only the directly superseded versions.
    PastNotTransitive,
    /// Row 7: the fast path ignores the purge fence.
    NoFence,
    /// Row 7: a full compare removes nothing.
    AbsenceIgnored,
    /// Row 8: a full comparison does not pass on the source's purged clock.
    PurgedNotPassedOn,
    /// Row 21: a new replica marks all dots of a settled incarnation as seen.
    SettledForNewcomers,
    /// Row 22: nothing is ever settled.
    NeverSettled,
    /// Rows 58 and 59: the counters that a crash skipped are never marked as seen.
    GapLeftOpen,
    /// Row 18: a last-write-wins tombstone does not wait for the horizon.
    NoHorizon,
    /// Rule 4: a version that was seen and is absent is stored again.
    SeenStoredAgain,
    /// Row 29: a version that was only seen is reported as held.
    SkipIsHeld,
    /// Row 3: the clock of a source is merged, and not its data.
    DataNotStored,
    /// During a paged comparison, late messages restore versions that the source has purged.
    LateMessageTaken,
    /// The clock of a source is merged when its first page comes.
    ClockMergedFirst,
    /// The clock of a source is merged as it was at the last page.
    LastClockMerged,
}

/// The bug injected into one instance, if any.
pub(super) type Planted = crate::injection::Injected<Plant>;
