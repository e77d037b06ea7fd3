//! The state that the [`Healer`](crate::Healer) shares with the control plane, the lanes and the
//! reports for operators.
//!
//! The healer replaces the data of damaged files from other replicas. In a *refill*, a replica
//! fetches only its unreadable key ranges. In a *renewal*, it gets a new *incarnation* (its
//! identity as a replica), so that it may stop claiming the versions that it has lost.
//! `healing::partitions` describes both.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use ringwood_control::topology::KeyRange;
use ringwood_env::UnixMillis;
use ringwood_lsm::Damage;
use ringwood_strong::log::Store;
use ringwood_types::{DotSet, Epoch, PartitionId};
use ringwood_wire::encoded_variants;

use crate::storage::refill::RefillScope;

/// The damage on a node's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamageReport {
    /// The damaged files by name, until their data has been replaced.
    pub files: BTreeMap<String, HealingStage>,
    /// The number of findings since the node started.
    pub found: u64,
    /// The number of findings within [`DamageReport::RECENT_DAYS`], also before a restart.
    pub recent: u64,
    /// The start of the last complete check of all files.
    pub checked_at: Option<UnixMillis>,
}

/// The progress of healing one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealingStage {
    /// The node is replacing the file by its intact part.
    Rewriting,
    /// The other replicas cannot supply the data at present.
    Waiting,
    /// The node is copying data from other replicas.
    Copying {
        /// The number of unfinished partitions or shards.
        left: u64,
    },
    /// The node's own records are damaged, so only a rebuild of the whole node helps.
    NeedsRebuild,
    /// No other node has the data.
    NoOtherCopy,
    /// Healing has made no progress for ten minutes.
    Stalled,
}

encoded_variants!(HealingStage {
    1 => Rewriting {},
    2 => Waiting {},
    3 => Copying { left },
    // The tag 4 is retired.
    5 => NeedsRebuild {},
    6 => NoOtherCopy {},
    7 => Stalled {},
});

/// The steps by which damaged replicas get new incarnations. See `healing::partitions`.
#[derive(Debug)]
pub(crate) enum Renewal {
    /// The healer lists sets of partitions, each of which must be renewed together.
    Wanted(Vec<(Remedy, BTreeSet<PartitionId>)>),
    /// The control plane has quarantined these replicas, each after the given epoch.
    Proposed(Remedy, BTreeMap<PartitionId, Epoch>),
    /// These replicas are quarantined, and their incarnations are new. The healer may reduce their clocks.
    Granted(Remedy, BTreeSet<PartitionId>),
}

/// The purpose of a new incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// The replica drops its damaged rows and its clocks, and is not read until it is rebuilt.
    Rebuild,
    /// The replica stays in sync, and retracts the dots that a refill cannot recover.
    Retract,
}

/// The refill of one partition's keys in one damaged file. The healer plans it, and a
/// [`RefillPass`](crate::RefillPass) carries it out.
#[derive(Debug)]
pub(crate) struct Refill {
    progress: Mutex<RefillProgress>,
    claims: Mutex<DotSet>,
    /// Whether the last pass had to leave a range unfinished.
    pub(crate) is_waiting: AtomicBool,
    /// Whether all ranges are durably overwritten.
    pub(crate) is_done: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct RefillProgress {
    /// The ranges that remain.
    pub(crate) ranges: VecDeque<KeyRange>,
    pub(crate) scope: RefillScope,
    /// The dots whose versions the damage may hide.
    pub(crate) dots: DotSet,
    /// The monotonic time of the plan.
    pub(crate) began: Duration,
    /// Whether a scan has taken the readable versions out of `dots`.
    pub(crate) has_scanned: bool,
    /// The doubts that the topology has listed for these ranges, even if they have been accepted since.
    pub(crate) doubted: Vec<KeyRange>,
}

#[derive(Debug, Default)]
pub(crate) struct HealingState {
    pub(crate) report: ArcSwap<DamageReport>,
    renewal: Mutex<Renewal>,
    removed_at_start: Mutex<Vec<Damage>>,
    /// The unfinished refills.
    pub(crate) refills: ArcSwap<Vec<Arc<Refill>>>,
    /// Whether a replica has dropped damaged rows since the node started.
    pub(crate) has_dropped_rows: AtomicBool,
    has_store_aside: AtomicBool,
    pub(crate) shard_store: OnceLock<Store>,
    /// Whether the last attempt to open the records of the shards has failed.
    pub(crate) are_shards_unreadable: AtomicBool,
}

impl DamageReport {
    /// The number of days for which a finding counts as recent.
    pub const RECENT_DAYS: u64 = 30;

    /// Returns whether damage is so frequent that the disk should be replaced.
    #[must_use]
    pub const fn is_repeated(&self) -> bool {
        self.recent >= 3
    }

    /// Returns whether only a rebuild of the whole node can remove the damage.
    #[must_use]
    pub fn needs_rebuild(&self) -> bool {
        self.files
            .values()
            .any(|&stage| stage == HealingStage::NeedsRebuild)
    }
}

impl HealingStage {
    /// Returns the name of the stage in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rewriting => "rewriting",
            Self::Waiting => "waiting",
            Self::Copying { .. } => "copying",
            Self::NeedsRebuild => "needs_rebuild",
            Self::NoOtherCopy => "no_other_copy",
            Self::Stalled => "stalled",
        }
    }
}

impl Default for Renewal {
    fn default() -> Self {
        Self::Wanted(Vec::new())
    }
}

impl Refill {
    pub(crate) fn new(progress: RefillProgress) -> Self {
        Self {
            progress: Mutex::new(progress),
            claims: Mutex::default(),
            is_waiting: AtomicBool::new(false),
            is_done: AtomicBool::new(false),
        }
    }

    /// Locks the progress. Only the running pass may do so, because it waits for the disk meanwhile.
    pub(crate) fn progress(&self) -> MutexGuard<'_, RefillProgress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the dots that the healer must retract before the refill can continue.
    pub(crate) fn claims(&self) -> MutexGuard<'_, DotSet> {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HealingState {
    /// Returns the damage that the start has removed, and that the healer has yet to report.
    pub(crate) fn removed_at_start(&self) -> MutexGuard<'_, Vec<Damage>> {
        (self.removed_at_start.lock()).unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the renewal. The holder must not write to the disk, because the control plane waits.
    pub(crate) fn renewal(&self) -> MutexGuard<'_, Renewal> {
        self.renewal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_shard_store(&self, store: Option<&Store>, has_failed: bool) {
        if let Some(store) = store {
            self.shard_store.get_or_init(|| store.clone());
        }
        self.are_shards_unreadable.store(has_failed, SeqCst);
    }
}

impl super::Node {
    /// Returns the damage that the node's [`Healer`](crate::Healer) knows of. Never blocks.
    #[must_use]
    pub fn damage(&self) -> Arc<DamageReport> {
        self.shared.healing.report.load_full()
    }

    /// Returns whether the data directory holds a damaged store from before a rebuild.
    #[must_use]
    pub fn has_store_aside(&self) -> bool {
        self.shared.healing.has_store_aside.load(SeqCst)
    }

    /// Sets the result of [`Self::has_store_aside`].
    pub fn note_store_aside(&self, exists: bool) {
        self.shared.healing.has_store_aside.store(exists, SeqCst);
    }

    /// Returns the time in which the [`Healer`](crate::Healer) checks all data once, or zero for never.
    #[must_use]
    pub fn check_interval(&self) -> Duration {
        self.shared.check_interval
    }
}
