//! Segment management for the write-ahead log: preparing the next segment, rotating, bounding the
//! log's size, and releasing space when the store is idle or the disk is full.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use ringwood_env::Clock;

use crate::error::{Error, Result};
use crate::files::{self, FileNumber};
use crate::key::SeqNo;
use crate::manifest::Edit;
use crate::store::Store;
use crate::store::keyspaces::OpenKeyspace;
use crate::util::locks::lock;
use crate::wal::{FIRST_LEN, Preparation, Segment, SegmentPool};
use crate::write::commit::LeaderGuard;

/// The most bytes that a clean close leaves to replay. Replaying them takes a few milliseconds.
const REPLAYED_LEN_MAX: usize = 1 << 20;
/// A clean close flushes if the live segments are larger than this, even if they hold little data.
const LOG_LEN_CLOSED_MAX: u64 = 4 << 20;
/// With more live segments than this, memtables are flushed even if they hold little data.
const LOGS_MANY: usize = 16;
/// An idle store leaves a segment that is more than this many times the size of the unflushed data.
const IDLE_OVERSIZE_FACTOR: u64 = 4;

impl Store {
    /// Whether any memtable holds changes that are not in a table yet.
    pub(super) fn has_unflushed(&self) -> bool {
        let keyspaces = self.contents.keyspaces.all();
        keyspaces.values().any(|one| one.view().has_unflushed())
    }

    /// Flushes before closing if the log lacks changes, would be slow to replay or takes much space.
    /// No writes or jobs are running, so the caller acts as the commit leader.
    pub(super) fn flush_before_close(&self) {
        let roomy = self.live_log_len() > LOG_LEN_CLOSED_MAX;
        let keyspaces = self.contents.keyspaces.all();
        let last_unlogged = SeqNo::new(self.log.last_unlogged.load(Ordering::Relaxed));
        let is_logged = (keyspaces.values()).all(|one| one.view().is_flushed(last_unlogged));
        if is_logged && self.unflushed_len() < REPLAYED_LEN_MAX && !self.has_many_logs() && !roomy {
            return;
        }
        for keyspace in keyspaces.values() {
            if !keyspace.view().active.table.is_empty() {
                keyspace.seal(&self.new_memtable());
            }
            if let Err(error) = self.flush_keyspace(keyspace) {
                tracing::warn!(%error, "flush before closing failed; the logged changes remain in the log");
                return;
            }
        }
    }

    /// Bytes in memtables that are not in a table yet.
    pub(super) fn unflushed_len(&self) -> usize {
        let keyspaces = self.contents.keyspaces.all();
        let views = keyspaces.values().map(|keyspace| keyspace.view_owned());
        views
            .map(|view| {
                let filled = view.memtables().map(|memtable| memtable.table.filled());
                filled.sum::<usize>()
            })
            .sum()
    }

    /// Total size of the live segments. Writers call this, so it avoids the manifest lock, which is
    /// held during syncs.
    pub(super) fn live_log_len(&self) -> u64 {
        lock(&self.log.segments).live_len()
    }

    /// Whether repeated opens have left too many segments, or the log exceeds the space reserved
    /// for deletes on a full disk.
    fn has_many_logs(&self) -> bool {
        let is_many = self.manifest().state().logs.len() > LOGS_MANY;
        is_many
            || self.limits.space.is_full()
                && self.live_log_len() > self.limits.allowance.kept_for_deletes()
    }

    /// Flushes the replayed memtables if they pin many segments or exhaust the memory budget.
    ///
    /// Otherwise a store that is opened often and never closed would keep growing, and no write may
    /// come to trigger the flush. A small flush runs synchronously.
    pub(crate) fn flush_replayed(&self) {
        if !self.has_many_logs() && self.limits.budget.available() > 0 {
            return;
        }
        let Some(leader) = self.commit.become_leader() else {
            return;
        };
        let little = self.unflushed_len() < REPLAYED_LEN_MAX;
        for (keyspace, _) in self.seal_all(&leader) {
            let flushed = if little {
                self.flush_keyspace(&keyspace)
            } else {
                Ok(())
            };
            if let Err(error) = flushed {
                tracing::warn!(%error, "flush after recovery failed; it will be retried");
            }
        }
    }

    /// Releases the segments below `needed`, in one manifest record with the edits `others`.
    pub(crate) fn release_logs(&self, needed: FileNumber, others: &[Edit]) -> Result<()> {
        let mut manifest = self.manifest();
        let before = manifest.state().all_logs();
        let edits = [others, &self.releasing_logs(&manifest, needed)].concat();
        manifest.append(&edits)?;
        self.free_logs(manifest, before);
        Ok(())
    }

    /// Whether the log holds more space than it needs, because the write rate has dropped or
    /// everything has been flushed.
    pub(crate) fn log_is_oversized(&self) -> bool {
        let segments = lock(&self.log.segments);
        segments.is_idle(self.clock.monotonic()) || segments.can_shrink() && !self.has_unflushed()
    }

    /// Releases the log space that only a higher write rate needed.
    pub(crate) fn trim_log(&self) -> Result<()> {
        self.shrink_segments();
        if !self.has_long_segment(&lock(&self.log.segments)) {
            return Ok(());
        }
        self.restart_log()
    }

    /// Deletes the segments that are kept for recycling, and resets the segment size.
    pub(super) fn shrink_segments(&self) {
        let unwanted = lock(&self.log.segments).shrink();
        self.discard_logs(unwanted);
    }

    /// Ensures that no existing segment is recycled. Returns a number above all of theirs.
    pub(in crate::store) fn stop_recycling_segments(&self) -> FileNumber {
        let mut segments = lock(&self.log.segments);
        // Segments get their numbers under this lock.
        let next = self.contents.numbers.next();
        let unwanted = segments.stop_recycling_below(next);
        drop(segments);
        self.discard_logs(unwanted);
        next
    }

    /// Moves to a new segment and seals the memtables, so that all older segments are released.
    pub(crate) fn restart_log(&self) -> Result<()> {
        let segment = {
            let mut segments = lock(&self.log.segments);
            if segments.is_preparing() {
                return Ok(());
            }
            segments.begin(self.contents.numbers.issue(), 0)
        };
        self.finish_preparation(segment)?;
        let leader = self.commit.become_leader().ok_or(Error::Closed)?;
        self.check_writable()?;
        self.rotate_log(0)?;
        self.seal_all(&leader);
        if self.has_unflushed() {
            return Ok(()); // the flush will release the segments
        }
        // No flush syncs the changes to a dropped keyspace, and nothing syncs a segment after its
        // release.
        if self.log_len_kept() > 0 {
            self.sync_log()?;
        }
        self.release_logs(self.first_needed_log(&[]), &[])
    }

    /// Recomputes the target size of the disk reserve.
    pub(crate) fn measure_reserve(&self) {
        let reserve = &self.limits.reserve;
        reserve.measure(self.store_len(), self.in_memory_len());
    }

    /// The size of the tables, the values that they point to, and the live log.
    pub(super) fn store_len(&self) -> u64 {
        let keyspaces = self.contents.keyspaces.all();
        let tables = keyspaces.values().map(|one| one.view().version.weight());
        tables.sum::<u64>() + self.live_log_len()
    }

    /// Resizes the disk reserve to its target, if the disk has space.
    pub(crate) fn fit_reserve(&self) {
        self.measure_reserve();
        if self.check_space() {
            self.limits.reserve.fit();
        }
    }

    /// Whether [`reclaim_space`](Self::reclaim_space) can release anything.
    pub(crate) fn can_reclaim_space(&self) -> bool {
        let gives = {
            let segments = lock(&self.log.segments);
            segments.has_obsolete() || self.has_long_segment(&segments)
        };
        gives || self.has_unsealed() || self.keeps_logs_for_feeds()
    }

    fn keeps_logs_for_feeds(&self) -> bool {
        self.log.kept_len.load(Ordering::Relaxed) > 0
    }

    /// Whether the current segment is oversized, or on a full disk the spare segment is.
    ///
    /// Both are listed in the manifest, so releasing them requires a rotation and a flush. That is
    /// not worthwhile for the spare alone unless the disk is full.
    fn has_long_segment(&self, segments: &SegmentPool) -> bool {
        let len = segments.len_of(self.current_log());
        let is_long = len > FIRST_LEN && len > IDLE_OVERSIZE_FACTOR * self.unflushed_len() as u64;
        is_long || self.limits.space.is_full() && segments.has_spare(FIRST_LEN + 1)
    }

    /// INVARIANT space-2: releases space that is kept only for performance, and seals the memtables
    /// so that the log can be released.
    pub(crate) fn reclaim_space(&self) -> Result<()> {
        {
            let leader = self.commit.become_leader().ok_or(Error::Closed)?;
            self.check_writable()?;
            for keyspace in self.contents.keyspaces.all().values() {
                self.seal_to_free_space(keyspace, &leader);
            }
        }
        if self.keeps_logs_for_feeds() {
            self.release_needless_logs()?;
        }
        match self.trim_log() {
            // There is no space even for a small replacement segment until the memtables are
            // flushed.
            Err(error) if error.is_disk_full() => Ok(()),
            trimmed => trimmed,
        }
    }

    /// Seals the keyspace's memtable, unless it is empty or another one is waiting for its flush.
    pub(crate) fn seal_to_free_space(&self, keyspace: &OpenKeyspace, leader: &LeaderGuard<'_>) {
        if sealing_frees_space(keyspace) {
            self.seal_memtable(keyspace, leader);
        }
    }

    /// Whether any active memtable could be sealed and flushed next.
    fn has_unsealed(&self) -> bool {
        let keyspaces = self.contents.keyspaces.all();
        keyspaces
            .values()
            .any(|keyspace| sealing_frees_space(keyspace))
    }

    /// Deletes obsolete log segments.
    pub(crate) fn discard_logs(&self, logs: Vec<FileNumber>) {
        for number in logs {
            self.discard_file(&files::log_path(&self.options.path, number));
        }
    }

    /// INVARIANT reserve-2: on a full disk, checks that there is space for a small new segment of
    /// at least `len` bytes.
    pub(super) fn check_space_for_segment(&self, len: u64) -> Result<()> {
        self.shrink_segments();
        // Space for the segment, for flushing its future contents, and for flushing the memtables.
        let wanted = 2 * len.max(FIRST_LEN) + self.unflushed_len() as u64;
        let has_spare = lock(&self.log.segments).has_spare(len);
        // If everything is flushed, the small segment replaces the current one.
        let replaces = len <= FIRST_LEN && !self.has_unflushed();
        if has_spare || replaces || self.space_with_reserve() >= wanted {
            return Ok(());
        }
        Err(self.disk_full())
    }

    /// Free disk space plus the reserve, in bytes.
    pub(crate) fn space_with_reserve(&self) -> u64 {
        self.free_space().saturating_add(self.limits.reserve.len())
    }

    /// Returns an unused segment of at least `len` bytes. If there is no suitable spare, the writer
    /// waits while one is prepared.
    fn next_segment(&self, len: u64) -> Result<Segment> {
        loop {
            let mut segments = lock(&self.log.segments);
            if segments.has_spare(len)
                && let Some(segment) = segments.take_spare()
            {
                return Ok(segment);
            }
            drop(segments);
            self.counters.log_waits.add(1);
            self.prepare_spare(len)?;
        }
    }

    /// Rotates the log to a new segment of at least `len` bytes. Only the commit leader may call
    /// this.
    pub(super) fn rotate_log(&self, len: u64) -> Result<()> {
        let segment = self.next_segment(len)?;
        let mut log = self.log();
        // INVARIANT wal-9: a flush can abandon the segment too, so keep the lock while it is open.
        if let Some(end) = log.finish_segment()? {
            drop(log);
            self.append_log_edit(Edit::SealLogs {
                last: end.log,
                end: end.offset,
                next: segment.number(),
            })?;
            log = self.log();
        }
        let previous = log.has_begun().then(|| log.number());
        // ORDER: record the end before a flush can observe the rotation.
        lock(&self.log.segments).note_end(log.position());
        if let Some(previous) = previous {
            let last = SeqNo::new(log.next_seq().get() - 1);
            lock(&self.log.segments).note_last_seq(previous, last);
        }
        log.rotate(segment)?;
        self.log
            .current
            .store(log.number().get(), Ordering::Release);
        drop(log);
        lock(&self.log.segments).begun(previous, self.clock.monotonic());
        self.log.spare_due.store(false, Ordering::Relaxed);
        self.log.grew.store(true, Ordering::Relaxed);
        // In other cases the next flush releases them, in the manifest record that it writes
        // anyway.
        if previous.is_none() || self.limits.space.is_full() && !self.has_unflushed() {
            self.release_needless_logs()?;
        }
        Ok(())
    }

    /// Releases obsolete segments, unless the manifest has no space for the record.
    fn release_needless_logs(&self) -> Result<()> {
        match self.release_logs(self.first_needed_log(&[]), &[]) {
            Err(error) if error.is_disk_full() && !self.manifest().has_failed() => Ok(()),
            released => released,
        }
    }

    /// Whether the next segment should be prepared now.
    pub(crate) fn wants_spare(&self) -> bool {
        self.log.spare_due.load(Ordering::Relaxed) && lock(&self.log.segments).wants_spare()
    }

    /// Ensures that a spare segment of at least `len` bytes exists. Only one preparation runs at a
    /// time, because segments must be used in the order of their numbers.
    pub(crate) fn prepare_spare(&self, len: u64) -> Result<()> {
        let preparation = {
            let mut segments = lock(&self.log.segments);
            while segments.is_preparing() {
                let waited = self.log.segment_prepared.wait(segments);
                segments = waited.unwrap_or_else(PoisonError::into_inner);
            }
            if segments.has_spare(len) {
                return Ok(());
            }
            segments.begin(self.contents.numbers.issue(), len)
        };
        self.finish_preparation(preparation)
    }

    fn finish_preparation(&self, preparation: Preparation) -> Result<()> {
        let prepared = self.prepare_segment(preparation);
        let mut segments = lock(&self.log.segments);
        let result = match prepared {
            Ok(segment) => {
                segments.put_spare(segment);
                Ok(())
            }
            Err(error) => {
                segments.end_preparation();
                Err(error)
            }
        };
        drop(segments);
        self.log.segment_prepared.notify_all();
        result
    }

    /// Creates a segment and lists it in the manifest.
    fn prepare_segment(&self, preparation: Preparation) -> Result<Segment> {
        let number = preparation.number();
        let segment = preparation.run().inspect_err(|_| {
            // Remove the partial file, which occupies space that a flush needs.
            let path = files::log_path(&self.options.path, number);
            self.discard_file(&path.with_extension("log.tmp"));
        })?;
        // ORDER: list the segment before writing to it, so that recovery can detect its loss.
        if let Err(error) = self.append_log_edit(Edit::AddLog { number }) {
            let is_unknown = self.manifest().has_failed();
            if !is_unknown && !lock(&self.log.segments).retire(number, segment.len()) {
                self.discard_file(&files::log_path(&self.options.path, number));
            }
            return Err(error);
        }
        Ok(segment)
    }

    /// Changes the manifest's list of segments. An unknown outcome stops all writes.
    fn append_log_edit(&self, edit: Edit) -> Result<()> {
        let appended = self.manifest().append(&[edit]);
        appended.inspect_err(|error| {
            if self.manifest().has_failed() {
                self.commit.fail(error.clone());
            }
        })
    }

    /// If the log is too large, seals the memtables that pin its oldest segment.
    pub(in crate::store) fn bound_log(&self, leader: &LeaderGuard<'_>) {
        let is_full = self.limits.space.is_full();
        let len_max = match is_full {
            // Each further delete consumes log space from the space that is kept free.
            true => (self.space_with_reserve() / 2).min(self.limits.allowance.kept_for_deletes()),
            false => self.limits.allowance.log_len_max(&self.options),
        };
        if self.live_log_len() <= len_max {
            return;
        }
        let needed = self.first_needed_log(&[]);
        for keyspace in self.contents.keyspaces.all().values() {
            if keyspace.view().active.first_log() == Some(needed)
                && (!is_full || sealing_frees_space(keyspace))
            {
                self.seal_memtable(keyspace, leader);
            }
        }
    }
}

/// Whether sealing the keyspace's memtable helps to free space. It does not while another memtable
/// is sealed: if that one cannot be flushed, sealing more would stall all writes, including
/// deletes.
fn sealing_frees_space(keyspace: &OpenKeyspace) -> bool {
    let view = keyspace.view();
    view.sealed.is_empty() && !view.active.table.is_empty()
}
