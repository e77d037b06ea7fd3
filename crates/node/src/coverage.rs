//! Rare states, counted where they are reached: a simulation that finds nothing wrong shows by them that it has been there.
//!
//! Counts are each thread's own, and nothing depends on them.

use std::cell::Cell;

macro_rules! states {
    ($($(#[$doc:meta])* $state:ident,)*) => {
        /// A state that only faults lead to.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Rare {
            $($(#[$doc])* $state,)*
        }

        impl Rare {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$state),*];
        }
    };
}

states! {
    /// A replica refuses a request of an earlier epoch.
    Fenced,
    /// A replica is asked in an epoch that it has not heard of.
    AskedEarly,
    /// A write arrives behind a later one of its key that is on its way to the log.
    Overtaken,
    /// A write is minted above a version whose time has not come.
    MintedAhead,
    /// An increment comes again, and counts once.
    CountedBefore,
    /// Repair finds that its source has purged what it has not seen.
    PurgeFence,
    /// A full compare removes what its source has seen and has no more.
    RemovedByAbsence,
    /// A page waits for a write of one of its keys.
    PageBehindWrite,
    /// A purge comes after the replicas have changed.
    PurgeOutdated,
    /// A disk is found to be an older copy by what others know.
    OlderDisk,
    /// Nobody can say whether a copied directory lacks anything.
    CopyDistrusted,
    /// Other nodes confirm a leap of the clock.
    ClockConfirmed,
}

thread_local! {
    static REACHED: [Cell<u64>; Rare::ALL.len()] = const { [const { Cell::new(0) }; Rare::ALL.len()] };
}

impl Rare {
    /// How often this thread has reached it since this was last asked.
    #[must_use]
    pub fn take_count(self) -> u64 {
        REACHED.with(|all| all[self as usize].take())
    }

    pub(crate) fn reach(self) {
        REACHED.with(|all| all[self as usize].update(|count| count + 1));
    }
}

/// Says that a [`Rare`] state is reached here.
macro_rules! sometimes {
    ($state:ident) => {
        $crate::coverage::Rare::$state.reach()
    };
}

pub(crate) use sometimes;
