//! Turns the writes that Raft asks for into changes of engine batches.
//!
//! Several [`Persist`] requests share one batch, and a large one is spread over several. A crash
//! between those batches leaves a prefix of its entries, none of which has been acknowledged.

use std::collections::VecDeque;
use std::mem;

use ringwood_lsm::Batch;
use ringwood_protocol::raft::{Message, Persist};
use ringwood_wire::Writer;

use super::command::{ENTRY_OVERHEAD, entry_len};
use super::record::{Applied, CopyRecord, Member, Position};
use super::{Entry, Store, entry_key, fits, unreadable};
use crate::model::Error;

/// The pending writes of one copy, and its record.
#[derive(Debug)]
pub(crate) struct LogWriter {
    /// The record as the next batch will store it.
    record: CopyRecord,
    is_changed: bool,
    /// The floor up to which entries have been deleted.
    deleted: Position,
    queue: VecDeque<Persist<Member>>,
    /// The number of entries at the front of the queue that are already in a batch.
    taken: usize,
    queued_len: usize,
    /// The requests that the batch in flight completes.
    in_flight: Option<Durable>,
}

/// The result of completed [`Persist`] requests.
#[derive(Debug, Default)]
pub(crate) struct Durable {
    /// The number of the last request.
    pub(crate) number: u64,
    /// The messages that have waited for the requests.
    pub(crate) messages: Vec<(Member, Message<Member>)>,
}

impl Durable {
    fn add(&mut self, persist: Persist<Member>) {
        self.number = persist.number;
        self.messages.extend(persist.then_send);
    }
}

impl LogWriter {
    pub(crate) const fn new(record: CopyRecord) -> Self {
        Self {
            deleted: record.floor,
            record,
            is_changed: false,
            queue: VecDeque::new(),
            taken: 0,
            queued_len: 0,
            in_flight: None,
        }
    }

    pub(crate) const fn record(&self) -> &CopyRecord {
        &self.record
    }

    /// Returns the size of the entries that wait for a batch, in bytes.
    pub(crate) const fn queued_len(&self) -> usize {
        self.queued_len
    }

    /// Returns the entries that wait for a batch.
    pub(crate) fn queued(&self) -> impl Iterator<Item = &Entry> {
        let entries = self.queue.iter().flat_map(|persist| &persist.entries);
        entries.skip(self.taken)
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.is_changed || !self.queue.is_empty()
    }

    /// Queues a request. Returns its result if it is already complete.
    ///
    /// The commit index is not stored, because the applied position is a lower bound for it. A
    /// request without anything else to write waits only for the earlier ones.
    pub(crate) fn push(&mut self, persist: Persist<Member>) -> Option<Durable> {
        if persist.sync || !self.queue.is_empty() {
            self.queued_len += persist.entries.iter().map(entry_len).sum::<usize>();
            self.queue.push_back(persist);
            return None;
        }
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.add(persist);
            return None;
        }
        let mut durable = Durable::default();
        durable.add(persist);
        Some(durable)
    }

    /// Adds queued requests to `batch` while they fit into `len_max` bytes.
    pub(crate) fn write_entries(
        &mut self,
        store: &Store,
        batch: &mut Batch,
        len_max: usize,
    ) -> Result<(), Error> {
        while let Some(persist) = self.queue.front() {
            let record = &mut self.record;
            // ORDER: the term is stored no later than its entries.
            if let Some(hard) = persist.hard {
                (record.term, record.vote) = (hard.term, hard.vote);
            }
            for entry in &persist.entries[self.taken..] {
                if !fits(batch, entry_len(entry), len_max) {
                    return Ok(());
                }
                let slot = record.slot;
                store.delete_entries(batch, slot, entry.index.previous(), record.last.index);
                let (key, mut head) = (entry_key(slot, entry.index), Writer::new());
                head.reserve(ENTRY_OVERHEAD);
                let command = entry.write_head(&mut head);
                let parts = [&head.into_vec()[..], command];
                (batch.put_parts(store.log.id(), &key, &parts, None)).map_err(unreadable)?;
                record.last = Position::of(entry);
                self.is_changed = true;
                self.taken += 1;
                self.queued_len -= entry_len(entry);
            }
            self.complete_front();
        }
        Ok(())
    }

    /// Completes all queued requests without storing their entries, and drops the history. The batch
    /// must contain the state that results from them, and no other member may need them.
    pub(crate) fn omit_entries(&mut self, store: &Store, batch: &mut Batch) {
        let record = &mut self.record;
        store.delete_entries(batch, record.slot, self.deleted.index, record.last.index);
        let applied = record.applied.position;
        (record.floor, record.last, self.deleted) = (applied, applied, applied);
        self.queued_len = 0;
        while !self.queue.is_empty() {
            self.complete_front();
        }
    }

    fn complete_front(&mut self) {
        if let Some(persist) = self.queue.pop_front() {
            self.in_flight.get_or_insert_default().add(persist);
            (self.taken, self.is_changed) = (0, true);
        }
    }

    /// Records that the batch contains the state at `applied`.
    pub(crate) fn set_applied(&mut self, applied: Applied) {
        self.record.applied = applied;
        self.is_changed = true;
    }

    /// Drops the entries up to `floor` with the next batch.
    pub(crate) const fn set_floor(&mut self, floor: Position) {
        self.record.floor = floor;
        self.is_changed = true;
    }

    pub(crate) const fn set_may_lose_entries(&mut self, may_lose_entries: bool) {
        self.is_changed |= self.record.may_lose_entries != may_lose_entries;
        self.record.may_lose_entries = may_lose_entries;
    }

    /// Ends the changes of one batch. Returns whether there were any.
    pub(crate) fn finish(&mut self, store: &Store, batch: &mut Batch) -> bool {
        if !mem::take(&mut self.is_changed) {
            return false;
        }
        let deleted = mem::replace(&mut self.deleted, self.record.floor);
        store.delete_entries(batch, self.record.slot, deleted.index, self.deleted.index);
        // INVARIANT log-2
        store.put_record(batch, &self.record);
        true
    }

    /// Returns the requests that are complete now that the batch is stored.
    pub(crate) const fn written(&mut self) -> Option<Durable> {
        self.in_flight.take()
    }
}
