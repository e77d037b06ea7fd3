//! The table cache: keeps tables and value logs open, within limits on file descriptors and memory.
//! Filters take most of that memory.
//!
//! Each file holds its own reader, so finding it takes one atomic load and no lock. The cache only
//! tracks which files are open, and closes unused ones with the CLOCK algorithm.

pub(crate) mod values;

use std::collections::VecDeque;
use std::fmt;
use std::ops::{Deref, Range};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use arc_swap::Guard;
use ringwood_env::Disk;

use crate::cache::BlockCache;
use crate::cursor::{BlockRead, ReadTier};
use crate::error::{Error, Result};
use crate::files::{FileNumber, table_path, value_log_path};
use crate::iter::Run;
use crate::manifest::{FileMeta, LiveFile, SortedRun, Table, ValueLog};
use crate::memory::budget::{Consumer, MemoryBudget, Reservation};
use crate::sstable::{Block, TableCursor, TableMeta, TableReader, ValueLogReader};
use crate::suspects::Suspects;
use crate::util::locks::lock;

/// Opens tables on first use, and closes the least recently used when too many are open.
pub(crate) struct TableCache {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    blocks: Arc<BlockCache<Block>>,
    limits: Limits,
    opened: Mutex<Opened>,
    pub(crate) suspects: Arc<Suspects>,
}

/// Keeps a reader open. Hold it only for one read: these guards become slower if a thread holds
/// many.
pub(crate) struct OpenFile<R>(Guard<Option<Arc<R>>>);

impl<R> Deref for OpenFile<R> {
    type Target = Arc<R>;

    #[inline]
    fn deref(&self) -> &Arc<R> {
        self.0.as_ref().expect("made of one that is there")
    }
}

/// A table or a value log.
trait Close: Send + Sync {
    fn number(&self) -> FileNumber;
    fn close(&self);
    fn close_if_unused(&self) -> bool;
}

impl<M: FileMeta> Close for LiveFile<M> {
    fn number(&self) -> FileNumber {
        self.name().number()
    }

    fn close(&self) {
        Self::close(self);
    }

    fn close_if_unused(&self) -> bool {
        Self::close_if_unused(self)
    }
}

#[derive(Clone, Copy, Debug)]
struct Limits {
    tables: usize,
    bytes: usize,
}

struct Opened {
    /// The open files in CLOCK order, with their memory use. A deleted file counts until the hand
    /// reaches it.
    ring: VecDeque<(Weak<dyn Close>, usize)>,
    memory: Reservation,
}

impl TableCache {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        directory: &Path,
        blocks: Arc<BlockCache<Block>>,
        budget: &Arc<MemoryBudget>,
        open_max: usize,
    ) -> Arc<Self> {
        let memory = budget.reserve(Consumer::OpenTables, 0);
        Arc::new(Self {
            disk,
            directory: directory.to_owned(),
            suspects: Arc::default(),
            blocks,
            limits: Limits {
                tables: open_max,
                bytes: budget.total() / 2,
            },
            opened: Mutex::new(Opened {
                ring: VecDeque::new(),
                memory,
            }),
        })
    }

    /// Returns the reader of `table`, opening the table if necessary.
    ///
    /// # Errors
    /// [`Error::WouldBlock`] if the table is not open and `tier` is memory, or an error of
    /// [`TableReader::open`]. Other tables remain readable.
    #[inline]
    pub(crate) fn reader(
        &self,
        table: &Arc<Table>,
        tier: ReadTier,
    ) -> Result<OpenFile<TableReader>> {
        self.reader_of(table, tier, || {
            let path = table_path(&self.directory, table.number);
            let blocks = Arc::clone(&self.blocks);
            let mut reader = TableReader::open(&*self.disk, &path, table.number, blocks)?;
            reader.check_not_foreign(table.meta())?;
            let unshared = Arc::get_mut(&mut reader).expect("the reader is new");
            unshared.report_to(&self.suspects);
            // Pinned filters may use half of the limit. The rest is for the memory that every open
            // table needs, because reopening a table costs far more than a filter in the block
            // cache.
            if lock(&self.opened).memory.bytes() + unshared.memory_used() > self.limits.bytes / 2 {
                unshared.leave_filter_to_cache();
            }
            reader.will_read_at_random();
            Ok((reader.memory_used(), reader))
        })
    }

    /// Opens a table and loads its filter. A failure is left to the first read, which reports it.
    pub(crate) fn preload(&self, table: &Arc<Table>) {
        if let Ok(reader) = self.reader(table, ReadTier::Disk) {
            let _ = reader.may_contain(0, ReadTier::Disk);
        }
    }

    /// Like [`TableCache::reader`], for a value log.
    #[inline]
    pub(crate) fn value_reader(
        &self,
        log: &Arc<ValueLog>,
        tier: ReadTier,
    ) -> Result<OpenFile<ValueLogReader>> {
        self.reader_of(log, tier, || {
            let path = value_log_path(&self.directory, log.number);
            let mut reader = ValueLogReader::open(&*self.disk, &path, log.number)?;
            reader.report_to(&self.suspects);
            Ok((
                size_of::<ValueLogReader>() + path.capacity(),
                Arc::new(reader),
            ))
        })
    }

    pub(crate) fn blocks(&self) -> &BlockCache<Block> {
        &self.blocks
    }

    /// Makes the cached blocks of a deleted file the first to be evicted.
    pub(crate) fn forget(&self, number: FileNumber) {
        self.blocks.remove_file(number);
    }

    /// Closes a file that was replaced by one with the same data. The next read opens the new one.
    pub(crate) fn close(&self, number: FileNumber) {
        let mut opened = lock(&self.opened);
        let Opened { ring, memory } = &mut *opened;
        ring.retain(|(file, bytes)| {
            let replaced = file.upgrade().filter(|file| file.number() == number);
            if let Some(file) = &replaced {
                file.close();
                memory.shrink(*bytes);
            }
            replaced.is_none()
        });
    }

    /// Releases the memory charged for files that are not in any version.
    pub(crate) fn forget_dead(&self) {
        let mut opened = lock(&self.opened);
        let Opened { ring, memory } = &mut *opened;
        ring.retain(|(table, bytes)| {
            let alive = table.strong_count() > 0;
            if !alive {
                memory.shrink(*bytes);
            }
            alive
        });
    }

    /// Closes half of the open files, least recently used first. Returns whether any was closed.
    /// They are reopened on the next read.
    pub(crate) fn close_some(&self) -> bool {
        let mut opened = lock(&self.opened);
        let tables = opened.ring.len();
        // Two rounds suffice, because the first clears all reference bits.
        for _ in 0..2 * tables {
            if opened.ring.len() <= tables / 2 {
                break;
            }
            opened.close_one();
        }
        opened.ring.len() < tables
    }

    /// The maximum number of open files.
    pub(crate) fn open_max(&self) -> usize {
        self.limits.tables
    }

    /// The approximate number of open files.
    pub(crate) fn open_count(&self) -> usize {
        lock(&self.opened).ring.len()
    }

    /// Returns the file's reader. `open` creates one and returns it with its memory use.
    #[inline]
    fn reader_of<M: FileMeta>(
        &self,
        file: &Arc<LiveFile<M>>,
        tier: ReadTier,
        open: impl FnOnce() -> Result<(usize, Arc<M::Reader>)>,
    ) -> Result<OpenFile<M::Reader>> {
        let reader = file.reader();
        match tier {
            _ if reader.is_some() => Ok(OpenFile(reader)),
            ReadTier::Memory => Err(Error::WouldBlock),
            ReadTier::Disk => Ok(OpenFile(Guard::from_inner(Some(self.open(file, open)?)))),
        }
    }

    #[cold]
    fn open<M: FileMeta>(
        &self,
        file: &Arc<LiveFile<M>>,
        open: impl FnOnce() -> Result<(usize, Arc<M::Reader>)>,
    ) -> Result<Arc<M::Reader>> {
        let (memory, reader) = open().inspect_err(|_| self.suspects.add(file.name().number()))?;
        // If two threads open the same file concurrently, the second uses the first one's reader.
        if let Some(first) = file.set_reader(&reader) {
            return Ok(first);
        }
        let mut opened = lock(&self.opened);
        opened
            .ring
            .push_back((Arc::<LiveFile<M>>::downgrade(file), memory));
        opened.memory.grow(memory);
        opened.close_beyond(self.limits);
        Ok(reader)
    }
}

impl Opened {
    /// Closes files, least recently used first, until the cache is within `limits`.
    fn close_beyond(&mut self, limits: Limits) {
        // Always keep one file, however large: the newest is about to be read.
        while self.ring.len() > 1
            && (self.ring.len() > limits.tables || self.memory.bytes() > limits.bytes)
        {
            self.close_one();
        }
    }

    /// Closes the file at the clock hand, or gives it a second chance if it was used.
    fn close_one(&mut self) {
        let Some((table, memory)) = self.ring.pop_front() else {
            return;
        };
        match table.upgrade() {
            Some(table) if !table.close_if_unused() => {
                self.ring.push_back((Arc::downgrade(&table), memory));
            }
            _ => self.memory.shrink(memory),
        }
    }
}

impl fmt::Debug for TableCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableCache")
            .field("open", &self.open_count())
            .finish_non_exhaustive()
    }
}

/// The tables of a sorted run, as the input of a level cursor.
#[derive(Debug)]
pub(crate) struct TableRun {
    pub(crate) run: Arc<SortedRun>,
    /// The indexes of the tables to read.
    pub(crate) positions: Range<usize>,
    pub(crate) cache: Arc<TableCache>,
    pub(crate) read: BlockRead,
}

impl Run for TableRun {
    type Table = Arc<Table>;
    type Cursor = TableCursor;

    fn tables(&self) -> &[Arc<Table>] {
        &self.run.tables()[self.positions.clone()]
    }

    fn meta(table: &Arc<Table>) -> &TableMeta {
        table.meta()
    }

    fn open(&self, table: &Arc<Table>) -> Result<TableCursor> {
        Ok(self.cache.reader(table, self.read.tier)?.cursor(self.read))
    }
}
