//! Coverage probes: counters for rare states that only faults lead to.
//!
//! A simulation run that finds no bug proves little unless it reached these states, so the
//! simulator reports the counts. They are thread-local and never affect behaviour.

use std::cell::Cell;

macro_rules! states {
    ($($(#[$doc:meta])* $state:ident,)*) => {
        /// A rare state whose occurrences are counted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum CoverageProbe {
            $($(#[$doc])* $state,)*
        }

        impl CoverageProbe {
            /// Every probe.
            pub const ALL: &[Self] = &[$(Self::$state),*];
        }
    };
}

states! {
    /// A replica rejects a request from an earlier epoch.
    Fenced,
    /// A replica receives a request from an epoch that it has not applied yet.
    AskedEarly,
    /// A write arrives while a newer write to the same key is still being logged.
    Overtaken,
    /// A write is versioned above a version with a future timestamp.
    MintedAhead,
    /// A node folds its dot journal into its clock records.
    JournalFolded,
    /// A retried increment is recognised and not applied again.
    CountedBefore,
    /// Anti-entropy finds that the source has purged tombstones that the destination has not seen.
    PurgeFence,
    /// A full comparison removes a version that the source has seen and does not store.
    RemovedByAbsence,
    /// A streamed chunk waits for a pending write to one of its keys.
    PageBehindWrite,
    /// A stream commits rows that it has written straight to tables.
    StreamLoaded,
    /// A tombstone purge arrives after the replica set has changed.
    PurgeOutdated,
    /// The rollback check finds that the data directory is stale.
    OlderDisk,
    /// No peer can confirm that a copied data directory is up to date.
    CopyDistrusted,
    /// Peers confirm a forward jump of the clock.
    ClockConfirmed,
    /// A node stores a write for which no replica was available.
    IntentStored,
    /// A replica assigns a dot to an intent.
    IntentDelivered,
    /// A replica rejects an intent at or below its intent floor.
    IntentObsolete,
    /// The senior replica finds the receipt of an intent, and does not apply it again.
    ReceiptFound,
    /// A replica refuses to mint a write, because it lacks an intent that the client has read.
    ReceiptUnknown,
    /// A leaving node has no partitions left, and its removal waits for its intents.
    LeaveAwaitsIntents,
    /// A minter drops a hint for another region.
    RegionHintDropped,
    /// A minter finds that repair has delivered its dropped or lost hints to another region.
    RegionCaughtUp,
    /// A replica refuses to mint because another region is too far behind.
    RegionLagging,
    /// The planner proposes to merge two empty shards.
    MergePlanned,
    /// A coordinator tries a replica last because of its recent latency.
    OutlierAvoided,
    /// A replica continues a batch with the blocks that it has read.
    BatchResumed,
    /// A scan starts from a key index.
    KeyIndexUsed,
    /// A sweep removes a stale row from a key index.
    KeyIndexSwept,
    /// A key index survives the removal of damage.
    KeyIndexHealed,
}

thread_local! {
    static REACHED: [Cell<u64>; CoverageProbe::ALL.len()] = const { [const { Cell::new(0) }; CoverageProbe::ALL.len()] };
}

impl CoverageProbe {
    /// Returns how often this thread has reached the state, and resets the count.
    #[must_use]
    pub fn take_count(self) -> u64 {
        REACHED.with(|all| all[self as usize].take())
    }

    pub(crate) fn reach(self) {
        REACHED.with(|all| all[self as usize].update(|count| count + 1));
    }
}

/// Counts one occurrence of a [`CoverageProbe`] state.
macro_rules! sometimes {
    ($state:ident) => {
        $crate::coverage::CoverageProbe::$state.reach()
    };
}

pub(crate) use sometimes;
