//! The log of an open store: its end, how much of it is needed, and when it is synced.
//!
//! # Invariants
//! - log-1: a segment is listed in the manifest before it is written, and until nothing needs it.
//! - log-2: a writer waits for the disk for the sake of its own write only, as far as can be: segments are made
//!   ahead of it, and what a flush needs synced is synced beside it.

mod segments;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use ringwood_env::Clock;

use super::Store;
use crate::error::Result;
use crate::files::{self, FileNumber};
use crate::injected_bugs::{Pause, Plant, is_planted, pause};
use crate::key::SeqNo;
use crate::manifest::{Edit, Manifest};
use crate::sstable::TableMeta;
use crate::store::keyspaces::OpenKeyspace;
use crate::store::view::LoggedMemtable;
use crate::util::locks::lock;
use crate::wal::{Frame, LogWriter, SegmentPool, segment_len_for};

/// The log and its segments.
pub(crate) struct Log {
    /// Written by the commit token's holder; locked for a moment by a flush that frees segments.
    writer: Mutex<LogWriter>,
    /// Number of the writer's segment, to be read without it.
    current: AtomicU64,
    first_seq: SeqNo,
    /// Whether the present segment is so full that the next one should be made.
    spare_due: AtomicBool,
    grew: AtomicBool,
    /// Bytes that are kept for feeds, to be read without the manifest.
    kept_len: AtomicU64,
    segments: Mutex<SegmentPool>,
    /// Signalled when a preparation ends.
    segment_prepared: Condvar,
}

impl Log {
    pub(crate) fn new(writer: LogWriter, segments: SegmentPool) -> Self {
        Self {
            current: AtomicU64::new(writer.number().get()),
            first_seq: writer.next_seq(),
            writer: Mutex::new(writer),
            spare_due: AtomicBool::new(false),
            grew: AtomicBool::new(false),
            kept_len: AtomicU64::new(0),
            segments: Mutex::new(segments),
            segment_prepared: Condvar::new(),
        }
    }

    /// The number of the first change since the store was opened.
    pub(crate) fn first_seq(&self) -> SeqNo {
        self.first_seq
    }

    /// Bytes of all segments, those that are kept for feeds or for another use too.
    pub(crate) fn disk_len(&self) -> u64 {
        lock(&self.segments).bytes() + self.kept_len.load(Ordering::Relaxed)
    }

    /// Whether a segment was begun since this was last asked.
    pub(super) fn has_grown(&self) -> bool {
        self.grew.swap(false, Ordering::Relaxed)
    }
}

impl Store {
    pub(super) fn end_log(&self) -> Result<()> {
        self.check_not_failed()?;
        self.flush_before_close();
        let end = {
            let mut log = self.log();
            log.close(self.clock.wall())?;
            log.has_begun().then(|| log.position())
        };
        let next = self.contents.numbers.issue();
        let noted = if self.has_unflushed() {
            // Where no log has begun, nothing was written: the next open reads what this one has read.
            let Some(end) = end else {
                return Ok(());
            };
            // Written by now and never again: noted, so that a log which is not all there at the next
            // open is damage, and no tail torn off by a crash.
            self.manifest().append(&[Edit::SealLogs {
                last: end.log,
                end: end.offset,
                next,
            }])
        } else {
            if let Some(end) = end {
                lock(&self.log.segments).note_end(end);
            }
            self.release_logs(
                next,
                &[
                    Edit::LastSeq(self.commit.published()),
                    Edit::ClockHigh(self.clock.wall()),
                ],
            )
        };
        match noted {
            Ok(()) => {
                let unwanted = lock(&self.log.segments).give_back();
                self.discard_logs(unwanted);
            }
            Err(error) => {
                tracing::warn!(%error, "the log was closed, but its end could not be noted");
            }
        }
        Ok(())
    }

    /// Bytes that must be written before the log can go, the next segment's included.
    pub(crate) fn in_memory_len(&self) -> u64 {
        self.unflushed_len() as u64 + lock(&self.log.segments).next_len()
    }

    /// The log. Held by the token's holder while it writes, and for moments by others.
    pub(crate) fn log(&self) -> MutexGuard<'_, LogWriter> {
        lock(&self.log.writer)
    }

    /// The segment written now. Read BEFORE looking at memtables: whatever is applied later stands in
    /// this segment or in a later one.
    pub(crate) fn current_log(&self) -> FileNumber {
        FileNumber::new(self.log.current.load(Ordering::Acquire))
    }

    /// Edits that give up the logs below `needed`, but for what feeds may want.
    pub(crate) fn releasing_logs(&self, manifest: &Manifest, needed: FileNumber) -> Vec<Edit> {
        let segments = lock(&self.log.segments);
        let mut edits = manifest
            .state()
            .releasing_logs(needed, self.log_len_kept(), |log| segments.end_of(log));
        // No table says how far they went where their last changes were to a keyspace that is dropped.
        edits.extend(segments.last_seq_below(needed).map(Edit::LastSeq));
        edits
    }

    /// INVARIANT space-2.
    fn log_len_kept(&self) -> u64 {
        if self.limits.space.is_short() {
            0
        } else {
            self.options.log_len_kept
        }
    }

    /// The oldest log that some memtable needs, but for those in `flushed`.
    pub(crate) fn first_needed_log(&self, flushed: &[Arc<LoggedMemtable>]) -> FileNumber {
        if is_planted(Plant::CurrentLogAfterMemtables) {
            let needed = self.first_log_in_memtables(flushed);
            pause(Pause::NeededLog);
            let current = self.current_log();
            return needed.map_or(current, |first| first.min(current));
        }
        let current = self.current_log();
        pause(Pause::NeededLog);
        let needed = self.first_log_in_memtables(flushed);
        needed.map_or(current, |first| first.min(current))
    }

    fn first_log_in_memtables(&self, flushed: &[Arc<LoggedMemtable>]) -> Option<FileNumber> {
        let keyspaces = self.contents.keyspaces.all();
        let needed = keyspaces.values().filter_map(|keyspace| {
            let view = keyspace.view();
            let waiting = view
                .memtables()
                .filter(|memtable| !flushed.iter().any(|flushed| Arc::ptr_eq(flushed, memtable)));
            waiting.filter_map(|memtable| memtable.first_log()).min()
        });
        needed.min()
    }

    /// INVARIANT install-5, install-6: makes the log durable where the tables `made` of a keyspace ask for that. Writers go
    /// on for most of it.
    pub(crate) fn sync_log_beside(&self, flushed: &OpenKeyspace, made: &[TableMeta]) -> Result<()> {
        let synced = Some(self.commit.synced());
        let is_at_risk = |other: &Arc<OpenKeyspace>| {
            other.id != flushed.id
                && other
                    .view()
                    .memtables()
                    .any(|one| one.table.last_seq() > synced)
        };
        let removes = |table: &TableMeta| {
            Some(table.last_seq) > synced && (table.removes() || table.deadlines.is_some())
        };
        // A log that is kept for feeds must have all that tables have.
        if self.log_len_kept() == 0
            && !made.iter().any(removes)
            && !self.contents.keyspaces.all().values().any(is_at_risk)
        {
            return Ok(());
        }
        // The second time for what was written during the first.
        for _ in 0..2 {
            let dirty = self.log().dirty();
            dirty.sync()?;
        }
        self.sync_log()
    }

    /// Makes every write that the log has durable.
    pub(super) fn sync_log(&self) -> Result<()> {
        let begin = self.clock.monotonic();
        let result = self.log().sync();
        self.counters
            .log_sync
            .record(self.clock.monotonic().saturating_sub(begin));
        result
    }

    /// The log, in a segment that has room for the frame.
    pub(super) fn log_with_room_for(&self, frame: &Frame) -> Result<MutexGuard<'_, LogWriter>> {
        loop {
            let log = self.log();
            if log.fits(frame) {
                return Ok(log);
            }
            let durability = log.has_begun().then(|| log.durability());
            drop(log);
            lock(&self.log.segments).expect(durability.unwrap_or_default());
            let len = segment_len_for(frame.payload_len());
            if self.limits.space.is_short() {
                self.check_room_for_segment(len)?;
            }
            match self.leave_segment(len) {
                Err(error) if error.is_disk_full() => {
                    self.limits.space.note_full();
                    // INVARIANT reserve-1
                    if !self.limits.reserve.give_up_half() {
                        return Err(self.disk_full());
                    }
                }
                left => left?,
            }
            self.jobs.wake();
        }
    }

    /// Has the next segment made, once it is time.
    pub(super) fn ask_for_spare(&self, log: &LogWriter) {
        if log.is_well_begun() && !self.log.spare_due.load(Ordering::Relaxed) {
            self.log.spare_due.store(true, Ordering::Relaxed);
            self.jobs.wake();
        }
    }

    /// Of the segments that were there `before`, keeps the obsolete ones for feeds or for another use, or deletes them.
    /// INVARIANT install-3: the manifest, durably, does not list them as live any more.
    pub(crate) fn free_logs(
        &self,
        manifest: MutexGuard<'_, Manifest>,
        mut before: Vec<FileNumber>,
    ) {
        let (min_log, for_feeds) = (manifest.state().min_log, &manifest.state().kept_logs);
        for number in before.extract_if(.., |log| for_feeds.contains_key(log)) {
            lock(&self.log.segments).forget(number);
        }
        self.log
            .kept_len
            .store(for_feeds.values().sum(), Ordering::Relaxed);
        drop(manifest);
        self.log().release_below(min_log);
        for number in before.into_iter().filter(|log| *log < min_log) {
            let kept = {
                let mut segments = lock(&self.log.segments);
                let len = segments.len_of(number);
                segments.retire(number, len)
            };
            if !kept {
                self.discard_file(&files::log_path(&self.options.path, number));
            }
        }
        let unwanted = {
            let mut segments = lock(&self.log.segments);
            match self.limits.space.is_short() {
                true => segments.give_back(),
                false => segments.misfits(),
            }
        };
        self.discard_logs(unwanted);
    }
}
