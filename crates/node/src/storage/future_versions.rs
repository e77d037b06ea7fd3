//! Versions that are further ahead than this node's time may follow. A wrong clock has left them, and no move or rebuilding can
//! wait until their time has come: so they are held, and a mark says how late they may be (CAUSALITY rule 17).
//!
//! # Invariants
//! - `ahead-1` (28): where the last write wins, nothing is held that is later than both this node's time and the mark, also
//!   after a crash. While the mark is the later one, a minter looks at what it replaces, and mints above that.
//! - `ahead-2`: such a time stays with its key. No clock follows it, and a write is minted or stored with it only where its
//!   key has about that time already, or where it was seen before.
//!
//! # Format
//! Keyspace `system`:
//! ```text
//! "ahead" → hybrid time u64 little-endian; there once such a version was held
//! ```

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringwood_lsm::{Batch, Keyspace};
use ringwood_types::Hlc;

use crate::error::OpenError;

const AHEAD: &str = "ahead";

/// The mark.
#[derive(Debug)]
pub(super) struct Ahead {
    mark: AtomicU64,
    raising: Mutex<()>,
}

impl Ahead {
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

    /// Adds the mark to a batch that brings a version of `time`. The lock is to be held until the batch is queued, so that
    /// the mark only grows in the log.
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
