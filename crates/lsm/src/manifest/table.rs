//! A table or value log that exists, and its file's end.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::{ArcSwapOption, Guard};

use crate::files::DataFile;
use crate::sstable::{TableMeta, TableReader, ValueLogMeta, ValueLogReader};

pub(crate) type Table = LiveFile<TableMeta>;
pub(crate) type ValueLog = LiveFile<ValueLogMeta>;

/// What is known of a file that is not open.
pub(crate) trait FileMeta: Send + Sync + 'static {
    type Reader: Send + Sync;

    fn name(&self) -> DataFile;
}

impl FileMeta for TableMeta {
    type Reader = TableReader;

    fn name(&self) -> DataFile {
        DataFile::Table(self.number)
    }
}

impl FileMeta for ValueLogMeta {
    type Reader = ValueLogReader;

    fn name(&self) -> DataFile {
        DataFile::ValueLog(self.number)
    }
}

/// A file that some version names.
///
/// Versions share files; one may go when the manifest no longer names it and the last version that does is
/// dropped.
#[derive(Debug)]
pub(crate) struct LiveFile<M: FileMeta> {
    meta: Arc<M>,
    /// `None`: not open. Opened and closed by [`TableCache`](crate::tables::TableCache).
    reader: ArcSwapOption<M::Reader>,
    /// Whether the reader was asked for since the cache last looked.
    used: AtomicBool,
    obsolete: AtomicBool,
    obsolete_files: Arc<ObsoleteFiles>,
}

impl<M: FileMeta> LiveFile<M> {
    pub(crate) fn new(meta: Arc<M>, obsolete_files: Arc<ObsoleteFiles>) -> Arc<Self> {
        Arc::new(Self {
            meta,
            reader: ArcSwapOption::empty(),
            used: AtomicBool::new(false),
            obsolete: AtomicBool::new(false),
            obsolete_files,
        })
    }

    /// The reader, if the file is open. Its count is not touched: many read the same table at once.
    #[inline]
    pub(crate) fn reader(&self) -> Guard<Option<Arc<M::Reader>>> {
        let reader = self.reader.load();
        // Written only when it changes: the line stays shared between cores.
        if reader.is_some() && !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
        reader
    }

    /// Opens the file with `reader`, unless it is open: then its present reader is returned.
    pub(crate) fn set_reader(&self, reader: &Arc<M::Reader>) -> Option<Arc<M::Reader>> {
        let none: Option<Arc<M::Reader>> = None;
        let before = self
            .reader
            .compare_and_swap(&none, Some(Arc::clone(reader)));
        before.clone()
    }

    /// Closes the file, unless it was used since the last time this was asked; says whether it did.
    /// Who reads it at the moment goes on.
    pub(crate) fn close_if_unused(&self) -> bool {
        let unused = !self.used.swap(false, Ordering::Relaxed);
        if unused {
            self.reader.store(None);
        }
        unused
    }

    /// What the manifest knows of it.
    pub(crate) fn meta(&self) -> &Arc<M> {
        &self.meta
    }

    /// Says that the manifest durably no longer names the file: it goes with the last user.
    pub(crate) fn mark_obsolete(&self) {
        self.obsolete.store(true, Ordering::Release);
    }
}

impl<M: FileMeta> Deref for LiveFile<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.meta
    }
}

impl<M: FileMeta> Drop for LiveFile<M> {
    fn drop(&mut self) {
        if *self.obsolete.get_mut() {
            self.obsolete_files.push(self.meta.name());
        }
    }
}

/// Files that nobody uses any more, waiting for a background job to remove them.
#[derive(Debug, Default)]
pub(crate) struct ObsoleteFiles(Mutex<Vec<DataFile>>);

impl ObsoleteFiles {
    /// Takes the first few that wait. To remove a long file takes tens of milliseconds, and whoever does it may be
    /// wanted for a flush meanwhile.
    pub(crate) fn take(&self) -> Vec<DataFile> {
        const AT_ONCE: usize = 4;
        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let len = waiting.len().min(AT_ONCE);
        waiting.drain(..len).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        let waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.is_empty()
    }

    fn push(&self, file: DataFile) {
        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.push(file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::FileNumber;
    use crate::manifest::testing::meta;

    #[test]
    fn a_file_goes_with_the_last_user_of_an_obsolete_table() {
        let files = Arc::new(ObsoleteFiles::default());
        let table = |number| {
            let meta = meta(number, [b"a", b"b"], [1, 2]);
            Table::new(Arc::new(meta), Arc::clone(&files))
        };
        let (kept, removed) = (table(1), table(2));
        let reader = Arc::clone(&removed);
        removed.mark_obsolete();
        drop(removed);
        assert!(files.take().is_empty(), "a reader has it");
        drop(reader);
        drop(kept);
        assert_eq!(files.take(), [DataFile::Table(FileNumber::new(2))]);
        assert!(files.take().is_empty());
    }
}
