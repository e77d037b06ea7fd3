//! The sending side of a snapshot transfer.

use std::time::Duration;

use bytes::Bytes;
use ringwood_lsm::{Keyspace, ReadOptions, Snapshot};
use ringwood_protocol::Time;
use ringwood_protocol::raft::Index;

use super::{Chunk, Content, IDLE_MAX, Permit, Receipt, row_len};
use crate::format::Slot;
use crate::log::{Store, entry_key, seek, unreadable};
use crate::model::Error;

/// An unconfirmed chunk is sent again after this time.
const RESEND: Duration = Duration::from_secs(1);
/// How long a transfer that has ended keeps the next one from starting. A receiver that has stored
/// the snapshot uses this time to open it.
const LINGER: Duration = Duration::from_millis(500);

/// One transfer to one member.
#[derive(Debug)]
pub(crate) struct Outgoing {
    transfer: u64,
    /// The leader must keep the entries after this index, which the snapshot may lack.
    held_after: Index,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    /// A job has the cursor.
    Reading,
    Sent {
        cursor: Box<Cursor>,
        chunk: Chunk,
        first_sent: Time,
        resend_at: Time,
    },
    Ended {
        until: Time,
    },
}

/// The next action of a transfer.
#[derive(Debug)]
pub(crate) enum Step {
    /// Run [`Cursor::read`] as a job, and pass the result to [`Outgoing::on_read`].
    Read(Box<Cursor>),
    Send(Chunk),
}

impl Outgoing {
    /// Starts to send the copy in `slot`, whose stored state includes at least `held_after`.
    pub(crate) fn start(
        store: &Store,
        slot: Slot,
        transfer: u64,
        held_after: Index,
        len_max: usize,
        permit: Permit,
    ) -> (Self, Step) {
        let cursor = Cursor {
            snapshot: store.db.snapshot(),
            store: store.clone(),
            slot,
            transfer,
            number: 0,
            len_max,
            applied: Index::ZERO,
            next: Next::Offer,
            _permit: permit,
        };
        let outgoing = Self {
            transfer,
            held_after,
            phase: Phase::Reading,
        };
        (outgoing, Step::Read(Box::new(cursor)))
    }

    pub(crate) const fn held_after(&self) -> Index {
        self.held_after
    }

    /// Takes the next chunk from a job.
    ///
    /// # Errors
    /// The error of the job.
    pub(crate) fn on_read(&mut self, now: Time, read: ChunkRead) -> Result<Option<Step>, Error> {
        let ChunkRead { cursor, result } = read;
        if cursor.transfer != self.transfer {
            return Ok(None);
        }
        let chunk = result?;
        self.phase = Phase::Sent {
            cursor,
            chunk: chunk.clone(),
            first_sent: now,
            resend_at: now.after(RESEND),
        };
        Ok(Some(Step::Send(chunk)))
    }

    pub(crate) fn on_receipt(&mut self, now: Time, receipt: Receipt) -> Option<Step> {
        let Phase::Sent { chunk, .. } = &self.phase else {
            return None;
        };
        let is_stale = receipt.stored.is_some_and(|stored| stored != chunk.number);
        if receipt.transfer != self.transfer || is_stale {
            return None;
        }
        if receipt.stored.is_none() || chunk.is_last() {
            self.end(now);
            return None;
        }
        match std::mem::replace(&mut self.phase, Phase::Reading) {
            Phase::Sent { cursor, .. } => Some(Step::Read(cursor)),
            _ => None,
        }
    }

    /// Sends the chunk in flight again if that is due, or gives up.
    pub(crate) fn on_time(&mut self, now: Time) -> Option<Step> {
        match &mut self.phase {
            Phase::Sent { first_sent, .. } if now.since(*first_sent) >= IDLE_MAX => self.end(now),
            Phase::Sent {
                chunk, resend_at, ..
            } if *resend_at <= now => {
                *resend_at = now.after(RESEND);
                return Some(Step::Send(chunk.clone()));
            }
            _ => {}
        }
        None
    }

    pub(crate) const fn next_deadline(&self) -> Option<Time> {
        match self.phase {
            Phase::Reading => None,
            Phase::Sent { resend_at, .. } => Some(resend_at),
            Phase::Ended { until } => Some(until),
        }
    }

    /// Returns whether the transfer can be forgotten.
    pub(crate) fn is_over(&self, now: Time) -> bool {
        matches!(self.phase, Phase::Ended { until } if until <= now)
    }

    fn end(&mut self, now: Time) {
        let until = now.after(LINGER);
        self.phase = Phase::Ended { until };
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
    len_max: usize,
    /// The applied index of the snapshot. Later entries may be uncommitted, and are not sent.
    applied: Index,
    next: Next,
    _permit: Permit,
}

/// The kind of the next chunk, and the engine key at which it starts.
#[derive(Debug)]
enum Next {
    Offer,
    State(Vec<u8>),
    Log(Vec<u8>),
}

/// The result of [`Cursor::read`].
#[derive(Debug)]
pub(crate) struct ChunkRead {
    cursor: Box<Cursor>,
    result: Result<Chunk, Error>,
}

/// The rows of one chunk, and the engine key of the row that follows them.
type Rows = (Vec<(Bytes, Bytes)>, Option<Vec<u8>>);

impl Cursor {
    /// Reads the next chunk. This may wait for the disk.
    pub(crate) fn read(mut self: Box<Self>) -> ChunkRead {
        let (transfer, number) = (self.transfer, self.number);
        self.number += 1;
        let result = self.read_content().map(|content| Chunk {
            transfer,
            number,
            content,
        });
        ChunkRead {
            cursor: self,
            result,
        }
    }

    fn read_content(&mut self) -> Result<Content, Error> {
        let first_key = self.slot.prefix().to_vec();
        let (content, next) = match &self.next {
            Next::Offer => {
                let record = self.store.record(self.slot, &self.options())?;
                let (applied, floor) = (record.applied, record.floor);
                self.applied = applied.position.index;
                (Content::Offer { applied, floor }, Next::State(first_key))
            }
            Next::State(start) => {
                let end = self.slot.next().prefix();
                let (rows, rest) = self.read_rows(&self.store.state, start, &end)?;
                let next = rest.map_or(Next::Log(first_key), Next::State);
                (Content::State { rows }, next)
            }
            Next::Log(start) => {
                let end = entry_key(self.slot, self.applied.next());
                let (rows, rest) = self.read_rows(&self.store.log, start, &end)?;
                let is_last = rest.is_none();
                let next = Next::Log(rest.unwrap_or_else(|| end.to_vec()));
                (Content::Log { rows, is_last }, next)
            }
        };
        self.next = next;
        Ok(content)
    }

    fn read_rows(&self, keyspace: &Keyspace, start: &[u8], end: &[u8]) -> Result<Rows, Error> {
        let mut stored = seek(keyspace, start, end, &self.options())?;
        let (mut rows, mut len) = (Vec::new(), 0);
        while stored.valid() {
            let (key, value) = (&stored.key()[Slot::LEN..], stored.value());
            len += row_len(key, value);
            if len > self.len_max && !rows.is_empty() {
                return Ok((rows, Some(stored.key().to_vec())));
            }
            rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            stored.next().map_err(unreadable)?;
        }
        Ok((rows, None))
    }

    fn options(&self) -> ReadOptions<'_> {
        ReadOptions {
            snapshot: Some(&self.snapshot),
            fill_cache: false,
            ..ReadOptions::default()
        }
    }
}
