//! Expiry filters that stop the engine from dropping expired records too early.
//!
//! An expired version acts as a tombstone: other replicas must receive it, or an older value could
//! come back (`docs/internals/causality.md`, rule 16). [`ReplicatedPartitions`] keeps such versions during
//! compaction, and `purge` later removes them or their values. [`IncrementIdRetention`] protects increment ids
//! against a wrong clock at start-up. The engine follows only the local clock, so a running node
//! wraps both in [`MajorityExpiry`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringwood_env::{Clock, UnixMillis};
use ringwood_lsm::ExpiryFilter;
use ringwood_types::PartitionId;

use super::clock_skew::majority::MajorityClock;
use super::increment_ids::RETENTION_MS;
use super::stored_key::split;
use crate::injected_bugs::{Plant, is_planted};

/// INVARIANT majority-1: keeps an expired record until a majority has reached its deadline, and then
/// leaves the decision to `inner`.
#[derive(Debug)]
pub(crate) struct MajorityExpiry {
    pub(crate) clock: Arc<MajorityClock>,
    pub(crate) inner: Arc<dyn ExpiryFilter>,
}

impl ExpiryFilter for MajorityExpiry {
    fn may_forget(&self, key: &[u8], deadline: UnixMillis) -> bool {
        let time = self.clock.time(deadline);
        // The engine itself protects the records of earlier runs from an unconfirmed time.
        let passed = match self.inner.needs_confirmed_time() {
            true => time.confirmed,
            false => time.reached,
        };
        self.inner.may_forget(key, deadline) && passed >= deadline
    }

    fn needs_confirmed_time(&self) -> bool {
        true
    }

    fn keeps_values(&self) -> bool {
        true
    }
}

/// Treats all expired records alike.
#[derive(Debug)]
pub(crate) struct FixedExpiry {
    pub(crate) may_forget: bool,
}

impl ExpiryFilter for FixedExpiry {
    fn may_forget(&self, _key: &[u8], _deadline: UnixMillis) -> bool {
        self.may_forget
    }

    /// A new row of a key index can have the deadline of a key from an earlier run.
    fn needs_confirmed_time(&self) -> bool {
        true
    }

    fn keeps_values(&self) -> bool {
        true
    }
}

/// One flag per partition that is set if other nodes hold replicas of it.
#[derive(Debug)]
pub(crate) struct ReplicatedPartitions(Box<[AtomicBool]>);

impl Default for ReplicatedPartitions {
    /// Treats all partitions as replicated. The engine consults the filter as soon as it opens,
    /// before the true state is loaded.
    fn default() -> Self {
        Self((0..=u16::MAX).map(|_| AtomicBool::new(true)).collect())
    }
}

impl ReplicatedPartitions {
    pub(super) fn get(&self, partition: PartitionId) -> bool {
        self.0[partition.index()].load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, partition: PartitionId, is_replicated: bool) {
        self.0[partition.index()].store(is_replicated, Ordering::Relaxed);
    }
}

impl ExpiryFilter for ReplicatedPartitions {
    fn may_forget(&self, key: &[u8], _deadline: UnixMillis) -> bool {
        split(key).is_none_or(|(_, partition, _)| !self.get(partition))
            || is_planted(Plant::ExpiredDropped)
    }

    fn keeps_values(&self) -> bool {
        true
    }
}

/// Keeps expired increment ids until the store has been open for one full retention period, because
/// the wall clock may be ahead at start-up (rule 21). The default keeps them for ever.
#[derive(Debug, Default)]
pub(crate) struct IncrementIdRetention(Option<(Arc<dyn Clock>, Duration)>);

impl IncrementIdRetention {
    pub(crate) fn from_now(clock: &Arc<dyn Clock>) -> Self {
        let until = clock.monotonic() + Duration::from_millis(RETENTION_MS);
        Self(Some((Arc::clone(clock), until)))
    }
}

impl ExpiryFilter for IncrementIdRetention {
    fn may_forget(&self, _key: &[u8], _deadline: UnixMillis) -> bool {
        self.0
            .as_ref()
            .is_some_and(|(clock, until)| clock.monotonic() >= *until)
    }

    fn keeps_values(&self) -> bool {
        true
    }
}
