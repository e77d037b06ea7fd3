//! The [`Cursor`] trait, the common interface of memtables, blocks, tables, levels and merges, and
//! the options for reading their blocks.

use crate::error::Result;
use crate::key::{InternalKey, SeqNo};
use crate::memory::slice::Slice;

/// Whether a read may block on disk I/O.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadTier {
    /// Read only from memory, or fail with [`Error::WouldBlock`](crate::Error::WouldBlock). A point
    /// lookup also uses the operating system's page cache, and the blocks of a [`Fetch`](crate::Fetch).
    Memory,
    /// Read from disk if necessary.
    #[default]
    Disk,
}

/// A position in a sorted sequence of entries.
///
/// A failed move leaves the cursor invalid, and the caller may seek again. Stepping or reading an
/// invalid cursor is a bug in the caller; it panics or does nothing.
pub(crate) trait Cursor: Send {
    /// Whether the cursor is positioned at an entry.
    fn valid(&self) -> bool;

    /// Moves to the first entry.
    fn seek_to_first(&mut self) -> Result<()>;

    /// Moves to the last entry.
    fn seek_to_last(&mut self) -> Result<()>;

    /// Moves to the first entry at or after `target`.
    fn seek(&mut self, target: InternalKey<'_>) -> Result<()>;

    /// Moves to the last entry at or before `target`.
    fn seek_back(&mut self, target: InternalKey<'_>) -> Result<()>;

    /// Moves to the next entry.
    fn next(&mut self) -> Result<()>;

    /// Moves to the previous entry.
    fn prev(&mut self) -> Result<()>;

    /// Optionally skips entries that sort before `target` and are older than `seq`. Never skips
    /// other entries and never passes `target`. The default does not move.
    fn skip_older(&mut self, _seq: SeqNo, _target: InternalKey<'_>) -> Result<()> {
        Ok(())
    }

    /// Like [`Cursor::skip_older`], but moves backwards over entries that sort after `target`.
    fn skip_older_back(&mut self, _seq: SeqNo, _target: InternalKey<'_>) -> Result<()> {
        Ok(())
    }

    /// Optionally prepares for seeks to these user keys. Does not move.
    fn prefetch_seeks(&self, _keys: &[&[u8]]) {}

    /// The entry's key.
    fn key(&self) -> InternalKey<'_>;

    /// The entry's stored value. An expiring value starts with its expiry time.
    fn value(&self) -> &[u8];

    /// The stored value as a [`Slice`] that can outlive the cursor.
    fn pin_value(&self) -> Slice;
}

impl<C: Cursor + ?Sized> Cursor for Box<C> {
    fn valid(&self) -> bool {
        (**self).valid()
    }
    fn seek_to_first(&mut self) -> Result<()> {
        (**self).seek_to_first()
    }
    fn seek_to_last(&mut self) -> Result<()> {
        (**self).seek_to_last()
    }
    fn seek(&mut self, target: InternalKey<'_>) -> Result<()> {
        (**self).seek(target)
    }
    fn seek_back(&mut self, target: InternalKey<'_>) -> Result<()> {
        (**self).seek_back(target)
    }
    fn next(&mut self) -> Result<()> {
        (**self).next()
    }
    fn prev(&mut self) -> Result<()> {
        (**self).prev()
    }
    fn skip_older(&mut self, seq: SeqNo, target: InternalKey<'_>) -> Result<()> {
        (**self).skip_older(seq, target)
    }
    fn skip_older_back(&mut self, seq: SeqNo, target: InternalKey<'_>) -> Result<()> {
        (**self).skip_older_back(seq, target)
    }
    fn prefetch_seeks(&self, keys: &[&[u8]]) {
        (**self).prefetch_seeks(keys);
    }
    fn key(&self) -> InternalKey<'_> {
        (**self).key()
    }
    fn value(&self) -> &[u8] {
        (**self).value()
    }
    fn pin_value(&self) -> Slice {
        (**self).pin_value()
    }
}

/// Resolves the value log pointers that a cursor yields.
pub(crate) trait Values: Send {
    /// Reads the value that an encoded pointer refers to.
    fn value(&mut self, pointer: &[u8]) -> Result<Slice>;
}

/// Options for reading blocks during a lookup or a scan.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockRead {
    pub(crate) tier: ReadTier,
    /// Whether to insert data blocks into the cache. Off for compactions and exports, which read
    /// each block once.
    pub(crate) fill_cache: bool,
    /// Bytes to read ahead during a sequential scan, bypassing the cache. 0 adapts to the access
    /// pattern.
    pub(crate) read_ahead: usize,
}

impl Default for BlockRead {
    fn default() -> Self {
        Self {
            tier: ReadTier::Disk,
            fill_cache: true,
            read_ahead: 0,
        }
    }
}
