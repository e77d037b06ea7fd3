//! Creates the output files of a flush or compaction, and removes them if it fails.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use ringwood_env::{Disk, UnixMillis};

use super::output::{NewTable, NewTables};
use crate::error::{Error, Result};
use crate::files::{DataFile, FileNumber};
use crate::key::InternalKey;
use crate::range_tombstone::RangeTombstone;
use crate::sstable::{TableMeta, TableOptions, TableWriter, ValueLogWriter};

/// Creates tables and value logs with consecutive calls to `next_number`.
pub(crate) struct TableFiles<N> {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    options: TableOptions,
    created_at: UnixMillis,
    next_number: N,
    made: Vec<DataFile>,
}

impl<N: FnMut() -> FileNumber> TableFiles<N> {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        options: TableOptions,
        created_at: UnixMillis,
        next_number: N,
    ) -> Self {
        Self {
            disk,
            directory,
            options,
            created_at,
            next_number,
            made: Vec::new(),
        }
    }

    pub(super) fn create_value_log(&mut self) -> Result<ValueLogWriter> {
        let (number, path) = self.name(DataFile::ValueLog);
        ValueLogWriter::create(&*self.disk, &path, number, self.options.compression)
    }

    /// Makes the directory entries of the files created so far durable.
    pub(super) fn sync_names(&self) -> Result<()> {
        let synced = self.disk.sync_dir(&self.directory);
        synced.map_err(|error| Error::io("sync", &self.directory, error))
    }

    pub(super) fn take_names(&mut self) -> Vec<DataFile> {
        std::mem::take(&mut self.made)
    }

    fn name(&mut self, kind: fn(FileNumber) -> DataFile) -> (FileNumber, PathBuf) {
        let file = kind((self.next_number)());
        self.made.push(file);
        (file.number(), file.path(&self.directory))
    }
}

impl<N: FnMut() -> FileNumber> NewTables for TableFiles<N> {
    type Table = TableWriter;

    fn create(&mut self) -> Result<TableWriter> {
        let (number, path) = self.name(DataFile::Table);
        let disk = Arc::clone(&self.disk);
        TableWriter::create(disk, &path, number, self.options.clone(), self.created_at)
    }

    fn abandon(&mut self) {
        for file in self.made.drain(..) {
            let path = file.path(&self.directory);
            match self.disk.remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    // No manifest lists the file, so the next open removes it.
                    tracing::warn!(path = %path.display(), %error, "cannot remove an abandoned file");
                }
                _ => {}
            }
        }
    }
}

impl NewTable for TableWriter {
    fn add(&mut self, key: InternalKey<'_>, value: &[u8]) -> Result<()> {
        Self::add(self, key, value)
    }

    fn add_range_tombstone(&mut self, tombstone: &RangeTombstone) -> Result<()> {
        Self::add_range_tombstone(self, tombstone);
        Ok(())
    }

    fn estimated_len(&self) -> u64 {
        Self::estimated_len(self)
    }

    fn weight(&self) -> u64 {
        self.estimated_len() + self.referenced_len()
    }

    fn finish(self) -> Result<TableMeta> {
        Self::finish(self)
    }
}

#[cfg(test)]
mod tests {
    use ringwood_env::FaultyDisk;
    use ringwood_env::faulty::{Class, Failure, Fault, FaultPlan};

    use super::*;
    use crate::batch::KeyspaceNumber;
    use crate::compaction::job::{Compacted, Compaction};
    use crate::compaction::output::{Boundary, Cuts};
    use crate::compaction::retain::Retention;
    use crate::compaction::testing::{NOT_CANCELLED, Shelf, no_limit};
    use crate::files::table_path;
    use crate::key::{Kind, SeqNo};
    use crate::memtable::Memtable;
    use crate::options::KeyspaceOptions;
    use crate::sstable::TableOwner;
    use crate::util::rate_limiter::IoPriority;

    /// Returns a memtable with 100 puts, a delete, and a range delete that ends after the last key.
    fn memtable() -> Arc<Memtable> {
        let memtable = Memtable::new();
        for n in 1..=100 {
            let user = format!("key {n:03}");
            memtable.insert(
                InternalKey::new(user.as_bytes(), SeqNo::new(n), Kind::Put),
                &[7; 100],
            );
        }
        memtable.insert(
            InternalKey::new(b"key 050", SeqNo::new(101), Kind::Delete),
            b"",
        );
        memtable.insert(
            InternalKey::new(b"key 090", SeqNo::new(102), Kind::RangeDelete),
            b"z",
        );
        memtable
    }

    fn flush(tables: impl NewTables) -> Result<Option<Compacted>> {
        let memtable = memtable();
        let flush = Compaction {
            inputs: memtable.cursor(),
            tombstones: memtable.range_tombstones(),
            retention: Retention {
                snapshots: vec![SeqNo::new(102)],
                held_after: SeqNo::MAX,
                older_below: &|_, _| true,
                expiry_filter: None,
                now: 0,
                recent: None,
            },
            cuts: Cuts {
                boundaries: ["key 030", "key 060"]
                    .map(|key| Boundary {
                        starts_column: false,
                        key: key.into(),
                        len: 1,
                    })
                    .into(),
                overlap_max: 0,
                ..Cuts::beside(u64::MAX, [])
            },
            io_priority: IoPriority::Flush,
            tables,
            rate: &no_limit(),
            cancelled: &NOT_CANCELLED,
        };
        flush.run()
    }

    fn table_files(disk: &Arc<FaultyDisk>) -> TableFiles<impl FnMut() -> FileNumber> {
        let directory = PathBuf::from("/store");
        disk.create_dir_all(&directory).unwrap();
        let owner = TableOwner {
            id: KeyspaceNumber(0),
            name: "data".into(),
        };
        let options = TableOptions::new(owner, &KeyspaceOptions::default(), false);
        let mut last = 0;
        let next_number = move || {
            last += 1;
            FileNumber::new(last)
        };
        TableFiles::new(
            Arc::clone(disk) as Arc<dyn Disk>,
            directory,
            options,
            5,
            next_number,
        )
    }

    #[test]
    fn table_files_match_the_in_memory_model() {
        let disk = Arc::new(FaultyDisk::new(1));
        let made = flush(table_files(&disk)).unwrap().unwrap().tables;
        let modelled = flush(Shelf::default().maker()).unwrap().unwrap().tables;
        assert_eq!(made.len(), 3);
        for (file, model) in made.iter().zip(&modelled) {
            assert_eq!(
                (&file.smallest, &file.largest),
                (&model.smallest, &model.largest)
            );
            assert_eq!(
                (file.first_seq, file.last_seq),
                (model.first_seq, model.last_seq)
            );
            assert_eq!((file.entries, file.deletes), (model.entries, model.deletes));
            assert_eq!(file.range_deletes, model.range_deletes);
            let path = table_path(std::path::Path::new("/store"), file.number);
            assert_eq!(disk.file_len(&path).unwrap(), file.len);
        }
    }

    // job-1
    #[test]
    fn no_file_is_left_when_any_operation_fails() {
        let fails_at = |n| {
            let disk = Arc::new(FaultyDisk::new(1));
            let files = table_files(&disk);
            disk.set_plan(FaultPlan::fail(Failure::once(Class::Any, n, Fault::Io)));
            let failed = flush(files).is_err();
            let left = disk
                .paths()
                .iter()
                .filter(|path| path.ends_with(".sst"))
                .count();
            assert_eq!(left, if failed { 0 } else { 3 }, "operation {n} failed");
            failed
        };
        let failed = (1..).take_while(|&n| fails_at(n)).count();
        assert!(failed >= 3 * 3, "create, write and sync of three files");
    }
}
