//! The sending side of a snapshot transfer.
//!
//! The window starts at one chunk, grows with each receipt, and starts again after a timeout. A slow link
//! therefore never has a long queue.

use std::collections::VecDeque;
use std::time::Duration;

use ringwood_lsm::{Keyspace, ReadOptions, Snapshot};
use ringwood_protocol::Time;
use ringwood_protocol::raft::Index;

use super::chunk::RowsBuilder;
use super::{Chunk, Content, IDLE_MAX, Permit, Receipt, WINDOW};
use crate::format::Slot;
use crate::log::{Position, Store, entry_key, seek, unreadable};
use crate::model::Error;

/// The oldest unconfirmed chunk is sent again after this time without a receipt.
const RESEND: Duration = Duration::from_secs(1);
/// A receiver that responds may take this long for one chunk, because it can wait for a flush.
const STALL_MAX: Duration = Duration::from_mins(1);
/// The same limit for the last chunks, whose commit can wait for compactions.
const COMMIT_MAX: Duration = Duration::from_mins(30);
/// How long a transfer that has ended keeps the next one from starting. A receiver that has stored
/// the snapshot uses this time to open it.
const LINGER: Duration = Duration::from_millis(500);

/// One transfer to one member.
#[derive(Debug)]
pub(crate) struct Outgoing {
    transfer: u64,
    /// The leader must keep the entries after this index, which the snapshot may lack.
    held_after: Index,
    /// `None` while a job has the cursor, and after the end.
    cursor: Option<Box<Cursor>>,
    /// The chunks that are read and not confirmed, with their sizes.
    unconfirmed: VecDeque<(Chunk, usize)>,
    /// Whether the last of these chunks has yet to be sent.
    has_unsent: bool,
    is_accepted: bool,
    /// The number of receipts since the start or the latest timeout.
    receipts: usize,
    /// The number of unconfirmed chunks that were sent before the latest timeout.
    overdue: usize,
    /// Since when the oldest chunk has been waiting for its receipt.
    waits_since: Time,
    /// The later of that time and the time of the latest receipt.
    heard: Time,
    resend_at: Time,
    /// Once the transfer has ended, the time at which it can be forgotten.
    lingers_until: Option<Time>,
}

/// The next action of a transfer.
#[derive(Debug)]
pub(crate) enum Step {
    /// Run [`Cursor::read`] as a job, and pass the result to [`Outgoing::on_read`].
    Read(Box<Cursor>),
    Send(Chunk),
}

impl Outgoing {
    /// Starts to send the copy in `slot`, whose stored state includes at least `held_after`. The history
    /// starts after `floor`, or later.
    pub(crate) fn start(
        store: &Store,
        slot: Slot,
        transfer: u64,
        held_after: Index,
        floor: Option<Position>,
        chunk_len: usize,
        permit: Permit,
    ) -> Self {
        let cursor = Cursor {
            snapshot: store.db.snapshot(),
            store: store.clone(),
            slot,
            transfer,
            number: 0,
            chunk_len,
            applied: Index::ZERO,
            floor: Index::ZERO,
            next: Next::Offer(floor),
            _permit: permit,
        };
        Self {
            transfer,
            held_after,
            cursor: Some(Box::new(cursor)),
            unconfirmed: VecDeque::new(),
            has_unsent: false,
            is_accepted: false,
            receipts: 0,
            overdue: 0,
            waits_since: Time::ZERO,
            heard: Time::ZERO,
            resend_at: Time::ZERO,
            lingers_until: None,
        }
    }

    pub(crate) const fn held_after(&self) -> Index {
        self.held_after
    }

    /// Takes the next chunk from a job.
    ///
    /// # Errors
    /// The error of the job, which ends the transfer.
    pub(crate) fn on_read(&mut self, now: Time, read: ChunkRead) -> Result<(), Error> {
        let ChunkRead { cursor, result } = read;
        if cursor.transfer != self.transfer || self.lingers_until.is_some() {
            return Ok(());
        }
        let chunk = result.inspect_err(|_| self.end(now))?;
        if self.unconfirmed.is_empty() {
            self.restart_timer(now);
        }
        let size = chunk.size();
        self.unconfirmed.push_back((chunk, size));
        (self.cursor, self.has_unsent) = (Some(cursor), true);
        Ok(())
    }

    pub(crate) fn on_receipt(&mut self, now: Time, receipt: Receipt) {
        if receipt.transfer != self.transfer || self.lingers_until.is_some() {
            return;
        }
        let Some(stored) = receipt.stored else {
            return self.end(now);
        };
        (self.heard, self.is_accepted) = (now, true);
        while self
            .unconfirmed
            .pop_front_if(|one| one.0.number <= stored)
            .is_some()
        {
            self.receipts += 1;
            self.restart_timer(now);
            // A broken connection loses all chunks in flight, so the next one does not wait again.
            self.overdue = self.overdue.saturating_sub(1);
            if self.overdue > 0 {
                self.resend_at = now;
            }
            if self.unconfirmed.is_empty() && self.has_read_all() {
                self.end(now);
            }
        }
    }

    /// Returns the next action. After any other call and at the deadline, call this until it returns `None`.
    pub(crate) fn poll(&mut self, now: Time) -> Option<Step> {
        if std::mem::take(&mut self.has_unsent)
            && let Some((newest, _)) = self.unconfirmed.back()
        {
            return Some(Step::Send(newest.clone()));
        }
        let patience = if self.has_read_all() {
            COMMIT_MAX
        } else {
            STALL_MAX
        };
        if !self.unconfirmed.is_empty()
            && (now.since(self.heard) >= IDLE_MAX || now.since(self.waits_since) >= patience)
        {
            self.end(now);
        }
        if let Some((oldest, _)) = self.unconfirmed.front().filter(|_| self.resend_at <= now) {
            (self.resend_at, self.receipts) = (now.after(RESEND), 0);
            self.overdue = self.unconfirmed.len();
            return Some(Step::Send(oldest.clone()));
        }
        // A chunk with one large row can fill the window alone.
        let window = self.receipts.clamp(1, WINDOW);
        let len: usize = self.unconfirmed.iter().map(|(_, size)| size).sum();
        let may_read = |cursor: &mut Box<Cursor>| {
            self.unconfirmed.len() < window
                && len <= window * cursor.chunk_len
                && !cursor.is_finished()
        };
        self.cursor.take_if(may_read).map(Step::Read)
    }

    pub(crate) fn next_deadline(&self) -> Option<Time> {
        let resend_at = self.unconfirmed.front().map(|_| self.resend_at);
        self.lingers_until.or(resend_at)
    }

    /// Returns whether the transfer can be forgotten.
    pub(crate) fn is_over(&self, now: Time) -> bool {
        self.lingers_until.is_some_and(|until| until <= now)
    }

    /// Returns whether the receiver has accepted the offer, and the transfer has not ended.
    pub(crate) const fn is_running(&self) -> bool {
        self.is_accepted && self.lingers_until.is_none()
    }

    fn has_read_all(&self) -> bool {
        self.cursor.as_deref().is_some_and(Cursor::is_finished)
    }

    fn restart_timer(&mut self, now: Time) {
        (self.waits_since, self.heard, self.resend_at) = (now, now, now.after(RESEND));
    }

    fn end(&mut self, now: Time) {
        self.unconfirmed.clear();
        (self.cursor, self.lingers_until) = (None, Some(now.after(LINGER)));
    }
}

/// A position in the rows of a pinned slot.
#[derive(Debug)]
pub(crate) struct Cursor {
    store: Store,
    snapshot: Snapshot,
    slot: Slot,
    transfer: u64,
    number: u64,
    /// The approximate size of a chunk before compression, in bytes.
    chunk_len: usize,
    /// The applied index of the snapshot. Later entries may be uncommitted, and are not sent.
    applied: Index,
    /// The floor of the snapshot. Rows up to it are not sent.
    floor: Index,
    next: Next,
    _permit: Permit,
}

/// The kind of the next chunk, and the engine key at which it starts.
#[derive(Debug)]
enum Next {
    /// With the lowest floor to offer.
    Offer(Option<Position>),
    State(Vec<u8>),
    Log(Vec<u8>),
    End,
}

/// The result of [`Cursor::read`].
#[derive(Debug)]
pub(crate) struct ChunkRead {
    cursor: Box<Cursor>,
    result: Result<Chunk, Error>,
}

impl Cursor {
    /// Reads the next chunk. This may wait for the disk.
    pub(crate) fn read(mut self: Box<Self>) -> ChunkRead {
        let content = self.read_content().map(Content::compress);
        self.finish_chunk(content)
    }

    /// Makes the next chunk from content that the caller has read elsewhere.
    pub(crate) fn supply(mut self: Box<Self>, content: Content) -> ChunkRead {
        if content.is_last() {
            self.next = Next::End;
        }
        self.finish_chunk(Ok(content))
    }

    fn finish_chunk(mut self: Box<Self>, content: Result<Content, Error>) -> ChunkRead {
        let result = content.map(|content| Chunk {
            transfer: self.transfer,
            number: self.number,
            content,
        });
        self.number += 1;
        ChunkRead {
            cursor: self,
            result,
        }
    }

    const fn is_finished(&self) -> bool {
        matches!(self.next, Next::End)
    }

    fn read_content(&mut self) -> Result<Content, Error> {
        let first_key = self.slot.prefix().to_vec();
        let mut rows = RowsBuilder::with_capacity(self.chunk_len);
        let (content, next) = match &self.next {
            Next::End => unreachable!("a finished cursor is not read"),
            Next::Offer(floor) => {
                let record = self.store.record(self.slot, &self.options())?;
                let floor = floor.filter(|one| one.index > record.floor.index);
                let (applied, floor) = (record.applied, floor.unwrap_or(record.floor));
                (self.applied, self.floor) = (applied.position.index, floor.index);
                (Content::Offer { applied, floor }, Next::State(first_key))
            }
            Next::State(start) => {
                let end = self.slot.next().prefix();
                let rest = self.read_rows(&self.store.state, (start, &end), &mut rows)?;
                let next = rest.map_or(Next::Log(first_key), Next::State);
                (
                    Content::State {
                        rows: rows.finish(),
                    },
                    next,
                )
            }
            Next::Log(start) => {
                let end = entry_key(self.slot, self.applied.next());
                let history = entry_key(self.slot, self.floor.next());
                let from = start.as_slice().max(&history);
                if *start == first_key {
                    // The list of segments precedes the entries.
                    let entries = entry_key(self.slot, Index::ZERO);
                    self.read_rows(&self.store.log, (start, &entries), &mut rows)?;
                }
                let rest = self.read_rows(&self.store.log, (from, &end), &mut rows)?;
                let is_last = rest.is_none();
                if is_last {
                    self.add_cut_row(&mut rows)?;
                }
                (
                    Content::Log {
                        rows: rows.finish(),
                        is_last,
                    },
                    rest.map_or(Next::End, Next::Log),
                )
            }
        };
        self.next = next;
        Ok(content)
    }

    /// Adds rows while they fit into the chunk. Returns the engine key of the row that follows them.
    fn read_rows(
        &self,
        keyspace: &Keyspace,
        (start, end): (&[u8], &[u8]),
        rows: &mut RowsBuilder,
    ) -> Result<Option<Vec<u8>>, Error> {
        let mut stored = seek(keyspace, start, end, &self.options())?;
        while stored.valid() {
            let (key, value) = (&stored.key()[Slot::LEN..], stored.value());
            if !rows.fits(key, value, self.chunk_len) {
                return Ok(Some(stored.key().to_vec()));
            }
            rows.push(key, value);
            stored.next().map_err(unreadable)?;
        }
        Ok(None)
    }

    /// Adds the applied part of the row in which the history ends, if that row has later entries.
    fn add_cut_row(&self, rows: &mut RowsBuilder) -> Result<(), Error> {
        // No later trim would delete a row that ends at the floor.
        if self.floor != self.applied
            && let Some(value) =
                self.store
                    .row_cut_after(self.slot, self.applied, &self.options())?
        {
            rows.push(&entry_key(self.slot, self.applied)[Slot::LEN..], &value);
        }
        Ok(())
    }

    fn options(&self) -> ReadOptions<'_> {
        ReadOptions {
            snapshot: Some(&self.snapshot),
            fill_cache: false,
            ..ReadOptions::default()
        }
    }
}
