//! What has expired stays in the engine while other replicas may lack it: they have to hear of it like of a delete
//! (CAUSALITY rule 16). `purge` takes it out.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringwood_env::{Clock, UnixMillis};
use ringwood_lsm::ExpiryFilter;
use ringwood_types::PartitionId;

use super::increment_ids::REMEMBERED_MS;
use super::stored_key::split;
use crate::injected_bugs::{Plant, is_planted};

/// The partitions that other nodes hold too.
#[derive(Debug)]
pub(crate) struct Elsewhere(Box<[AtomicBool]>);

impl Default for Elsewhere {
    /// All of them: it is asked from when the engine opens, and told what is so soon after.
    fn default() -> Self {
        Self((0..=u16::MAX).map(|_| AtomicBool::new(true)).collect())
    }
}

impl Elsewhere {
    pub(super) fn set(&self, partition: PartitionId, is_elsewhere: bool) {
        self.0[partition.index()].store(is_elsewhere, Ordering::Relaxed);
    }
}

impl ExpiryFilter for Elsewhere {
    fn may_forget(&self, key: &[u8], _deadline: UnixMillis) -> bool {
        let is_elsewhere = |at: PartitionId| self.0[at.index()].load(Ordering::Relaxed);
        split(key).is_none_or(|(_, partition, _)| !is_elsewhere(partition))
            || is_planted(Plant::ExpiredDropped)
    }

    fn keeps_values(&self) -> bool {
        true
    }
}

/// Keeps the ids of counts until the store has been open for as long as they are remembered: the clock that it began by may
/// be ahead (rule 21). By default for ever.
#[derive(Debug, Default)]
pub(crate) struct Remembered(Option<(Arc<dyn Clock>, Duration)>);

impl Remembered {
    pub(crate) fn from_now(clock: &Arc<dyn Clock>) -> Self {
        let until = clock.monotonic() + Duration::from_millis(REMEMBERED_MS);
        Self(Some((Arc::clone(clock), until)))
    }
}

impl ExpiryFilter for Remembered {
    fn may_forget(&self, _key: &[u8], _deadline: UnixMillis) -> bool {
        self.0
            .as_ref()
            .is_some_and(|(clock, until)| clock.monotonic() >= *until)
    }

    fn keeps_values(&self) -> bool {
        true
    }
}
