//! Fault plans and crash modes, with which a test specifies the faults of a faulty disk.

use std::fmt;
use std::io;
use std::path::Path;
use std::time::Duration;

/// The unit, in bytes, that a disk reads and writes atomically.
pub(super) const SECTOR: usize = 512;

/// The kind of a disk call, as used in fault rules and traces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Opening an existing file.
    Open,
    /// Creating a file.
    Create,
    /// Reading a file.
    Read,
    /// Writing a file.
    Write,
    /// Truncating or extending a file.
    SetLen,
    /// Syncing a file.
    Sync,
    /// Syncing a directory.
    SyncDir,
    /// Renaming a file or directory.
    Rename,
    /// Creating a hard link.
    Link,
    /// Removing a file's name.
    Remove,
    /// Creating directories.
    CreateDir,
    /// Removing a directory.
    RemoveDir,
    /// Listing a directory, or querying a file's size by path or the free space.
    List,
    /// Locking a file.
    Lock,
}

/// A set of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// All operations.
    Any,
    /// `Open`, `Read` and `List`.
    Reads,
    /// `Write` and `SetLen`.
    Writes,
    /// `Sync` and `SyncDir`.
    Syncs,
    /// `Create`, `Rename`, `Link`, `Remove`, `CreateDir` and `RemoveDir`.
    Names,
    /// A single operation.
    Only(Operation),
}

impl Class {
    /// Returns whether the set contains `operation`.
    #[must_use]
    pub fn contains(self, operation: Operation) -> bool {
        use Operation as Op;
        match self {
            Self::Any => true,
            Self::Reads => matches!(operation, Op::Open | Op::Read | Op::List),
            Self::Writes => matches!(operation, Op::Write | Op::SetLen),
            Self::Syncs => matches!(operation, Op::Sync | Op::SyncDir),
            Self::Names => matches!(
                operation,
                Op::Create | Op::Rename | Op::Link | Op::Remove | Op::CreateDir | Op::RemoveDir
            ),
            Self::Only(one) => one == operation,
        }
    }
}

/// The error a failing call returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// `EIO`: the device failed.
    Io,
    /// `ENOSPC`: the device is full.
    NoSpace,
    /// `EDQUOT`: the user's quota is exceeded.
    Quota,
    /// `EACCES`: permission denied.
    Denied,
    /// `EMFILE`: the process has too many open files.
    TooManyFiles,
    /// `EXDEV`: the target is on another file system.
    OtherFileSystem,
    /// `EROFS`: the file system is read-only.
    ReadOnly,
    /// The file system does not support the operation.
    Unsupported,
}

impl From<Fault> for io::Error {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Io => rustix::io::Errno::IO.into(),
            Fault::NoSpace => rustix::io::Errno::NOSPC.into(),
            Fault::Quota => rustix::io::Errno::DQUOT.into(),
            Fault::Denied => rustix::io::Errno::ACCESS.into(),
            Fault::TooManyFiles => rustix::io::Errno::MFILE.into(),
            Fault::OtherFileSystem => rustix::io::Errno::XDEV.into(),
            Fault::ReadOnly => rustix::io::Errno::ROFS.into(),
            Fault::Unsupported => io::ErrorKind::Unsupported.into(),
        }
    }
}

/// A rule that makes matching calls fail.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The operations that match.
    pub on: Class,
    /// Only paths with this suffix match. An empty suffix matches all paths.
    pub suffix: String,
    /// The matching call that fails, counted from 1 since the plan was set.
    pub nth: u64,
    /// Whether all later matching calls fail too.
    pub for_good: bool,
    /// The error to return.
    pub fault: Fault,
}

impl Failure {
    /// Fails only the `nth` matching call.
    #[must_use]
    pub fn once(on: Class, nth: u64, fault: Fault) -> Self {
        Self {
            on,
            suffix: String::new(),
            nth,
            for_good: false,
            fault,
        }
    }

    /// Fails the `nth` matching call and all later ones.
    #[must_use]
    pub fn for_good(on: Class, nth: u64, fault: Fault) -> Self {
        Self {
            for_good: true,
            ..Self::once(on, nth, fault)
        }
    }

    /// Restricts the rule to paths that end in `suffix`.
    #[must_use]
    pub fn of(mut self, suffix: &str) -> Self {
        suffix.clone_into(&mut self.suffix);
        self
    }
}

/// A rule that makes matching calls slow.
#[derive(Clone, Copy, Debug)]
pub struct Delay {
    /// The operations that match.
    pub on: Class,
    /// Only paths with this suffix match. An empty suffix matches all paths.
    pub suffix: &'static str,
    /// The probability, from 0 to 1, that a matching call is delayed.
    pub chance: f64,
    /// The delay, which is passed to the hook of
    /// [`FaultyDisk::on_delay`](super::FaultyDisk::on_delay).
    pub by: Duration,
}

/// An unreadable sector.
#[derive(Clone, Debug)]
pub struct BadSector {
    /// The path with which the file is opened.
    pub path: String,
    /// The offset of any byte in the sector.
    pub offset: u64,
}

/// The faults to inject. The default plan injects none. Probabilities range from 0 to 1.
#[derive(Clone, Debug, Default)]
pub struct FaultPlan {
    /// The call during which the power fails, counted from 1 since the plan was set. That call and
    /// all later ones fail until [`FaultyDisk::crash`](super::FaultyDisk::crash), which clears this
    /// field.
    pub crash_at: Option<u64>,
    /// Rules for failing calls. Every rule counts its matches, and the first rule that fires wins.
    pub failures: Vec<Failure>,
    /// Rules for slow calls.
    pub delays: Vec<Delay>,
    /// Sectors whose reads always fail with `EIO`.
    pub bad_sectors: Vec<BadSector>,
    /// The probability that a read returns a flipped bit. The stored data is unchanged.
    pub flipped_reads: f64,
    /// The probability that a read returns data from another aligned offset, in any file.
    pub misdirected_reads: f64,
    /// The probability that a write goes to another aligned offset, in any file, instead of its
    /// target.
    pub misdirected_writes: f64,
    /// An injected bug: for paths with one of these suffixes,
    /// [`DiskFile::sync`](crate::DiskFile::sync) returns `Ok` without syncing, and direct writes
    /// are not durable. An empty suffix matches all files.
    pub ignore_sync_of: Vec<String>,
    /// An injected bug: [`Disk::sync_dir`](crate::Disk::sync_dir) returns `Ok` without syncing.
    pub ignore_sync_dir: bool,
}

impl FaultPlan {
    /// Returns a plan in which the power fails during the `n`-th call.
    #[must_use]
    pub fn crash_at(n: u64) -> Self {
        Self {
            crash_at: Some(n),
            ..Self::default()
        }
    }

    /// Returns a plan with a single failure rule.
    #[must_use]
    pub fn fail(failure: Failure) -> Self {
        Self {
            failures: vec![failure],
            ..Self::default()
        }
    }
}

/// A plan with its call counts.
#[derive(Debug, Default)]
pub(super) struct Progress {
    plan: FaultPlan,
    calls: u64,
    /// Calls that matched each failure, in the plan's order.
    matched: Vec<u64>,
}

/// The plan's decision for one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Proceed,
    Fail(Fault),
    CutPower,
}

impl Progress {
    pub(super) fn new(plan: FaultPlan) -> Self {
        Self {
            matched: vec![0; plan.failures.len()],
            calls: 0,
            plan,
        }
    }

    pub(super) fn plan(&self) -> &FaultPlan {
        &self.plan
    }

    pub(super) fn forget_crash(&mut self) {
        self.plan.crash_at = None;
    }

    pub(super) fn judge(&mut self, operation: Operation, path: &str) -> Verdict {
        self.calls += 1;
        let mut fault = None;
        for (failure, matched) in self.plan.failures.iter().zip(&mut self.matched) {
            if failure.on.contains(operation) && path.ends_with(&failure.suffix) {
                *matched += 1;
                let hit = *matched == failure.nth || failure.for_good && *matched > failure.nth;
                fault = fault.or(hit.then_some(failure.fault));
            }
        }
        if self.plan.crash_at.is_some_and(|n| self.calls >= n) {
            return Verdict::CutPower;
        }
        fault.map_or(Verdict::Proceed, Verdict::Fail)
    }

    /// Whether `len` bytes from `offset` can be read.
    pub(super) fn is_readable(&self, path: &str, offset: u64, len: usize) -> bool {
        let sector = SECTOR as u64;
        let (first, end) = (offset / sector, (offset + len as u64).div_ceil(sector));
        let is_hit =
            |bad: &BadSector| bad.path == path && (first..end).contains(&(bad.offset / sector));
        !self.plan.bad_sectors.iter().any(is_hit)
    }

    pub(super) fn ignores_sync_of(&self, path: &str) -> bool {
        let suffixes = &self.plan.ignore_sync_of;
        suffixes.iter().any(|suffix| path.ends_with(suffix))
    }
}

/// Determines which unsynced changes survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashMode {
    /// None survive.
    LoseAll,
    /// A prefix of each file's changes survives, and the first lost write may be torn. A prefix of
    /// the name changes across all directories survives, as with a single journal.
    Prefix,
    /// Any subset of each file's changes and of the name changes survives. Writes may be torn by
    /// sector, and a file may be extended without its data.
    ///
    /// Only outcomes that no real system produces are excluded: a sector or a name never reflects a
    /// later change without the earlier ones. A rename therefore never loses both names.
    Subset,
}

impl CrashMode {
    /// All crash modes.
    pub const ALL: [Self; 3] = [Self::LoseAll, Self::Prefix, Self::Subset];
}

/// One call in the [`FaultyDisk::trace`](super::FaultyDisk::trace).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceEntry {
    /// The call's number, counted from 1 since the disk was created.
    pub index: u64,
    /// The kind of call.
    pub operation: Operation,
    /// The path, or the source path if the call has two.
    pub path: String,
    /// The offset in the file.
    pub offset: u64,
    /// The number of bytes requested, or the file's new size.
    pub len: u64,
    /// The result that the caller received.
    pub outcome: Result<(), io::ErrorKind>,
}

impl fmt::Display for TraceEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{} {:?} {}", self.index, self.operation, self.path)?;
        if self.len > 0 {
            write!(f, " {}+{}", self.offset, self.len)?;
        }
        match self.outcome {
            Ok(()) => Ok(()),
            Err(kind) => write!(f, ": {kind}"),
        }
    }
}

/// Normalises a path to `/`-separated components without a root, so that `/db/x`, `db/x` and
/// `./db/x` are equal.
pub(super) fn plain(path: &Path) -> String {
    let mut parts = Vec::new();
    for component in path.components() {
        match component {
            std::path::Component::Normal(part) => parts.push(part.to_string_lossy()),
            std::path::Component::ParentDir => {
                parts.pop();
            }
            _ => {}
        }
    }
    parts.join("/")
}
