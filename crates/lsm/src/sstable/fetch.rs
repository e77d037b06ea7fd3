//! [`Fetch`]: the blocks that lookups have missed in memory, and later their bytes.
//!
//! A lookup that misses names its block. The caller reads the named blocks in any way, and repeats the
//! lookup with them at hand. Only the search in memory is repeated. The lookup keeps no view or position
//! meanwhile, so it sees the latest state, and the caller can release its locks while it waits.
//!
//! # Invariants
//! - `fetch-1`: a fetched block is used only in place of the same range of the same open file. Files are
//!   immutable, so a fetch never changes the result of a lookup.
//! - `fetch-2`: a fetch has a bounded size and number of rounds, and never names a failed block again.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::mem;
use std::sync::Arc;

use ringwood_env::{DiskFile, FileRead, has_io_uring, read_together};

/// The limit on the total size of the blocks of one fetch, in bytes.
const LEN_MAX: usize = 1 << 20;
/// A block counts as at least this many bytes, which bounds the number of blocks.
const BLOCK_LEN_MIN: usize = 2 << 10;
/// One lookup may need filter partitions, an index partition, a data block and a value, one after another.
const ROUNDS_MAX: u8 = 6;

thread_local! {
    /// The fetch whose attempt runs on this thread.
    static CURRENT: RefCell<Option<Fetch>> = const { RefCell::new(None) };
    static PROBES: Cell<Probes> = const { Cell::new(Probes { misses: 0, skipped: 0 }) };
}

/// Lets point lookups use the disk without blocking their thread.
///
/// Run lookups with [`ReadTier::Memory`](crate::ReadTier::Memory) inside [`attempt`](Self::attempt). Those
/// that fail with [`Error::WouldBlock`](crate::Error::WouldBlock) leave [reads](Self::take_reads). Perform
/// these, for example on a [`ReadRing`](ringwood_env::ReadRing), [`supply`](Self::supply) them, and attempt
/// again.
///
/// A lookup that fails and leaves no reads needs [`ReadTier::Disk`](crate::ReadTier::Disk). That happens
/// if a table is not open yet, a read has failed, a block exceeds 64 KiB, or the fetch has reached 1 MiB or
/// six rounds.
///
/// ```
/// use ringwood_lsm::{Db, Durability, Error, Fetch, KeyspaceOptions, Options, ReadOptions, ReadTier};
///
/// # fn main() -> ringwood_lsm::Result<()> {
/// # let directory = tempfile::tempdir().unwrap();
/// # let db = Db::open(Options::new(directory.path()))?;
/// # let users = db.create_keyspace("users", KeyspaceOptions::default())?;
/// # users.put(b"ada", b"mathematician", Durability::Synced)?;
/// # db.flush()?;
/// let memory = ReadOptions { tier: ReadTier::Memory, ..ReadOptions::default() };
/// let mut fetch = Fetch::default();
/// let found = loop {
///     match fetch.attempt(|| users.get_with(b"ada", &memory)) {
///         Err(Error::WouldBlock) if fetch.has_reads() => {
///             // A server would pass the reads to its event loop here.
///             let reads = ringwood_env::read_together(fetch.take_reads());
///             fetch.supply(reads);
///         }
///         Err(Error::WouldBlock) => break users.get_with(b"ada", &ReadOptions::default())?,
///         found => break found?,
///     }
/// };
/// assert_eq!(found.unwrap().value, b"mathematician");
/// # db.close()
/// # }
/// ```
#[derive(Debug, Default)]
pub struct Fetch(Option<Box<Blocks>>);

#[derive(Debug, Default)]
struct Blocks {
    wanted: Vec<FileRead>,
    supplied: Vec<FileRead>,
    /// The size of all blocks that were named.
    len: usize,
    rounds: u8,
}

/// Ends an attempt, also after a panic.
struct Attempt<'a> {
    fetch: &'a mut Fetch,
    outer: Option<Fetch>,
}

impl Fetch {
    /// Runs `lookups`. Those on this thread use the supplied blocks, and name the blocks that they miss.
    #[inline]
    pub fn attempt<T>(&mut self, lookups: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(Some(mem::take(self)));
        let _attempt = Attempt { fetch: self, outer };
        lookups()
    }

    /// Attempts `lookups` and [waits](Self::wait) for their reads, until they name no further block.
    pub fn repeat(mut lookups: impl FnMut()) {
        let mut fetch = Self::default();
        fetch.attempt(&mut lookups);
        while fetch.wait() {
            fetch.attempt(&mut lookups);
        }
    }

    /// Returns whether lookups have named blocks that are not taken yet.
    #[inline]
    #[must_use]
    pub fn has_reads(&self) -> bool {
        !self.reads().is_empty()
    }

    /// Returns the reads that [`take_reads`](Self::take_reads) would remove.
    #[inline]
    #[must_use]
    pub fn reads(&self) -> &[FileRead] {
        self.0.as_ref().map_or(&[], |blocks| &blocks.wanted)
    }

    /// Removes the reads of the named blocks, which starts a round. The caller may also drop them.
    pub fn take_reads(&mut self) -> Vec<FileRead> {
        let blocks = self.0.as_mut().filter(|blocks| !blocks.wanted.is_empty());
        blocks.map_or_else(Vec::new, |blocks| {
            blocks.rounds += 1;
            mem::take(&mut blocks.wanted)
        })
    }

    /// Takes back reads that were performed, in any order and whether or not they succeeded.
    pub fn supply(&mut self, mut reads: Vec<FileRead>) {
        if let Some(blocks) = &mut self.0 {
            reads.append(&mut blocks.supplied);
            blocks.supplied = reads;
        }
    }

    /// Performs the reads together, and blocks until they have ended. Returns whether there were any.
    pub fn wait(&mut self) -> bool {
        let has_reads = self.has_reads();
        if has_reads {
            let reads = read_together(self.take_reads());
            self.supply(reads);
        }
        has_reads
    }

    /// Returns the approximate memory of all named blocks once they are read, in bytes.
    #[must_use]
    pub fn memory_needed(&self) -> usize {
        self.0.as_ref().map_or(0, |blocks| blocks.len)
    }

    fn rounds(&self) -> u8 {
        self.0.as_ref().map_or(0, |blocks| blocks.rounds)
    }

    /// INVARIANT fetch-1: returns the read of a block that was named before.
    fn find(&self, file: &Arc<dyn DiskFile>, offset: u64, len: usize) -> Option<&FileRead> {
        let blocks = self.0.as_ref()?;
        let mut known = blocks.supplied.iter().chain(&blocks.wanted);
        known.find(|read| read.is_for(file, offset, len))
    }

    fn probe_or_name(
        &mut self,
        file: &Arc<dyn DiskFile>,
        offset: u64,
        len: usize,
    ) -> Option<Vec<u8>> {
        let total = self.memory_needed() + len.max(BLOCK_LEN_MIN);
        // INVARIANT fetch-2
        if total > LEN_MAX || self.rounds() >= ROUNDS_MAX {
            return probe(&**file, offset, len);
        }
        // A later round must find the blocks that the first one has found in the page cache.
        let cached = if self.rounds() == 0 {
            probe_if_promising(&**file, offset, len)
        } else {
            probe(&**file, offset, len)
        };
        if cached.is_none() {
            let blocks = self.0.get_or_insert_default();
            let read = FileRead::new(Arc::clone(file), offset, len);
            blocks.wanted.push(read);
            blocks.len = total;
        }
        cached
    }
}

impl Drop for Attempt<'_> {
    #[inline]
    fn drop(&mut self) {
        *self.fetch = CURRENT.replace(self.outer.take()).unwrap_or_default();
    }
}

/// Passes a block from the current fetch or from the page cache to `take`. Otherwise the fetch names the
/// block, if it can.
pub(crate) fn read_without_waiting<T>(
    file: &Arc<dyn DiskFile>,
    offset: u64,
    len: usize,
    take: impl FnOnce(Cow<'_, [u8]>) -> T,
) -> Option<T> {
    CURRENT.with_borrow_mut(|current| {
        let block = match current {
            Some(fetch) => match fetch.find(file, offset, len) {
                Some(read) => read.bytes()?.into(),
                None => fetch.probe_or_name(file, offset, len)?.into(),
            },
            None => probe(&**file, offset, len)?.into(),
        };
        Some(take(block))
    })
}

/// Returns whether the current attempt follows a round of reads.
pub(crate) fn is_resumed() -> bool {
    CURRENT.with_borrow(|current| current.as_ref().is_some_and(|fetch| fetch.rounds() > 0))
}

fn probe(file: &dyn DiskFile, offset: u64, len: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; len];
    file.read_cached_at(&mut bytes, offset).then_some(bytes)
}

/// The recent probes of the page cache on one thread.
#[derive(Clone, Copy)]
struct Probes {
    /// Grows if more than two of three probes miss.
    misses: u8,
    skipped: u8,
}

/// A probe that misses makes the kernel start that read alone, which costs more than its part of a ring's
/// submission. While most probes miss, this therefore makes only one in 16.
fn probe_if_promising(file: &dyn DiskFile, offset: u64, len: usize) -> Option<Vec<u8>> {
    const MISSES_MAX: u8 = 16;
    const SKIPS_MAX: u8 = 15;
    let Probes { misses, skipped } = PROBES.get();
    if misses > MISSES_MAX / 2
        && skipped < SKIPS_MAX
        && file.locate(offset, len).is_some()
        && has_io_uring()
    {
        let skipped = skipped + 1;
        PROBES.set(Probes { misses, skipped });
        return None;
    }
    let cached = probe(file, offset, len);
    let misses = match cached {
        Some(_) => misses.saturating_sub(2),
        None => MISSES_MAX.min(misses + 1),
    };
    PROBES.set(Probes { misses, skipped: 0 });
    cached
}
