//! The receiving side of a snapshot transfer.

use ringwood_lsm::Batch;
use ringwood_protocol::Time;

use super::{Chunk, Content, IDLE_MAX, Permit, Receipt};
use crate::injected_bugs::{Plant, is_planted};
use crate::log::{CopyRecord, Store, fits};

/// A slot that a snapshot is filling.
#[derive(Debug)]
pub(crate) struct Incoming {
    transfer: u64,
    /// The record of the finished copy.
    record: CopyRecord,
    /// The number of the latest chunk.
    number: u64,
    is_last: bool,
    phase: Phase,
    heard: Time,
    _permit: Permit,
}

/// The progress of the latest chunk.
#[derive(Debug)]
enum Phase {
    Received(Chunk),
    Writing,
    Stored,
}

impl Incoming {
    /// Accepts an offer. `record` describes the copy that the transfer will produce.
    pub(crate) const fn new(now: Time, offer: Chunk, record: CopyRecord, permit: Permit) -> Self {
        Self {
            transfer: offer.transfer,
            record,
            number: offer.number,
            is_last: false,
            phase: Phase::Received(offer),
            heard: now,
            _permit: permit,
        }
    }

    pub(crate) const fn transfer(&self) -> u64 {
        self.transfer
    }

    pub(crate) const fn record(&self) -> &CopyRecord {
        &self.record
    }

    /// Returns the time at which to abandon the transfer.
    pub(crate) fn expires_at(&self) -> Time {
        self.heard.after(IDLE_MAX)
    }

    /// Handles a chunk of this transfer. Returns a receipt if the chunk is already stored.
    pub(crate) fn on_chunk(&mut self, now: Time, chunk: Chunk) -> Option<Receipt> {
        self.heard = now;
        if !matches!(self.phase, Phase::Stored) {
            return None;
        }
        if chunk.number != self.number + 1 {
            return Some(self.receipt());
        }
        (self.number, self.is_last) = (chunk.number, chunk.is_last());
        self.phase = Phase::Received(chunk);
        None
    }

    pub(crate) const fn has_writes(&self) -> bool {
        matches!(self.phase, Phase::Received(_))
    }

    /// Adds the latest chunk to `batch` if it fits into `len_max` bytes.
    ///
    /// # Errors
    /// The engine's error for an oversized row.
    pub(crate) fn write(
        &mut self,
        store: &Store,
        batch: &mut Batch,
        len_max: usize,
    ) -> ringwood_lsm::Result<()> {
        let Phase::Received(chunk) = &self.phase else {
            return Ok(());
        };
        if !fits(batch, chunk.size(), len_max) {
            return Ok(());
        }
        let (keyspace, rows) = match &chunk.content {
            Content::State { rows } => (store.state.id(), &rows[..]),
            Content::Log { rows, .. } => (store.log.id(), &rows[..]),
            Content::Offer { .. } => {
                // INVARIANT snapshot-1: the record only lets a restart find and delete the rows.
                let record = CopyRecord {
                    is_complete: is_planted(Plant::SlotActivatedEarly),
                    ..self.record.clone()
                };
                store.put_record(batch, &record);
                (store.log.id(), &[][..])
            }
        };
        let prefix = self.record.slot.prefix();
        for (key, value) in rows {
            batch.put(keyspace, &[&prefix[..], key].concat(), value)?;
        }
        // An empty chunk must still cause a write, because its receipt waits for one.
        if rows.is_empty() {
            batch.delete(keyspace, &prefix)?;
        }
        self.phase = Phase::Writing;
        Ok(())
    }

    /// Returns the receipt for the chunk that the stored batch contained, if any.
    pub(crate) fn written(&mut self) -> Option<Receipt> {
        matches!(self.phase, Phase::Writing).then(|| {
            self.phase = Phase::Stored;
            self.receipt()
        })
    }

    /// Returns whether all rows are stored.
    pub(crate) const fn is_complete(&self) -> bool {
        self.is_last && matches!(self.phase, Phase::Stored)
    }

    const fn receipt(&self) -> Receipt {
        Receipt {
            transfer: self.transfer,
            stored: Some(self.number),
        }
    }
}
