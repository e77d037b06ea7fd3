//! Direct values: large values that go straight to a value log, and so are written only once.
//!
//! An ordinary large value is written to the write-ahead log, and again by its flush. For a direct
//! value, the commit leader instead appends to a value log that belongs to the active memtable. It
//! syncs that file, and then logs the group with pointers in place of the values. The memtable gets
//! the whole value, so reads never open an unfinished file. The flush writes the pointers to its
//! table, and the file becomes an ordinary value log.
//!
//! If a value log cannot be written, the group is logged with its values. A full disk therefore
//! affects the other writes of the group only as it would without direct values.
//!
//! # Invariants
//! - direct-1: a value and the name of its file are durable before a pointer to it is logged, even
//!   for a buffered write. An unreadable value is therefore corruption, and never a torn tail.
//! - direct-2: a memtable's value logs stay until the manifest records its flush, or the drop of its
//!   keyspace. Only the table of that flush can begin to point into them.
//! - direct-3: the directory has format 5 before a pointer is logged. An earlier release would take
//!   the log for corrupt, and lose the values in a repair.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringwood_env::{Clock, Disk};

use super::Store;
use super::keyspaces::OpenKeyspace;
use super::view::{LoggedMemtable, View};
use crate::batch::{BatchEntry, KeyspaceNumber};
use crate::error::{Error, Result};
use crate::files::{DataFile, FileNumber, value_log_path};
use crate::key::SeqNo;
use crate::memory::budget::Consumer;
use crate::options::Compression;
use crate::sstable::{Pointer, ValueLogWriter};
use crate::util::locks::lock;
use crate::wal::Frame;

/// A writer has a buffer each for compressing, framing and encrypting a value.
const BUFFERS_PER_WRITER: usize = 3;

/// A commit group whose direct values are durable.
pub(crate) struct DirectGroup {
    /// The frame to log, which has pointers in place of those values.
    pub(super) frame: Frame,
    appends: Vec<Append>,
}

/// The values of one group in the value log of one memtable.
struct Append {
    memtable: Arc<LoggedMemtable>,
    /// The value log's number. It is set before the creation, so that `abandon` can delete a partial file.
    file: Option<FileNumber>,
    /// The size of the value log with these values.
    len: u64,
    /// The location of each value, by the index of its entry in the group.
    pointers: BTreeMap<u64, Pointer>,
}

/// Values with the indexes of their entries in a group.
type Values<'a> = Vec<(u64, &'a [u8])>;

impl Store {
    /// See [`Keyspace::enable_direct_values`](crate::Keyspace::enable_direct_values).
    pub(crate) fn enable_direct_values(&self, keyspace: &OpenKeyspace, keys: fn(&[u8]) -> bool) {
        // A log that is retained for feeds would outlive the value logs to which it points.
        if let Some(options) = keyspace.options.value_log
            && self.options.log_len_kept == 0
            && keyspace.direct_keys.set(keys).is_ok()
        {
            (self.log.direct_len_min).fetch_min(options.value_len_min, Relaxed);
        }
    }

    /// Makes the direct values of `frame` durable. Returns `None` if `frame` must be logged as it is.
    /// Only the commit leader may call this.
    ///
    /// # Errors
    /// Only if the store accepts no more writes.
    #[inline]
    pub(super) fn write_direct_values(&self, frame: &Frame) -> Result<Option<Box<DirectGroup>>> {
        let len_min = self.log.direct_len_min.load(Relaxed);
        match frame.payload_len() < len_min {
            true => Ok(None),
            false => self.write_values_from(frame, len_min),
        }
    }

    fn write_values_from(&self, frame: &Frame, len_min: usize) -> Result<Option<Box<DirectGroup>>> {
        let chosen = self.choose_direct_values(frame, len_min);
        if chosen.is_empty() || !self.check_space() {
            return Ok(None);
        }
        let (mut appends, begin) = (Vec::new(), self.clock.monotonic());
        self.counters.slow_writes.begin(begin);
        let written = self.upgrade_for_direct_values().and_then(|()| {
            chosen.values().try_for_each(|(keyspace, values)| {
                let mut append = Append::to(keyspace);
                let written = self.append_values(keyspace, values, &mut append);
                appends.push(append);
                written
            })
        });
        let took = self.clock.monotonic().saturating_sub(begin);
        self.counters.slow_writes.end(begin, took);
        if let Err(error) = written {
            tracing::debug!(%error, "cannot write to a value log; logging the values instead");
            if error.is_disk_full() {
                self.limits.space.note_full();
            }
            appends.iter().for_each(|append| append.abandon(self));
            return self.check_writable().map(|()| None);
        }
        let frame = with_pointers(frame, &appends);
        Ok(Some(Box::new(DirectGroup { frame, appends })))
    }

    /// Makes the next flushes write the present direct values from memory, because their files may
    /// be damaged.
    pub(crate) fn distrust_direct_logs(&self) {
        for keyspace in self.contents.keyspaces.all().values() {
            for memtable in keyspace.view_owned().memtables() {
                let mut logs = lock(&memtable.direct);
                logs.open = None;
                logs.placed.clear();
            }
        }
    }

    fn choose_direct_values<'a>(
        &self,
        frame: &'a Frame,
        len_min: usize,
    ) -> BTreeMap<KeyspaceNumber, (Arc<OpenKeyspace>, Values<'a>)> {
        let (mut chosen, keyspaces) = (BTreeMap::new(), self.contents.keyspaces.all());
        for (index, entry) in (0..).zip(frame.batches().flatten()) {
            if entry.value.len() >= len_min
                && let Some(keyspace) = keyspaces.get(&entry.keyspace)
                && let Some(value) = direct_value(keyspace, entry)
            {
                let new = || (Arc::clone(keyspace), Vec::new());
                let (_, values) = chosen.entry(entry.keyspace).or_insert_with(new);
                values.push((index, value));
            }
        }
        chosen
    }

    /// INVARIANT direct-3. Only the first call waits for the lock of the manifest.
    fn upgrade_for_direct_values(&self) -> Result<()> {
        if !self.log.allows_pointers.load(Relaxed) {
            let mut manifest = self.manifest();
            manifest.allow_direct_values().inspect_err(|error| {
                if manifest.has_failed() {
                    self.commit.fail(error.clone());
                }
            })?;
            self.log.allows_pointers.store(true, Relaxed);
        }
        Ok(())
    }

    /// INVARIANT direct-1.
    fn append_values(
        &self,
        keyspace: &OpenKeyspace,
        values: &Values<'_>,
        append: &mut Append,
    ) -> Result<()> {
        // ORDER: pin the segment before the file gets its number and its key. A key rotation then
        // flushes this memtable before it rewrites the file.
        append.memtable.note_log(self.current_log());
        let mut logs = lock(&append.memtable.direct);
        // ORDER: check under the lock, which a drop takes to remove the files.
        keyspace.check_alive()?;
        let (writer, memory) = match &mut logs.open {
            Some(open) => open,
            none => {
                let number = *append.file.insert(self.contents.numbers.issue());
                let memory = self.limits.budget.reserve(Consumer::LogBuffers, 0);
                none.insert((self.create_direct_log(keyspace, number)?, memory))
            }
        };
        append.file = Some(writer.number());
        let before = writer.len();
        for &(index, value) in values {
            memory.set(memory.bytes().max(BUFFERS_PER_WRITER * value.len()));
            append.pointers.insert(index, writer.add(value)?);
        }
        writer.sync_pages()?;
        append.len = writer.len();
        self.counters.flush_bytes.add(append.len - before);
        Ok(())
    }

    fn create_direct_log(
        &self,
        keyspace: &OpenKeyspace,
        number: FileNumber,
    ) -> Result<ValueLogWriter> {
        let compression = match keyspace.options.compression {
            // All writers wait for the leader, so Zstandard is left to compactions.
            Compression::Zstd(_) => Compression::Lz4,
            fast => fast,
        };
        let directory = &self.options.path;
        let path = value_log_path(directory, number);
        let writer = ValueLogWriter::create_growing(&*self.disk, &path, number, compression)?;
        (self.disk.sync_dir(directory)).map_err(|error| Error::io("sync", directory, error))?;
        Ok(writer)
    }

    /// Deletes the value logs of the memtables in the last `view` of a dropped keyspace.
    pub(super) fn discard_direct_logs(&self, view: &View) {
        for memtable in view.memtables() {
            let mut logs = std::mem::take(&mut *lock(&memtable.direct));
            (logs.files).extend(logs.open.map(|(writer, _)| (writer.number(), 0)));
            for number in logs.files.into_keys() {
                self.contents.obsolete.push(DataFile::ValueLog(number));
            }
        }
    }
}

impl DirectGroup {
    /// Hands the values to their memtables, once the frame may be in the log at `first_seq`.
    /// That includes a failed write of the log.
    pub(super) fn commit(self, first_seq: SeqNo) {
        for append in self.appends {
            let mut logs = lock(&append.memtable.direct);
            logs.files
                .extend(append.file.map(|file| (file, append.len)));
            // A verification may have found damage since the append, and closed the file.
            if logs.open.is_some() {
                for (index, pointer) in append.pointers {
                    logs.placed.insert(first_seq.plus(index), pointer);
                }
            }
        }
    }

    /// Gives up the values, because the frame will not be logged.
    pub(super) fn abandon(&self, store: &Store) {
        self.appends.iter().for_each(|append| append.abandon(store));
    }
}

impl Append {
    fn to(keyspace: &OpenKeyspace) -> Self {
        Self {
            memtable: Arc::clone(&keyspace.view().active),
            file: None,
            len: 0,
            pointers: BTreeMap::new(),
        }
    }

    /// Closes the value log, whose end may be incomplete. Deletes it unless an earlier group uses it.
    fn abandon(&self, store: &Store) {
        let mut logs = lock(&self.memtable.direct);
        logs.open = None;
        if let Some(file) = self.file.filter(|file| !logs.files.contains_key(file)) {
            store.discard_file(&value_log_path(&store.options.path, file));
        }
        self.memtable.unpin_log_if_empty();
    }
}

/// Returns the value of `entry` without its expiry time, if it is to be written directly.
fn direct_value<'a>(keyspace: &OpenKeyspace, entry: BatchEntry<'a>) -> Option<&'a [u8]> {
    let (_, value) = entry.kind.separated()?.split(entry.value);
    // A pointer that is longer than its value could make the frame too large for a segment.
    let len_min = (keyspace.options.value_log?.value_len_min).max(Pointer::ENCODED_LEN_MAX);
    (value.len() >= len_min && keyspace.direct_keys.get()?(entry.key)).then_some(value)
}

/// Returns a copy of `frame` in which pointers replace the values of `appends`.
fn with_pointers(frame: &Frame, appends: &[Append]) -> Frame {
    let mut payload = Vec::new();
    for (index, entry) in (0..).zip(frame.batches().flatten()) {
        let pointer = appends.iter().find_map(|one| one.pointers.get(&index));
        match pointer.zip(entry.kind.separated()) {
            Some((pointer, kind)) => {
                let mut stored = kind.split(entry.value).0.to_vec();
                pointer.encode_to(&mut stored);
                entry.with_value(kind, &stored).encode_to(&mut payload);
            }
            None => entry.encode_to(&mut payload),
        }
    }
    let mut logged = Frame::new();
    logged.push(&payload, frame.count());
    logged
}
