//! The inside of an open store: what its threads, its readers and its jobs share.
//!
//! It has three rooms: the [`log`] with its segments, the [`contents`] that the manifest describes, and the
//! [`limits`] within which it works. Here is the way of a write through them.

mod contents;
pub(crate) mod install;
pub(crate) mod jobs;
pub(crate) mod keyspaces;
mod limits;
mod log;
pub(crate) mod view;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ringwood_env::{Clock, Disk, LatchedDisk};

pub(crate) use self::contents::Contents;
pub(crate) use self::limits::Limits;
pub(crate) use self::log::Log;
use crate::batch::{Batch, BatchReader, KeyspaceId, KeyspaceNumber, MalformedBatch, StoreTag};
use crate::error::{Error, Result};
use crate::files::FileNumber;
use crate::key::{InternalKey, SeqNo};
use crate::manifest::Manifest;
use crate::options::{Durability, Options};
use crate::range_tombstone::Readers;
use crate::snapshot::SnapshotList;
use crate::statistics::Counters;
use crate::store::jobs::{Jobs, Sealed};
use crate::store::keyspaces::{Keyspaces, OpenKeyspace};
use crate::store::view::LoggedMemtable;
use crate::tables::TableCache;
use crate::time::clock::ForwardClock;
use crate::time::expiry::Expiry;
use crate::wal::{Frame, LogWriter, payload_len_max};
use crate::write::commit::{CommitQueue, CommitTarget, Token};
use crate::write::ticket::Ticket;

/// Everything an open store consists of.
pub(crate) struct Store {
    /// Handles bear it, so that those of other stores are known.
    pub(crate) tag: StoreTag,
    pub(crate) options: Options,
    /// All I/O goes through it: the first failed sync or write ends all others.
    pub(crate) disk: Arc<LatchedDisk>,
    pub(crate) clock: Arc<ForwardClock>,
    pub(crate) commit: CommitQueue,
    pub(crate) log: Log,
    pub(crate) contents: Contents,
    pub(crate) limits: Limits,
    pub(crate) tables: Arc<TableCache>,
    pub(crate) snapshots: Arc<SnapshotList>,
    pub(crate) expiry: Expiry,
    pub(crate) jobs: Jobs,
    pub(crate) counters: Counters,
    /// Held while a checkpoint notes what it consists of.
    pub(crate) checkpointing: Mutex<()>,
}

/// After so long without a write, one that waits for background work which fails hears why.
const STOP_PATIENCE: Duration = Duration::from_secs(10);

impl Store {
    /// Ends the log in order, once no job runs any more. The commit queue is closed.
    pub(crate) fn close(&self) -> Result<()> {
        self.jobs.close();
        let ended = self.end_log();
        // Whoever still has a handle changes nothing: another may open the directory next.
        self.manifest().close();
        ended
    }

    /// Applies a batch and waits for it, holding the caller back while background work is behind.
    pub(crate) fn write(&self, batch: &Batch, durability: Durability) -> Result<SeqNo> {
        self.admit(batch)?;
        if batch.is_empty() {
            return Ok(self.commit.published());
        }
        self.limits
            .pressure
            .hold_back(batch.encoded_len(), &*self.clock, || self.refusal(batch))?;
        self.commit.write(batch, durability, self)
    }

    /// Queues a batch.
    pub(crate) fn submit(&self, batch: &Batch, durability: Durability) -> Result<Ticket> {
        self.admit(batch)?;
        if batch.is_empty() {
            return Ok(Ticket::done(self.commit.published()));
        }
        if self.limits.pressure.must_stop() {
            self.counters.stalls.add(1);
            return Err(self.blocked().unwrap_or(Error::Stalled));
        }
        self.limits.pressure.note(batch.encoded_len(), &*self.clock);
        let ticket = self.commit.submit(batch, durability)?;
        if self.commit.is_log_thread_away() {
            self.jobs.wake();
        }
        Ok(ticket)
    }

    /// Waits for a batch that was submitted.
    pub(crate) fn finish(&self, ticket: Ticket) -> Result<SeqNo> {
        self.commit.finish(ticket, self)
    }

    /// Why a batch that waits would not be written, if so.
    fn refusal(&self, batch: &Batch) -> Option<Error> {
        let refused = self.check_writable().and_then(|()| self.admit(batch));
        refused.err().or_else(|| self.blocked())
    }

    /// Why writers who are stopped would wait for ever, if so.
    fn blocked(&self) -> Option<Error> {
        let stopped_for = self.limits.pressure.stopped_for(&*self.clock)?;
        if stopped_for < STOP_PATIENCE {
            return None;
        }
        // INVARIANT space-3: work that would not fit is not begun, and so does not fail.
        let Some(cause) = self.jobs.failing(&self.contents.keyspaces) else {
            return self.limits.space.is_short().then(|| self.disk_full());
        };
        Some(Error::Blocked {
            cause: Arc::new(cause),
        })
    }

    /// Makes every buffered write durable.
    pub(crate) fn sync(&self) -> Result<()> {
        let token = self.commit.take_token().ok_or(Error::Closed)?;
        self.check_writable()?;
        self.sync_log()?;
        self.commit.all_is_synced(&token);
        Ok(())
    }

    /// Refuses what could not be written in any case.
    fn admit(&self, batch: &Batch) -> Result<()> {
        if self.options.read_only {
            return Err(Error::ReadOnly);
        }
        for keyspace in batch.keyspaces() {
            self.check_keyspace(keyspace)?;
        }
        let limit = payload_len_max(self.options.log_segment_len);
        if batch.encoded_len() > limit {
            return Err(Error::BatchTooLarge {
                len: batch.encoded_len(),
                limit,
            });
        }
        if let Some(deadline) = batch.soonest_deadline()
            && self.expiry.want(deadline)
        {
            self.jobs.wake();
        }
        // Deletes go on: they are what makes space.
        if self.limits.space.is_short() && !batch.makes_room() && !self.look_for_space() {
            return Err(self.disk_full());
        }
        Ok(())
    }

    fn disk_full(&self) -> Error {
        let path = self.options.path.clone();
        Error::DiskFull { path }
    }

    /// Whether the keyspace is one of this store's, and was not dropped. One that is dropped after this
    /// was asked takes the write with it: then the write came first.
    fn check_keyspace(&self, keyspace: KeyspaceId) -> Result<()> {
        if !keyspace.is_of(self.tag) {
            return Err(Error::OfAnotherStore { what: "keyspace" });
        }
        if self.contents.keyspaces.contains(keyspace.name_in_files()) {
            return Ok(());
        }
        Err(Error::NoSuchKeyspace {
            name: format!("number {}", keyspace.number()),
        })
    }

    /// Fails once any write or sync of the disk has failed.
    pub(crate) fn check_writable(&self) -> Result<()> {
        if self.options.read_only {
            return Err(Error::ReadOnly);
        }
        if self.commit.is_closed() {
            return Err(Error::Closed);
        }
        self.check_not_failed()
    }

    fn check_not_failed(&self) -> Result<()> {
        let latched = self.disk.failure().map(|source| Error::Io {
            operation: "write below",
            path: self.options.path.clone(),
            source,
        });
        match self.commit.failure().or(latched) {
            Some(cause) => Err(Error::Failed {
                cause: Arc::new(cause),
            }),
            None => Ok(()),
        }
    }

    /// Whether the disk has room again, or still; remembers the answer.
    pub(crate) fn look_for_space(&self) -> bool {
        self.limits
            .look_for_space(&self.disk, &self.options, self.in_memory_len())
    }

    /// Bytes that are free on the disk.
    pub(crate) fn free_space(&self) -> u64 {
        let free = self.disk.available_space(&self.options.path);
        free.unwrap_or(u64::MAX)
    }

    /// Seals every memtable that is not empty, so that flushes write all of it out.
    pub(crate) fn seal_all(&self, token: &Token<'_>) -> Vec<Sealed> {
        let keyspaces = self.contents.keyspaces.all();
        let sealed = keyspaces.values().map(|keyspace| {
            if !keyspace.view().active.table.is_empty() {
                self.seal_memtable(keyspace, token);
            }
            let memtables = keyspace.view().sealed.iter().map(Arc::downgrade).collect();
            (Arc::clone(keyspace), memtables)
        });
        sealed.collect()
    }

    /// Gives the keyspace a new active memtable. INVARIANT commit-3: with the token only.
    fn seal_memtable(&self, keyspace: &OpenKeyspace, _token: &Token<'_>) {
        keyspace.seal(&self.new_memtable());
        self.update_pressure();
        self.jobs.wake();
    }

    /// Many keyspaces share one budget: none need be full for all of it to be taken.
    fn seal_for_budget(&self, memtable_len: usize, token: &Token<'_>) {
        let large = self.contents.keyspaces.filled_to(memtable_len / 8);
        if let Some(largest) = large.iter().max_by_key(|one| one.filled())
            && largest.view().sealed.is_empty()
        {
            self.seal_memtable(largest, token);
        } else if self.limits.memtables_have_grown() {
            self.seal_largest_of_many(token);
        }
    }

    /// Where small memtables together are a quarter of the budget, seals the largest until a sixteenth is on its way out.
    fn seal_largest_of_many(&self, _token: &Token<'_>) {
        let (all, total) = (self.contents.keyspaces.all(), self.limits.budget.total());
        let mut filled: Vec<_> = all
            .values()
            .filter(|one| one.view().sealed.is_empty() && !one.view().active.table.is_empty())
            .map(|one| (one.filled(), one))
            .collect();
        if filled.iter().map(|(len, _)| len).sum::<usize>() < total / 4 {
            // What has grown may stand behind flushes, for which writers must wait then.
            return self.update_pressure();
        }
        filled.sort_by_key(|(len, _)| *len);
        let mut sealed_len = 0;
        while sealed_len < total / 16
            && let Some((len, largest)) = filled.pop()
        {
            largest.seal(&self.new_memtable());
            sealed_len += len;
        }
        // Once for all of them: it walks all keyspaces.
        self.update_pressure();
        self.jobs.wake();
    }

    pub(crate) fn new_memtable(&self) -> Arc<LoggedMemtable> {
        LoggedMemtable::new(&self.limits.budget)
    }

    /// Recomputes how far background work is behind. Called when a view has changed.
    pub(crate) fn update_pressure(&self) {
        self.limits
            .update_pressure(&self.contents.keyspaces, &*self.clock);
    }

    pub(crate) fn manifest(&self) -> MutexGuard<'_, Manifest> {
        self.contents.manifest()
    }

    /// Removes a file that nobody names any more. One that stays costs room until the next open, and
    /// is no reason to stop writing.
    pub(crate) fn discard_file(&self, path: &Path) {
        if self.disk.failure().is_some() {
            return;
        }
        match self.options.disk.remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(path = %path.display(), %error, "an obsolete file could not be removed");
            }
            _ => {}
        }
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("path", &self.options.path)
            .finish_non_exhaustive()
    }
}

impl CommitTarget for Store {
    type Log<'a> = MutexGuard<'a, LogWriter>;

    fn make_room(&self, frame: &Frame) -> Result<MutexGuard<'_, LogWriter>> {
        self.check_writable()?;
        self.log_with_room_for(frame)
    }

    fn append(
        &self,
        mut log: MutexGuard<'_, LogWriter>,
        frame: &mut Frame,
        first_seq: SeqNo,
        durability: Durability,
    ) -> Result<()> {
        let now_ms = self.clock.wall();
        let begin = self.clock.monotonic();
        let result = log.write(frame, first_seq, durability, now_ms);
        self.ask_for_spare(&log);
        if durability == Durability::Synced {
            self.counters
                .log_sync
                .record(self.clock.monotonic().saturating_sub(begin));
        }
        result
    }

    fn apply(&self, frame: &Frame, first_seq: SeqNo) {
        let moments = OnceCell::new();
        apply(
            &self.contents.keyspaces,
            frame.batches(),
            first_seq,
            self.current_log(),
            &|| Readers::At(moments.get_or_init(|| self.moments())),
        )
        .expect("the frame was encoded by this process");
    }

    fn after_publish(&self, token: &Token<'_>) {
        let memtable_len = self.limits.share.memtable_len(&self.options);
        for keyspace in self.contents.keyspaces.filled_to(memtable_len) {
            self.seal_memtable(&keyspace, token);
        }
        if self.limits.budget.available() == 0 {
            self.seal_for_budget(memtable_len, token);
        }
        if self.log.has_grown() {
            self.bound_log(token);
            self.look_for_space();
        }
    }
}

/// Puts the changes of encoded batches, which stand in `log`, into the active memtables. Passes over
/// changes to keyspaces that were dropped meanwhile, and over those that are in tables already.
/// `readers` as for [`Memtable::insert_for`](crate::memtable::Memtable::insert_for).
pub(crate) fn apply<'r>(
    keyspaces: &Keyspaces,
    batches: BatchReader<'_>,
    first_seq: SeqNo,
    log: FileNumber,
    readers: &dyn Fn() -> Readers<'r>,
) -> Result<(), MalformedBatch> {
    let all = keyspaces.all();
    let mut target: Option<Target> = None;
    for (entry, offset) in batches.zip(0..) {
        let entry = entry?;
        // Runs of one keyspace are the rule: look it up once for each.
        let target = match &target {
            Some(target) if target.keyspace == entry.keyspace => target,
            _ => target.insert(Target::new(&all, entry.keyspace)),
        };
        let seq = first_seq.plus(offset);
        if let Some(memtable) = &target.memtable
            && seq > target.flushed
        {
            memtable.note_log(log);
            let key = InternalKey::new(entry.key, seq, entry.kind);
            memtable.table.insert_for(key, entry.value, readers);
            keyspaces.note_filled(memtable.table.filled());
        }
    }
    Ok(())
}

/// Where the changes of a keyspace go.
struct Target {
    keyspace: KeyspaceNumber,
    /// `None`: it was dropped.
    memtable: Option<Arc<LoggedMemtable>>,
    flushed: SeqNo,
}

impl Target {
    fn new(
        keyspaces: &BTreeMap<KeyspaceNumber, Arc<OpenKeyspace>>,
        keyspace: KeyspaceNumber,
    ) -> Self {
        let open = keyspaces.get(&keyspace);
        Self {
            keyspace,
            memtable: open.map(|open| Arc::clone(&open.view().active)),
            flushed: open.map_or(SeqNo::ZERO, |open| open.flushed),
        }
    }
}
