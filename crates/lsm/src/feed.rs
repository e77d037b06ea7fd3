//! The change feed (change data capture), which tails the write-ahead log from a sequence number.
//!
//! # Invariants
//! - feed-1: a feed returns every logged change after its position exactly once and in order, or
//!   fails with [`Error::ChangesGone`]. It never skips a change.
//! - feed-2: a feed returns only durable changes, so a crash cannot undo a change that a consumer
//!   has seen.

use std::fmt;
use std::sync::Arc;

use ringwood_env::UnixMillis;

use crate::batch::{BatchEntry, BatchReader, KeyspaceId};
use crate::error::{Corruption, CorruptionKind, Error, Result};
use crate::key::{Kind, SeqNo, split_deadline};
use crate::recovery::{DirectReader, SEQ_GAP, segment, written_segments};
use crate::store::Store;
use crate::wal::format::LogPosition;
use crate::wal::{LiveSegment, Tail};

/// A poll stops after the commit group that reaches this many bytes.
const POLL_LEN: usize = 1 << 20;

/// One change returned by a [`ChangeFeed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The change's sequence number. Numbers are consecutive, except for a gap after a crash,
    /// an ingestion or [unlogged](crate::Batch::without_log) changes.
    pub seq: SeqNo,
    /// The keyspace, which may have been dropped since.
    pub keyspace: KeyspaceId,
    /// The key, or the start of a deleted range.
    pub key: Vec<u8>,
    /// The operation on the key.
    pub operation: Operation,
}

/// The operation of a [`Change`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Sets this value.
    Put(Vec<u8>),
    /// Sets this value until the given time. The expiry itself does not appear in the feed.
    PutExpiring(Vec<u8>, UnixMillis),
    /// Deletes the key.
    Delete,
    /// Deletes all keys from the change's key up to this key, exclusive.
    DeleteRange(Vec<u8>),
}

/// The position of a feed. Save it to continue with
/// [`Db::resume_changes`](crate::Db::resume_changes).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedPosition {
    /// The store's identity. A checkpoint or a repair assigns a new identity; a file-by-file copy
    /// keeps it.
    pub store: u128,
    /// The last change that the feed returned.
    pub after: SeqNo,
}

/// An ordered stream of the durable changes in all keyspaces of a store. Creating or dropping a
/// keyspace does not appear in it, and neither do [unlogged](crate::Batch::without_log) changes
/// or [ingested](crate::Ingestion) rows.
///
/// A feed does not pin the log. [`Options::log_len_kept`](crate::Options::log_len_kept) determines
/// how far it may fall behind.
///
/// ```
/// use ringwood_lsm::{Db, Durability, KeyspaceOptions, Operation, Options};
///
/// # fn main() -> ringwood_lsm::Result<()> {
/// # let directory = tempfile::tempdir().unwrap();
/// let db = Db::open(Options { log_len_kept: 256 << 20, ..Options::new(directory.path()) })?;
/// let users = db.create_keyspace("users", KeyspaceOptions::default())?;
/// let mut feed = db.changes(db.snapshot().seq());
/// users.delete(b"ada", Durability::Synced)?;
///
/// assert_eq!(feed.poll()?[0].operation, Operation::Delete);
/// assert!(feed.poll()?.is_empty());
/// # db.close()
/// # }
/// ```
pub struct ChangeFeed {
    store: Arc<Store>,
    identity: u128,
    place: Place,
    /// The last change before the store was opened.
    recovered: SeqNo,
    /// Whether the feed started beyond the store's last change. A future change with that number
    /// would not be the one that the consumer saw.
    began_ahead: bool,
}

/// A feed's progress through the log.
#[derive(Clone, Copy)]
struct Place {
    /// The last change that the feed returned.
    after: SeqNo,
    /// The end of the last frame read, and the sequence number that follows that frame.
    log: Option<(LogPosition, SeqNo)>,
}

/// The state of one poll.
struct Reading {
    place: Place,
    /// The last change that this poll may return.
    upto: SeqNo,
    changes: Vec<Change>,
    len: usize,
}

impl ChangeFeed {
    pub(crate) fn new(store: Arc<Store>, after: SeqNo, recovered: SeqNo) -> Self {
        let identity = store.manifest().state().identity;
        Self {
            began_ahead: after > store.commit.published(),
            store,
            identity,
            place: Place { after, log: None },
            recovered,
        }
    }

    /// Returns the position from which another feed can resume.
    #[must_use]
    pub fn position(&self) -> FeedPosition {
        FeedPosition {
            store: self.identity,
            after: self.place.after,
        }
    }

    /// Returns the next changes: about 1 MiB at most, and never part of a batch.
    ///
    /// The result is empty if there are no new changes, and such a poll is very cheap. Buffered
    /// writes are synced before they are returned.
    ///
    /// # Errors
    /// [`Error::ChangesGone`] if the log does not reach back to the feed's position;
    /// [`Error::Closed`], [`Error::Io`], [`Error::Corruption`], or an error of
    /// [`Db::sync`](crate::Db::sync). The position is unchanged.
    pub fn poll(&mut self) -> Result<Vec<Change>> {
        loop {
            let upto = self.last_durable()?;
            if self.place.after >= upto {
                return Ok(Vec::new());
            }
            let segments = self.segments();
            let is_given_up = |segment: &LiveSegment| {
                !self
                    .store
                    .manifest()
                    .state()
                    .all_logs()
                    .contains(&segment.number)
            };
            match self.read(&segments, upto) {
                Ok(reading) => {
                    self.place = reading.place;
                    if !reading.changes.is_empty() {
                        return Ok(reading.changes);
                    }
                }
                // A segment was released during the read. The remaining segments may suffice.
                Err(_) if segments.iter().any(is_given_up) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// INVARIANT feed-2.
    fn last_durable(&self) -> Result<SeqNo> {
        let (commit, after) = (&self.store.commit, self.place.after);
        if commit.is_closed() {
            return Err(Error::Closed);
        }
        if self.began_ahead {
            return Err(self.gone());
        }
        let published = commit.published();
        if (commit.synced()..published).contains(&after) && !self.store.options.read_only {
            self.store.sync()?;
        }
        Ok(commit.synced().min(published))
    }

    /// The retained and live segments, up to the current write position.
    fn segments(&self) -> Vec<LiveSegment> {
        let written = self.store.log().position();
        let (options, manifest) = (&self.store.options, self.store.manifest());
        let kept = manifest
            .state()
            .kept_logs
            .iter()
            .map(|(log, end)| segment(options, *log, Some(*end)));
        kept.chain(written_segments(options, manifest.state(), written))
            .collect()
    }

    fn read(&self, segments: &[LiveSegment], upto: SeqNo) -> Result<Reading> {
        let mut reading = Reading {
            place: self.place,
            upto,
            changes: Vec::new(),
            len: 0,
        };
        let is_present = |segment: &LiveSegment| {
            self.place
                .log
                .is_some_and(|(at, _)| at.log == segment.number)
        };
        let first = segments.iter().position(is_present);
        if first.is_none() {
            reading.place.log = None;
        }
        for segment in &segments[first.unwrap_or(0)..] {
            if !self.read_segment(segment, &mut reading)? {
                break;
            }
        }
        if reading.changes.is_empty() {
            if !self.leads_to(reading.place, upto.plus(1)) {
                return Err(self.gone());
            }
            reading.place.after = upto;
        }
        Ok(reading)
    }

    /// Continues reading in `segment`. Returns whether to go on to the next segment.
    fn read_segment(&self, segment: &LiveSegment, reading: &mut Reading) -> Result<bool> {
        // INVARIANT feed-2: a read-only open has not made the log durable.
        if self.store.options.read_only {
            Tail::sync(&*self.store.options.disk, segment)?;
        }
        let mut tail = Tail::open(&*self.store.disk, segment)?;
        let mut direct = DirectReader::new(&*self.store.disk, &self.store.options.path);
        let start = LogPosition::start_of(segment.number);
        let mut at = reading.place.log.map_or(start, |(at, _)| at.max(start));
        while let Some((header, payload)) = tail.frame(at.offset)? {
            let is_enough = header.first_seq > reading.upto || reading.len >= POLL_LEN;
            if is_enough || !self.leads_to(reading.place, header.first_seq) {
                return Ok(false);
            }
            for (entry, offset) in BatchReader::new(payload).zip(0..) {
                let entry = entry.map_err(|_| {
                    Corruption::new(&segment.path, at.offset, CorruptionKind::Encoding)
                })?;
                let seq = header.first_seq.plus(offset);
                if seq > reading.place.after {
                    let value = direct
                        .value(entry)
                        .map_err(|error| self.gone_or(error, entry, seq))?;
                    let entry = entry.with_value(entry.kind.inline(), &value);
                    reading.len += size_of::<Change>() + entry.key.len() + entry.value.len();
                    reading.changes.push(self.change(seq, entry));
                }
            }
            // The count includes the group's unlogged changes, which the feed passes over.
            if let Some(offset) = header.count.checked_sub(1) {
                let last = header.first_seq.plus(offset.into());
                reading.place.after = reading.place.after.max(last);
            }
            at.offset = header.next_offset(at.offset);
            reading.place.log = Some((at, header.next_seq()));
        }
        Ok(true)
    }

    /// INVARIANT feed-1: whether there is no change between `place` and `next`.
    ///
    /// Each crash recovery skips [`SEQ_GAP`] numbers, which is more than a log can hold. Within the
    /// log, a jump by a multiple of that gap therefore omits no change. Before the start of the
    /// log, only the jump made by the current open is known.
    fn leads_to(&self, place: Place, next: SeqNo) -> bool {
        let wanted = place.after.plus(1);
        let is_of_this_opening =
            place.after == self.recovered && next == self.store.log.first_seq();
        // Check the feed's position too: it may come from a snapshot that included writes lost in
        // the crash.
        let is_leap_from = |last: SeqNo| {
            [wanted, next]
                .iter()
                .all(|seq| seq.get() % SEQ_GAP == last.get() % SEQ_GAP)
        };
        next <= wanted
            || is_of_this_opening
            || place.log.is_some_and(|(_, last)| is_leap_from(last))
    }

    fn change(&self, seq: SeqNo, entry: BatchEntry<'_>) -> Change {
        let operation = match (entry.kind, split_deadline(entry.value)) {
            (Kind::Delete, _) => Operation::Delete,
            (Kind::RangeDelete, _) => Operation::DeleteRange(entry.value.to_vec()),
            (Kind::PutExpiring, Some((deadline, value))) => {
                Operation::PutExpiring(value.to_vec(), deadline)
            }
            _ => Operation::Put(entry.value.to_vec()),
        };
        Change {
            seq,
            keyspace: KeyspaceId::new(self.store.tag, entry.keyspace),
            key: entry.key.to_vec(),
            operation,
        }
    }

    /// Returns the error for a direct value that cannot be read. After its flush, value log GC may
    /// have deleted its file.
    fn gone_or(&self, error: Error, entry: BatchEntry<'_>, seq: SeqNo) -> Error {
        let is_missing =
            matches!(&error, Error::Corruption(one) if one.kind == CorruptionKind::MissingFile);
        match is_missing
            && !self
                .store
                .manifest()
                .state()
                .is_unflushed(entry.keyspace, seq)
        {
            true => self.gone(),
            false => error,
        }
    }

    fn gone(&self) -> Error {
        Error::ChangesGone {
            after: self.place.after,
        }
    }
}

impl fmt::Debug for ChangeFeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChangeFeed")
            .field("position", &self.place.after)
            .finish_non_exhaustive()
    }
}
