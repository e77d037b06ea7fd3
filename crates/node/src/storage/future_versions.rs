//! A durable upper bound on stored versions whose timestamps lie in the future.
//!
//! A wrong clock can leave versions that are further ahead than the skew limit. A partition move or
//! rebuild cannot wait until that time comes, so the replica stores these versions without
//! advancing its hybrid clock. It records the latest such timestamp as a mark
//! (`docs/internals/causality.md`, rule 17).
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `ahead-1` (28): in a last-write-wins namespace, no stored version is later than both this
//!   node's time and the mark, even after a crash. While the mark is later than the node's time, a
//!   write reads the stored version and takes a later timestamp.
//! - `ahead-2`: a future timestamp affects only its own key. No clock advances to it. A write may
//!   have such a timestamp only if its key already has a similar one, if its dot was seen
//!   before, or if its origin's incarnation is retired.
//!
//! # Format
//! Keyspace `system`:
//! ```text
//! "ahead" → hybrid time u64 little-endian; present once a future version has been stored
//! ```

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringwood_lsm::{Batch, Keyspace};
use ringwood_types::Hlc;

use crate::error::OpenError;

const AHEAD: &str = "ahead";

/// The latest future timestamp that this node has stored.
#[derive(Debug)]
pub(super) struct FutureMark {
    mark: AtomicU64,
    raising: Mutex<()>,
}

impl FutureMark {
    pub(super) fn open(system: &Keyspace) -> Result<Self, OpenError> {
        let damaged = |_| OpenError::DamagedSystemRecord {
            record: AHEAD.into(),
        };
        let mark = match system.get(AHEAD.as_bytes())? {
            Some(stored) => u64::from_le_bytes(stored[..].try_into().map_err(damaged)?),
            None => 0,
        };
        Ok(Self {
            mark: mark.into(),
            raising: Mutex::default(),
        })
    }

    pub(super) fn mark(&self) -> Hlc {
        Hlc::from_bits(self.mark.load(Ordering::Acquire))
    }

    /// Adds the raised mark to a batch that stores a version with timestamp `time`.
    ///
    /// The caller must hold the returned lock until the batch is queued, so that the mark never
    /// decreases in the log.
    pub(super) fn raise(
        &self,
        time: Hlc,
        system: &Keyspace,
        batch: &mut Batch,
    ) -> ringwood_lsm::Result<MutexGuard<'_, ()>> {
        let raising = self.raising.lock().unwrap_or_else(PoisonError::into_inner);
        let mark = self.mark().max(time).to_bits();
        self.mark.store(mark, Ordering::Release);
        batch.put(system.id(), AHEAD.as_bytes(), &mark.to_le_bytes())?;
        Ok(raising)
    }
}
