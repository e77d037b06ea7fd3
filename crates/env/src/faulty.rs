//! [`FaultyDisk`]: an in-memory disk with deterministic fault injection, for crash testing.
//!
//! The disk tracks the visible and the durable state separately. Each file has durable bytes and a
//! list of changes since its last successful sync. Directory entries are tracked in the same way
//! until their directory is synced. A [crash](FaultyDisk::crash) randomly chooses which pending
//! changes survive, and a [`FaultPlan`] injects errors before that. All choices come from one seed,
//! so the same calls in the same order encounter the same faults.
//!
//! # Testing every crash point
//!
//! Run the workload once to count its operations. Then run it once per operation with a power
//! failure at that point, and check several possible outcomes of each crash:
//!
//! ```
//! use std::path::Path;
//! use ringwood_env::{CrashMode, Disk, FaultPlan, FaultyDisk, OpenMode};
//!
//! let workload = |disk: &FaultyDisk| -> std::io::Result<()> {
//!     let file = disk.open(Path::new("new"), OpenMode::CreateNew)?;
//!     file.write_at(b"complete", 0)?;
//!     file.sync()?;
//!     disk.rename(Path::new("new"), Path::new("name"))?;
//!     disk.sync_dir(Path::new(""))
//! };
//! let disk = FaultyDisk::new(1);
//! workload(&disk)?;
//! for n in 1..=disk.operations() {
//!     let disk = FaultyDisk::new(n);
//!     disk.set_plan(FaultPlan::crash_at(n));
//!     assert!(workload(&disk).is_err() && disk.is_crashed());
//!     for seed in 0..10 {
//!         let image = disk.image(seed);
//!         image.crash(CrashMode::Subset);
//!         if let Some(bytes) = image.read_file("name") {
//!             assert_eq!(bytes, b"complete");
//!         }
//!     }
//! }
//! # std::io::Result::Ok(())
//! ```
//!
//! # Simulating a killed process
//!
//! When a process is killed, the page cache survives and can show data that is not on disk
//! (`faulty-4`). To simulate this, let the next process open an [image](FaultyDisk::image) of the
//! disk without a [crash](FaultyDisk::crash). Later calls of the old process do not affect the
//! image. The power can then fail at a later point.
//!
//! ```
//! use std::path::Path;
//! use ringwood_env::faulty::{Class, Failure, Fault};
//! use ringwood_env::{CrashMode, Disk, FaultPlan, FaultyDisk, OpenMode};
//!
//! let disk = FaultyDisk::new(1);
//! let file = disk.open(Path::new("name"), OpenMode::CreateNew)?;
//! disk.sync_dir(Path::new(""))?;
//! disk.set_plan(FaultPlan::fail(Failure::once(Class::Syncs, 1, Fault::Io)));
//! file.write_at(b"lost", 0)?;
//! assert!(file.sync().is_err());
//!
//! let disk = disk.image(2);
//! let file = disk.open(Path::new("name"), OpenMode::Write)?;
//! let mut read = [0; 4];
//! file.read_at(&mut read, 0)?;
//! file.sync()?; // it has nothing to do
//! assert_eq!(&read, b"lost");
//! file.write_at(&read, 0)?;
//! file.sync()?;
//! disk.crash(CrashMode::LoseAll);
//! assert_eq!(disk.read_file("name").unwrap(), b"lost");
//! # std::io::Result::Ok(())
//! ```
//!
//! # Model
//!
//! Every call of [`Disk`](crate::Disk) and [`DiskFile`](crate::DiskFile) counts as an operation,
//! except `len`, hints, closing and unlocking.
//!
//! The call during which the power fails reaches the page cache and is pending like any other
//! change. A direct write may be torn, and a sync has no effect.
//!
//! All paths start at a root that always exists, so `/a`, `a` and `./a` are the same file.
//!
//! # Invariants
//! - `faulty-1`: bytes that were synced successfully, or written through
//!   [`DirectSync`](crate::OpenMode::DirectSync), survive every crash unless they are overwritten
//!   or truncated.
//! - `faulty-2`: names whose directory was synced successfully survive every crash unless they are
//!   changed, provided that the directory's own name survives.
//! - `faulty-3`: a sector (512 bytes) is either old or new, never a mixture.
//! - `faulty-4`: a failed sync leaves nothing pending. The bytes that it did not save are lost in
//!   the next crash, although reads still return them and later syncs return `Ok`.

mod calls;
mod inode;
mod machine;
mod names;
mod plan;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use inode::Inode;
use machine::Machine;
pub use machine::is_crash;
use names::Node;
use plan::plain;
pub use plan::{
    BadSector, Class, CrashMode, Delay, Failure, Fault, FaultPlan, Operation, TraceEntry,
};

/// An in-memory disk that injects faults; see the [module documentation](self). Clones share the
/// same disk.
#[derive(Clone)]
pub struct FaultyDisk {
    shared: Arc<Shared>,
}

type DelayHook = Arc<dyn Fn(Duration) + Send + Sync>;

struct Shared {
    machine: Mutex<Machine>,
    on_delay: RwLock<Option<DelayHook>>,
}

impl Shared {
    fn new(machine: Machine) -> Arc<Self> {
        Arc::new(Self {
            machine: Mutex::new(machine),
            on_delay: RwLock::new(None),
        })
    }

    /// Ignores poisoning, so that a second panic does not hide the cause of a failed test.
    fn machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait(&self, delay: Duration) {
        let hook = self.on_delay.read();
        let hook = hook.unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(hook) = hook {
            hook(delay);
        }
    }
}

impl fmt::Debug for FaultyDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultyDisk")
            .field("operations", &self.operations())
            .field("is_crashed", &self.is_crashed())
            .field("paths", &self.paths())
            .finish()
    }
}

/// Fault injection and tracing.
impl FaultyDisk {
    /// Creates an empty disk with no planned faults.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            shared: Shared::new(Machine::new(seed)),
        }
    }

    /// Returns an independent disk with the same durable and pending contents and a new seed.
    ///
    /// The image is crashed if this disk is. It has no open files, no fault plan and an operation
    /// count of zero. It is cheap, because the contents are copied on write.
    #[must_use]
    pub fn image(&self, seed: u64) -> Self {
        Self {
            shared: Shared::new(self.shared.machine().image(seed)),
        }
    }

    /// Like [`image`](Self::image), but simulates a file-by-file copy: each file gets a new
    /// [identity](crate::DiskLock::identity).
    #[must_use]
    pub fn copied(&self, seed: u64) -> Self {
        let copy = self.image(seed);
        copy.shared.machine().medium = seed << 32;
        copy
    }

    /// Replaces the fault plan and restarts the plan's call counts.
    pub fn set_plan(&self, plan: FaultPlan) {
        self.shared.machine().set_plan(plan);
    }

    /// Sets the hook that receives the duration of each delayed operation. It runs after the
    /// operation with no lock held, and can advance a clock or sleep.
    pub fn on_delay(&self, hook: impl Fn(Duration) + Send + Sync + 'static) {
        let slot = self.shared.on_delay.write();
        *slot.unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(hook));
    }

    /// Limits the total size of all files, in bytes. `None` removes the limit. Existing data is
    /// kept.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.shared.machine().capacity = bytes;
    }

    /// Sets whether an overwrite needs free space, as it does on btrfs and ZFS. The default is `false`.
    pub fn set_copy_on_write(&self, is_copy_on_write: bool) {
        self.shared.machine().is_copy_on_write = is_copy_on_write;
    }

    /// Like [`set_capacity`](Self::set_capacity), but simulates a user quota:
    /// [`available_space`](crate::Disk::available_space) does not reflect the limit.
    pub fn set_quota(&self, bytes: Option<u64>) {
        self.shared.machine().quota = bytes;
    }

    /// Makes this disk keep the [note](crate::DiskLock::note) of its lock file, even in a crash. By
    /// default it keeps none, which is the worst outcome of a power failure.
    pub fn keep_lock_note(&self) {
        self.shared.machine().lock_note.get_or_insert(0);
    }

    /// Sets whether opening with [`DirectSync`](crate::OpenMode::DirectSync) fails with
    /// `Unsupported`, as on some file systems. Open files are unaffected.
    pub fn refuse_direct(&self, refuses: bool) {
        self.shared.machine().refuses_direct = refuses;
    }

    /// Simulates a power failure and a reboot.
    ///
    /// Chooses which unsynced changes survive, releases all locks, and ends a planned power
    /// failure. Calls on files opened earlier fail and are not counted. The rest of the plan
    /// remains in effect.
    pub fn crash(&self, mode: CrashMode) {
        self.shared.machine().crash(mode);
    }

    /// Returns whether a planned power failure has occurred. Every call then fails until
    /// [`crash`](Self::crash).
    #[must_use]
    pub fn is_crashed(&self) -> bool {
        self.shared.machine().is_crashed()
    }

    /// Returns the number of operations since the disk was created.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.shared.machine().operations
    }

    /// Returns the most recent operations, at most 256, oldest first.
    #[must_use]
    pub fn trace(&self) -> Vec<TraceEntry> {
        self.shared.machine().trace.iter().cloned().collect()
    }
}

/// Direct access for tests. These calls bypass all faults, are not counted, and work while the
/// power is off.
impl FaultyDisk {
    /// Returns the sorted paths of all files.
    #[must_use]
    pub fn paths(&self) -> Vec<String> {
        let paths = self.shared.machine().names.paths();
        paths.into_iter().map(|(path, _)| path).collect()
    }

    /// Returns a file's visible contents, or `None` if it does not exist.
    #[must_use]
    pub fn read_file(&self, path: impl AsRef<Path>) -> Option<Vec<u8>> {
        let machine = self.shared.machine();
        let inode = machine.names.file(&plain(path.as_ref())).ok()?;
        Some(machine.inodes[&inode].bytes().to_vec())
    }

    /// Durably creates or replaces a file, along with any missing directories.
    ///
    /// # Panics
    /// If `path` is a directory, or one of its parents is a file.
    pub fn write_file(&self, path: impl AsRef<Path>, bytes: impl Into<Vec<u8>>) {
        let path = &plain(path.as_ref());
        let mut machine = self.shared.machine();
        let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
        let made = machine.names.create_dir_all(parent);
        made.expect("the path leads through directories");
        let key = machine.names.locate(path).expect("its directory exists");
        assert!(
            !matches!(machine.names.get(&key), Some(Node::Dir(_))),
            "{path} is a directory"
        );
        let inode = machine.add_inode(Inode::durable_with(bytes.into()));
        machine.names.bind(key, inode);
        machine.names.sync_path(path);
        machine.free_dead_files();
    }

    /// Durably removes a file. Returns whether it existed.
    pub fn remove(&self, path: impl AsRef<Path>) -> bool {
        let path = &plain(path.as_ref());
        let mut machine = self.shared.machine();
        if machine.names.file(path).is_err() {
            return false;
        }
        let key = machine.names.locate(path).expect("a file has a name");
        machine.names.unbind(key);
        machine.names.sync_path(path);
        machine.free_dead_files();
        true
    }

    /// Flips bit `bit` (0–7) of the byte at `offset`, both in the cache and on disk, to simulate
    /// bit rot. Returns whether the byte exists.
    pub fn flip(&self, path: impl AsRef<Path>, offset: usize, bit: u8) -> bool {
        let mut machine = self.shared.machine();
        let Ok(inode) = machine.names.file(&plain(path.as_ref())) else {
            return false;
        };
        let inode = machine.inode(inode);
        inode.flip(offset, bit);
        offset < inode.len()
    }

    /// Returns the state that is certain to survive a crash: all durable names with their durable
    /// contents.
    #[must_use]
    pub fn durable_snapshot(&self) -> BTreeMap<String, Vec<u8>> {
        let machine = self.shared.machine();
        let paths = machine.names.durable_paths().into_iter();
        paths
            .map(|(path, inode)| (path, machine.inodes[&inode].durable_bytes().to_vec()))
            .collect()
    }
}

#[cfg(test)]
mod tests;
