//! A store works on a `Disk` that implements only the required methods.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ringwood_env::{DirEntry, Disk, DiskFile, DiskLock, FaultyDisk, OpenMode};
use ringwood_lsm::{
    Batch, Db, Durability, Error, KeyspaceId, KeyspaceOptions, Options, TargetProblem,
};

use crate::store_kit::new_keyspace;

/// A disk that implements only the required methods.
#[derive(Debug)]
struct MinimalDisk(FaultyDisk);

impl Disk for MinimalDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(path, mode)
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }
    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.0.read_dir(path)
    }
    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.0.file_len(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.hard_link(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(path)
    }
    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.0.remove_dir(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.sync_dir(path)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.0.lock(path)
    }
    fn available_space(&self, path: &Path) -> io::Result<u64> {
        self.0.available_space(path)
    }
}

fn open(disk: &FaultyDisk, path: &str) -> Db {
    let mut options = Options::new(path);
    options.disk = Arc::new(MinimalDisk(disk.clone()));
    options.threads = 0;
    Db::open(options).unwrap()
}

#[test]
fn default_resolve_normalises_existing_paths() {
    let disk = MinimalDisk(FaultyDisk::new(1));
    disk.0.write_file("/a/b/file", []);
    let resolve = |path| disk.resolve(Path::new(path));
    assert_eq!(resolve("/a/./b/../b").unwrap(), Path::new("/a/b"));
    assert_eq!(resolve("/a/b/file").unwrap(), Path::new("/a/b/file"));
    assert!(resolve("a").unwrap().is_absolute());
    assert_eq!(resolve("/c").unwrap_err().kind(), io::ErrorKind::NotFound);
}

#[test]
fn checkpoints_work_on_a_disk_without_resolve() {
    let disk = FaultyDisk::new(1);
    let db = open(&disk, "/db");
    let options = KeyspaceOptions {
        table_len: 2 << 30,
        ..KeyspaceOptions::default()
    };
    let data = db.create_keyspace("data", options).unwrap();
    data.put(b"key", b"value", Durability::Synced).unwrap();

    assert!(matches!(
        db.checkpoint(Path::new("/db/../db/copy")),
        Err(Error::CheckpointTarget {
            problem: TargetProblem::InsideTheStore,
            ..
        })
    ));
    db.checkpoint(Path::new("/copy")).unwrap();
    let copy = open(&disk, "/copy").keyspace("data").unwrap();
    assert_eq!(copy.get(b"key").unwrap().unwrap(), b"value");
}

#[test]
fn default_keyspace_id_is_rejected_by_a_store() {
    let db = open(&FaultyDisk::new(1), "/db");
    new_keyspace(&db, "data");
    let mut batch = Batch::new();
    batch.put(KeyspaceId::default(), b"key", b"value").unwrap();
    let written = db.write(&batch, Durability::Synced);
    assert!(matches!(written, Err(Error::OfAnotherStore { .. })));
}
