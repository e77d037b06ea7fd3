//! Bugs that tests inject on purpose, to check that the other tests detect them.
//!
//! Without the cargo feature `plant`, `is_injected` is a constant `false` and the compiler removes
//! the buggy branches.

/// A bug that can be injected into the backup logic.
#[cfg_attr(not(feature = "plant"), allow(unreachable_pub))] // Only the feature exports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// A partition is read from one replica, which may be stale.
    OneReplicaRead,
    /// A part index is written before its last segment, so a manifest can precede its data.
    ManifestBeforeData,
    /// Prune deletes the objects of a removed backup that a later backup still refers to.
    SharedObjectPruned,
    /// A schedule prunes without verifying its new backup.
    PrunedUnverified,
    /// The ledger does not track a restore after it has failed or was cancelled.
    UnfinishedRestoreIgnored,
    /// Prune ignores the holds of other clusters.
    HoldIgnored,
    /// A cancellation removes a backup whose manifest may have been written.
    CommittingBackupDiscarded,
    /// The backups of a series are ordered by their times.
    OrderedByClock,
    /// A manifest lists a part index that was read from an earlier cut.
    CutsMixed,
    /// A task that began before a new cut finishes its partition.
    OutdatedTaskCounts,
    /// A restore replaces the namespaces before it has written their keys.
    SwitchedBeforeLoad,
    /// The end of a restore leaves its hidden namespaces.
    HiddenNamespacesKept,
    /// A merge of the newer layers drops their deletes, so the keys of older layers return.
    MergeDropsDeletes,
    /// A merged run also replaces the runs of the points that were taken during the merge.
    MergeReplacesNewerRuns,
    /// A point accepts changes that a node has read against another point.
    StaleContribution,
    /// Prune removes a chain whose last point still serves the start of the window.
    WindowStartPruned,
    /// An incremental backup overlooks the changes of half of the keys.
    ChangeMissed,
    /// A scan takes its position at its end, so the next backup skips the writes that ran beside it.
    PositionAfterScan,
    /// One reply proves that an object is missing or damaged.
    OneReadTrusted,
    /// One listing proves which objects exist.
    OneListingTrusted,
}

#[cfg(feature = "plant")]
thread_local! {
    static INJECTED: std::cell::Cell<Option<InjectedBug>> = const { std::cell::Cell::new(None) };
}

/// Injects a bug into all backup logic that runs on this thread. `None` removes it.
#[cfg(feature = "plant")]
pub fn inject(bug: Option<InjectedBug>) {
    INJECTED.set(bug);
}

#[cfg(feature = "plant")]
pub(crate) fn is_injected(bug: InjectedBug) -> bool {
    INJECTED.get() == Some(bug)
}

#[cfg(not(feature = "plant"))]
pub(crate) const fn is_injected(_bug: InjectedBug) -> bool {
    false
}
