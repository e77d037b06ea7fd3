//! From a pointer to its value: out of the cache, or out of a value log.

use std::path::Path;
use std::sync::Arc;

use crate::cache::{CacheKey, Priority};
use crate::cursor::{BlockRead, ReadTier, Values};
use crate::error::{Corruption, CorruptionKind, Error, Result};
use crate::files::FileNumber;
use crate::manifest::Version;
use crate::memory::slice::Slice;
use crate::sstable::{Block, Pointer, StoredValue, ValueLogReader, Window};
use crate::tables::{OpenFile, TableCache};

/// Logs of which a scan keeps what it has read ahead: more than lie side by side under one key.
const WINDOWS_MAX: usize = 64;

/// Reads values of a version.
#[derive(Clone, Copy)]
pub(crate) struct ValueReader<'a> {
    pub(crate) files: &'a TableCache,
    pub(crate) version: &'a Version,
    pub(crate) read: BlockRead,
}

impl ValueReader<'_> {
    /// One value by itself.
    pub(crate) fn get(self, pointer: &[u8]) -> Result<Slice> {
        let pointer = decode(pointer)?;
        self.cached_or(pointer, Priority::Data, |log| {
            log.read(self.read.tier, pointer)?.unpack()
        })
    }

    /// Asks the disk for a value that will be read. A hint: failures show then.
    pub(crate) fn prefetch(self, pointer: &[u8]) {
        if let Some(pointer) = Pointer::decode(pointer)
            && self.files.blocks().get(cache_key(pointer)).is_none()
            && let Ok(log) = self.open(pointer.log)
        {
            log.will_need(pointer.block);
        }
    }

    #[inline]
    fn cached_or(
        self,
        pointer: Pointer,
        priority: Priority,
        read: impl FnOnce(&ValueLogReader) -> Result<Block>,
    ) -> Result<Slice> {
        let cache = self.files.blocks();
        let key = cache_key(pointer);
        if let Some(block) = cache.get(key) {
            return block.into_value().ok_or_else(leads_nowhere);
        }
        let log = self.open(pointer.log)?;
        let block = read(&log)?;
        let block = if self.read.fill_cache {
            block.offer(cache, key, priority)
        } else {
            Arc::new(block)
        };
        block.into_value().ok_or_else(leads_nowhere)
    }

    fn open(self, log: FileNumber) -> Result<OpenFile<ValueLogReader>> {
        let usage = self
            .version
            .value_logs()
            .get(log)
            .ok_or_else(leads_nowhere)?;
        self.files.value_reader(&usage.log, self.read.tier)
    }
}

/// Reads values in the order of their keys, and so ahead in each log. Keeps the version's files.
pub(crate) struct ValueScan {
    files: Arc<TableCache>,
    version: Arc<Version>,
    read: BlockRead,
    windows: Windows,
}

impl ValueScan {
    pub(crate) fn new(files: Arc<TableCache>, version: Arc<Version>, read: BlockRead) -> Self {
        Self {
            files,
            version,
            read,
            windows: Windows::default(),
        }
    }

    /// Hands a value over as it is stored, past the cache.
    pub(crate) fn with_stored<T>(
        &mut self,
        pointer: Pointer,
        take: impl FnOnce(StoredValue<'_>) -> Result<T>,
    ) -> Result<T> {
        let (reader, windows) = self.parts();
        let log = reader.open(pointer.log)?;
        take(log.read_through(windows.of(pointer.log), pointer)?)
    }

    fn parts(&mut self) -> (ValueReader<'_>, &mut Windows) {
        let reader = ValueReader {
            files: &self.files,
            version: &self.version,
            read: self.read,
        };
        (reader, &mut self.windows)
    }
}

impl Values for ValueScan {
    fn value(&mut self, pointer: &[u8]) -> Result<Slice> {
        let pointer = decode(pointer)?;
        let (reader, windows) = self.parts();
        reader.cached_or(pointer, Priority::Scan, |log| {
            if reader.read.tier == ReadTier::Memory {
                return Err(Error::WouldBlock);
            }
            log.read_through(windows.of(pointer.log), pointer)?.unpack()
        })
    }
}

/// What was read ahead of the logs that were come upon last.
#[derive(Default)]
struct Windows(Vec<(FileNumber, Window)>);

impl Windows {
    fn of(&mut self, log: FileNumber) -> &mut Window {
        let known = self.0.iter().rposition(|(other, _)| *other == log);
        let at = known.unwrap_or_else(|| {
            if self.0.len() == WINDOWS_MAX {
                self.0.remove(0);
            }
            self.0.push((log, Window::default()));
            self.0.len() - 1
        });
        &mut self.0[at].1
    }
}

fn cache_key(pointer: Pointer) -> CacheKey {
    CacheKey {
        file: pointer.log,
        offset: pointer.block.offset,
    }
}

/// Reads the pointer of an entry.
#[inline]
pub(crate) fn decode(pointer: &[u8]) -> Result<Pointer> {
    Pointer::decode(pointer).ok_or_else(leads_nowhere)
}

/// A pointer that no writer of ours makes, in a block whose checksum matched. `verify` names the table.
#[cold]
fn leads_nowhere() -> Error {
    Corruption::new(
        Path::new("(a table's pointer to a value)"),
        0,
        CorruptionKind::Encoding,
    )
    .into()
}
