//! The receiving side of a snapshot transfer.

use std::collections::BTreeMap;

use ringwood_lsm::Batch;
use ringwood_protocol::Time;

use super::{Chunk, Content, IDLE_MAX, Permit, Receipt, WINDOW};
use crate::injected_bugs::{Plant, is_planted};
use crate::log::{CopyRecord, Store, fits};

/// A slot that a snapshot is filling.
#[derive(Debug)]
pub(crate) struct Incoming {
    transfer: u64,
    /// The record of the finished copy.
    record: CopyRecord,
    /// The chunks that wait for a batch or for an earlier chunk, by number.
    received: BTreeMap<u64, Chunk>,
    /// The number of chunks that are in a batch or stored.
    taken: u64,
    /// The number of stored chunks.
    stored: u64,
    has_taken_last: bool,
    heard: Time,
    _permit: Permit,
}

impl Incoming {
    /// Accepts an offer. `record` describes the copy that the transfer will produce.
    pub(crate) fn new(now: Time, offer: Chunk, record: CopyRecord, permit: Permit) -> Self {
        Self {
            transfer: offer.transfer,
            record,
            received: BTreeMap::from([(0, offer)]),
            taken: 0,
            stored: 0,
            has_taken_last: false,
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
        if chunk.number < self.stored {
            return Some(self.receipt());
        }
        if (self.taken..self.stored + WINDOW as u64).contains(&chunk.number) {
            self.received.insert(chunk.number, chunk);
        }
        None
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.next_chunk().is_some()
    }

    /// Adds the next chunks to `batch` while they fit into `len_max` bytes.
    ///
    /// # Errors
    /// The engine's error for an oversized row.
    pub(crate) fn write(
        &mut self,
        store: &Store,
        batch: &mut Batch,
        len_max: usize,
    ) -> ringwood_lsm::Result<()> {
        while (self.next_chunk()).is_some_and(|chunk| fits(batch, chunk.size(), len_max))
            && let Some((number, chunk)) = self.received.pop_first()
        {
            self.write_chunk(store, batch, &chunk)?;
            (self.taken, self.has_taken_last) = (number + 1, chunk.is_last());
        }
        Ok(())
    }

    /// INVARIANT snapshot-1: chunks are stored in order.
    fn next_chunk(&self) -> Option<&Chunk> {
        let (&number, chunk) = self.received.first_key_value()?;
        (number == self.taken || is_planted(Plant::MissingChunkSkipped)).then_some(chunk)
    }

    fn write_chunk(
        &self,
        store: &Store,
        batch: &mut Batch,
        chunk: &Chunk,
    ) -> ringwood_lsm::Result<()> {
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
        Ok(())
    }

    /// Returns the receipt for the chunks that the stored batch contained, if any.
    pub(crate) fn written(&mut self) -> Option<Receipt> {
        (self.stored < self.taken).then(|| {
            self.stored = self.taken;
            self.receipt()
        })
    }

    /// Returns whether all rows are stored.
    pub(crate) const fn is_complete(&self) -> bool {
        self.has_taken_last && self.stored == self.taken
    }

    const fn receipt(&self) -> Receipt {
        Receipt {
            transfer: self.transfer,
            stored: self.stored.checked_sub(1),
        }
    }
}
