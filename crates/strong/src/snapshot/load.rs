//! [`Load`]: writes the rows of a large snapshot straight to tables. Its methods run as jobs.
//!
//! The group may abandon the slot during a job, and delete its rows. That delete also hides the rows of
//! every ingestion that has begun. A job therefore never both begins and commits an ingestion.

use std::sync::Arc;

use ringwood_lsm::{Ingestion, Result};

use super::{Content, Permit};
use crate::format::Slot;
use crate::log::Store;

#[derive(Debug)]
pub(crate) struct Load {
    store: Store,
    slot: Slot,
    state: Option<Ingestion>,
    log: Option<Ingestion>,
    /// A job can outlast its transfer, and must still count as one.
    _permit: Arc<Permit>,
}

impl Load {
    pub(super) const fn new(store: Store, slot: Slot, permit: Arc<Permit>) -> Self {
        Self {
            store,
            slot,
            state: None,
            log: None,
            _permit: permit,
        }
    }

    pub(super) fn add(&mut self, content: &Content) -> Result<()> {
        let (ingestion, keyspace, rows) = match content {
            Content::State { rows } if !rows.is_empty() => {
                (&mut self.state, &self.store.state, rows)
            }
            Content::Log { rows, .. } if !rows.is_empty() => (&mut self.log, &self.store.log, rows),
            _ => return Ok(()),
        };
        let ingestion = match ingestion {
            Some(ingestion) => ingestion,
            none => none.insert(keyspace.ingest()?),
        };
        rows.store(&self.slot.prefix(), |key, value| ingestion.put(key, value))
    }

    /// Makes the rows durable. The slot is not in use yet, so the two commits need not be atomic.
    pub(super) fn commit(&mut self) -> Result<()> {
        [self.state.take(), self.log.take()]
            .into_iter()
            .flatten()
            .try_for_each(Ingestion::commit)
    }
}
