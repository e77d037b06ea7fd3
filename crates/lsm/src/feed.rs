//! The change feed: the log, read from a sequence number on while it is written.
//!
//! # Invariants
//! - feed-1: a feed gives every change behind its position once and in order, or [`Error::ChangesGone`]. It never
//!   passes over one.
//! - feed-2: what it gives is durable: no crash takes back what a follower has seen.

use std::fmt;
use std::sync::Arc;

use ringwood_env::UnixMillis;

use crate::batch::{BatchEntry, BatchReader, KeyspaceId};
use crate::error::{Corruption, CorruptionKind, Error, Result};
use crate::key::{Kind, SeqNo, split_deadline};
use crate::recovery::{SEQ_GAP, segment, written_segments};
use crate::store::Store;
use crate::wal::format::LogPosition;
use crate::wal::{LiveSegment, Tail};

/// A poll ends with the group that makes it so many bytes.
const POLL_LEN: usize = 1 << 20;

/// One change, as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Its place in the order of all changes. Numbers go up by one, and leap after a crash.
    pub seq: SeqNo,
    /// Where it was made. That keyspace may have been dropped since.
    pub keyspace: KeyspaceId,
    /// The key, or the first of a range.
    pub key: Vec<u8>,
    /// What was done to it.
    pub operation: Operation,
}

/// What a [`Change`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Sets this value.
    Put(Vec<u8>),
    /// Sets this value until the deadline. That it expires is no change of its own.
    PutExpiring(Vec<u8>, UnixMillis),
    /// Removes the key.
    Delete,
    /// Removes every key up to this one (excluded).
    DeleteRange(Vec<u8>),
}

/// Where a feed stands: to be kept by a follower, for [`Db::resume_changes`](crate::Db::resume_changes).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedPosition {
    /// Names the store. A checkpoint has another name, and so has a store that was repaired; a copy of its files has not.
    pub store: u128,
    /// The last change that was given.
    pub after: SeqNo,
}

/// Follows the changes of all keyspaces of a store; that keyspaces are made and dropped is none of them.
///
/// A feed holds nothing back. How far it may fall behind is [`Options::log_len_kept`](crate::Options::log_len_kept).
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
    /// Whether it began ahead of the store: what comes to have that number is not what the follower has seen.
    began_ahead: bool,
}

/// How far a feed has come.
#[derive(Clone, Copy)]
struct Place {
    /// The last change that was given.
    after: SeqNo,
    /// Behind the last frame that was read, and the number that would follow it.
    log: Option<(LogPosition, SeqNo)>,
}

/// One poll.
struct Reading {
    place: Place,
    /// The last change that may be given.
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

    /// Where another feed would go on.
    #[must_use]
    pub fn position(&self) -> FeedPosition {
        FeedPosition {
            store: self.identity,
            after: self.place.after,
        }
    }

    /// The next changes, about 1 MiB at most, and no batch in part. None where there are no more yet: asking that costs
    /// next to nothing. Buffered writes are synced before they are given.
    ///
    /// # Errors
    /// [`Error::ChangesGone`]; [`Error::Closed`]; [`Error::Io`], [`Error::Corruption`], or as [`Db::sync`](crate::Db::sync). The
    /// feed stands where it stood.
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
                // While it was read: what is left may do.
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

    /// The log, as far as it is written.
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

    /// Reads on in a segment; whether the next one is to be read too.
    fn read_segment(&self, segment: &LiveSegment, reading: &mut Reading) -> Result<bool> {
        // INVARIANT feed-2: no recovery has seen to it.
        if self.store.options.read_only {
            Tail::sync(&*self.store.options.disk, segment)?;
        }
        let mut tail = Tail::open(&*self.store.disk, segment)?;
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
                    reading.len += size_of::<Change>() + entry.key.len() + entry.value.len();
                    reading.changes.push(self.change(seq, entry));
                    reading.place.after = seq;
                }
            }
            at.offset = header.next_offset(at.offset);
            reading.place.log = Some((at, header.next_seq()));
        }
        Ok(true)
    }

    /// INVARIANT feed-1: whether no change lies between a place and `next`.
    ///
    /// Each recovery from a crash leaves out [`SEQ_GAP`] numbers, more than a log holds. So within the log, a leap by just
    /// so many has passed over nothing. Before its beginning only the leap of this opening is known.
    fn leads_to(&self, place: Place, next: SeqNo) -> bool {
        let wanted = place.after.plus(1);
        let is_of_this_opening =
            place.after == self.recovered && next == self.store.log.first_seq();
        // Of the place too: it may be that of a snapshot with writes which the crash has taken back.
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
