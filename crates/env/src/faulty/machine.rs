//! The state of a faulty disk: its files, fault plan and power state.
//!
//! Every call goes through [`Machine::perform`], which counts it, applies the plan, runs it and
//! records it in the trace.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::error::Error;
use std::fmt;
use std::io;
use std::time::Duration;

use super::inode::Inode;
use super::names::{InodeId, Names};
use super::plan::{
    CrashMode, Delay, Fault, FaultPlan, Operation, Progress, SECTOR, TraceEntry, Verdict,
};
use crate::random::SeededRandom;

/// The number of calls kept in the trace.
const TRACE_LEN: usize = 256;

/// The alignment of the offsets to which reads and writes are misdirected.
const MISDIRECTION: usize = 4096;

/// The maximum file size, so that a corrupt length cannot exhaust the test's memory.
const FILE_LEN_MAX: u64 = 1 << 30;

/// The error of every call while the power is off, and of files opened before a crash.
#[derive(Debug)]
struct PowerCut;

impl fmt::Display for PowerCut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the machine crashed")
    }
}

impl Error for PowerCut {}

pub(super) fn power_cut() -> io::Error {
    io::Error::other(PowerCut)
}

/// Returns whether the error was caused by a simulated power failure.
#[must_use]
pub fn is_crash(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<PowerCut>())
}

/// The description of one call for the plan and the trace.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) operation: Operation,
    pub(super) path: &'a str,
    pub(super) offset: u64,
    pub(super) len: u64,
}

/// A handle of an open file.
#[derive(Debug)]
pub(super) struct Handle {
    pub(super) inode: InodeId,
    /// The path with which the file was opened.
    pub(super) path: String,
    pub(super) direct: bool,
    /// The boot in which the file was opened.
    pub(super) boot: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Power {
    On,
    /// During the call in which the power fails. Its changes reach the cache and may reach the
    /// disk.
    Failing,
    Off,
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) random: SeededRandom,
    pub(super) progress: Progress,
    pub(super) names: Names,
    pub(super) inodes: BTreeMap<InodeId, Inode>,
    pub(super) locks: BTreeSet<InodeId>,
    pub(super) capacity: Option<u64>,
    /// Like `capacity`, but not reflected in the reported free space.
    pub(super) quota: Option<u64>,
    pub(super) is_copy_on_write: bool,
    pub(super) refuses_direct: bool,
    pub(super) operations: u64,
    pub(super) trace: VecDeque<TraceEntry>,
    pub(super) boot: u64,
    /// Identifies this disk as opposed to its file-by-file copies.
    pub(super) medium: u64,
    /// The note of the lock file, or `None` if this disk keeps none.
    pub(super) lock_note: Option<u64>,
    /// The number of open handles of each file in this boot.
    holders: BTreeMap<InodeId, u32>,
    files_made: u64,
    power: Power,
}

impl Machine {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: SeededRandom::new(seed),
            progress: Progress::default(),
            names: Names::default(),
            inodes: BTreeMap::new(),
            locks: BTreeSet::new(),
            capacity: None,
            quota: None,
            is_copy_on_write: false,
            refuses_direct: false,
            operations: 0,
            trace: VecDeque::new(),
            boot: 0,
            medium: seed << 32,
            lock_note: None,
            holders: BTreeMap::new(),
            files_made: 0,
            power: Power::On,
        }
    }

    /// A copy with the same contents, pending changes and power state, but no open files and no
    /// fault plan.
    pub(super) fn image(&self, seed: u64) -> Self {
        Self {
            names: self.names.clone(),
            inodes: self.inodes.clone(),
            capacity: self.capacity,
            quota: self.quota,
            is_copy_on_write: self.is_copy_on_write,
            refuses_direct: self.refuses_direct,
            files_made: self.files_made,
            power: self.power,
            medium: self.medium,
            lock_note: self.lock_note,
            ..Self::new(seed)
        }
    }

    /// Runs one call: `act` if the plan lets it proceed, or `fail` for the side effects of an
    /// injected failure. Also returns the call's delay.
    pub(super) fn perform<T>(
        &mut self,
        call: Call<'_>,
        act: impl FnOnce(&mut Self) -> io::Result<T>,
        fail: impl FnOnce(&mut Self),
    ) -> (io::Result<T>, Duration) {
        if self.power == Power::Off {
            return (Err(power_cut()), Duration::ZERO);
        }
        self.operations += 1;
        let result = match self.progress.judge(call.operation, call.path) {
            Verdict::Proceed => act(self),
            Verdict::Fail(fault) => {
                fail(self);
                Err(fault.into())
            }
            Verdict::CutPower => {
                self.power = Power::Failing;
                // An interrupted sync has no effect, so its changes stay pending.
                if !matches!(call.operation, Operation::Sync | Operation::SyncDir) {
                    let _ = act(self);
                }
                self.power = Power::Off;
                Err(power_cut())
            }
        };
        self.record(call, result.as_ref().err());
        (result, self.delay(call))
    }

    fn record(&mut self, call: Call<'_>, error: Option<&io::Error>) {
        if self.trace.len() == TRACE_LEN {
            self.trace.pop_front();
        }
        self.trace.push_back(TraceEntry {
            index: self.operations,
            operation: call.operation,
            path: call.path.to_owned(),
            offset: call.offset,
            len: call.len,
            outcome: error.map_or(Ok(()), |error| Err(error.kind())),
        });
    }

    fn delay(&self, call: Call<'_>) -> Duration {
        let is_meant =
            |delay: &&Delay| delay.on.contains(call.operation) && call.path.ends_with(delay.suffix);
        let delays = self.progress.plan().delays.iter().filter(is_meant);
        delays
            .filter(|delay| self.random.chance(delay.chance))
            .map(|delay| delay.by)
            .sum()
    }

    pub(super) fn set_plan(&mut self, plan: FaultPlan) {
        self.progress = Progress::new(plan);
    }

    pub(super) fn is_crashed(&self) -> bool {
        self.power == Power::Off
    }

    pub(super) fn crash(&mut self, mode: CrashMode) {
        self.names.crash(mode, &self.random);
        self.holders.clear();
        self.locks.clear();
        self.boot += 1;
        self.power = Power::On;
        self.progress.forget_crash();
        self.free_dead_files();
        for inode in self.inodes.values_mut() {
            inode.crash(mode, &self.random);
        }
    }

    /// The file of a handle. Fails if the handle predates the last crash.
    pub(super) fn held(&mut self, handle: &Handle) -> io::Result<&mut Inode> {
        if handle.boot != self.boot {
            return Err(power_cut());
        }
        Ok(self.inode(handle.inode))
    }

    pub(super) fn inode(&mut self, id: InodeId) -> &mut Inode {
        self.inodes
            .get_mut(&id)
            .expect("a file with a name or a holder has an inode")
    }

    pub(super) fn hold(&mut self, inode: InodeId, path: &str, direct: bool) -> Handle {
        *self.holders.entry(inode).or_default() += 1;
        Handle {
            inode,
            path: path.to_owned(),
            direct,
            boot: self.boot,
        }
    }

    pub(super) fn release(&mut self, handle: &Handle) {
        if handle.boot != self.boot {
            return;
        }
        if let Some(count) = self.holders.get_mut(&handle.inode) {
            *count -= 1;
            if *count == 0 {
                self.holders.remove(&handle.inode);
                self.free_dead_files();
            }
        }
    }

    pub(super) fn add_inode(&mut self, inode: Inode) -> InodeId {
        self.files_made += 1;
        let id = InodeId(self.files_made);
        self.inodes.insert(id, inode);
        id
    }

    /// Frees the files that are unreachable now and after any possible crash.
    pub(super) fn free_dead_files(&mut self) {
        let alive = self.names.files_alive();
        let holders = &self.holders;
        self.inodes
            .retain(|id, _| alive.contains(id) || holders.contains_key(id));
    }

    /// The free space that the disk reports.
    pub(super) fn space(&self) -> u64 {
        self.left_of(self.capacity)
    }

    /// The bytes left under `limit`. A file counts until its last name and handle are gone, and
    /// holes count as written.
    fn left_of(&self, limit: Option<u64>) -> u64 {
        let Some(limit) = limit else {
            return u64::MAX;
        };
        let mut counted = self.names.files_named();
        counted.extend(self.holders.keys());
        let used: usize = counted.iter().map(|id| self.inodes[id].len()).sum();
        limit.saturating_sub(used as u64)
    }

    /// The free space that a write from `start` to `end` needs in a file of `len` bytes.
    fn space_needed(&self, start: usize, end: usize, len: usize) -> usize {
        if self.is_copy_on_write {
            end - start.min(len)
        } else {
            end.saturating_sub(len)
        }
    }

    /// Fails if `bytes` more would exceed the quota or the capacity.
    fn check_room(&self, bytes: usize) -> Result<(), Fault> {
        let bytes = bytes as u64;
        if bytes > self.left_of(self.quota) {
            return Err(Fault::Quota);
        }
        if bytes > self.space() {
            return Err(Fault::NoSpace);
        }
        Ok(())
    }

    pub(super) fn read(
        &mut self,
        handle: &Handle,
        buf: &mut [u8],
        offset: u64,
    ) -> io::Result<usize> {
        let offset = usize::try_from(offset).unwrap_or(usize::MAX);
        let available = self.held(handle)?.bytes().len().saturating_sub(offset);
        let count = available.min(buf.len());
        if !self
            .progress
            .is_readable(&handle.path, offset as u64, count)
        {
            return Err(Fault::Io.into());
        }
        if count == 0 {
            return Ok(0);
        }
        let chance = self.progress.plan().misdirected_reads;
        let (id, at) = self.misdirect(chance, handle.inode, offset, count);
        buf[..count].copy_from_slice(&self.inode(id).bytes()[at..at + count]);
        if self.random.chance(self.progress.plan().flipped_reads) {
            buf[self.random.index(count)] ^= 1 << self.random.below(8);
        }
        Ok(count)
    }

    pub(super) fn write(&mut self, handle: &Handle, bytes: &[u8], offset: u64) -> io::Result<()> {
        let len = self.held(handle)?.len();
        let at = checked_len(offset)?;
        let end = checked_len(offset.saturating_add(bytes.len() as u64))?;
        if let Err(refused) = self.check_room(self.space_needed(at, end, len)) {
            self.write_part(handle, bytes, offset);
            return Err(refused.into());
        }
        let durable = handle.direct
            && self.power == Power::On
            && !self.progress.ignores_sync_of(&handle.path);
        let chance = self.progress.plan().misdirected_writes;
        let target = self.misdirect(chance, handle.inode, at, bytes.len());
        if target != (handle.inode, at) && end > len {
            self.inode(handle.inode).set_len(end);
        }
        let inode = self.inode(target.0);
        if durable {
            inode.write_durably(target.1, bytes);
        } else {
            inode.write(target.1, bytes);
        }
        Ok(())
    }

    /// Applies the effect of a failed write: a random number of its leading sectors, if they fit.
    pub(super) fn write_part(&mut self, handle: &Handle, bytes: &[u8], offset: u64) {
        let (Ok(at), Ok(inode)) = (checked_len(offset), self.held(handle)) else {
            return;
        };
        let len = inode.len();
        let sectors = self.random.index(bytes.len() / SECTOR + 1);
        let part = &bytes[..sectors * SECTOR];
        if !part.is_empty()
            && self
                .check_room(self.space_needed(at, at + part.len(), len))
                .is_ok()
        {
            self.inode(handle.inode).write(at, part);
        }
    }

    pub(super) fn set_len(&mut self, handle: &Handle, len: u64) -> io::Result<()> {
        let len = checked_len(len)?;
        let old = self.held(handle)?.len();
        // A truncation rewrites the sector in which the file then ends.
        self.check_room(self.space_needed(len - len % SECTOR, len, old))?;
        self.inode(handle.inode).set_len(len);
        Ok(())
    }

    /// The actual target of an access, which is misdirected with probability `chance`.
    fn misdirect(&self, chance: f64, id: InodeId, at: usize, len: usize) -> (InodeId, usize) {
        if !self.random.chance(chance) {
            return (id, at);
        }
        let candidates: Vec<(&InodeId, &Inode)> = self
            .inodes
            .iter()
            .filter(|(_, inode)| inode.len() >= len)
            .collect();
        if candidates.is_empty() {
            return (id, at);
        }
        let (other, inode) = *self.random.pick(&candidates);
        let slots = (inode.len() - len) / MISDIRECTION + 1;
        (*other, self.random.index(slots) * MISDIRECTION)
    }
}

fn checked_len(len: u64) -> io::Result<usize> {
    usize::try_from(len)
        .ok()
        .filter(|_| len <= FILE_LEN_MAX)
        .ok_or_else(|| io::ErrorKind::FileTooLarge.into())
}
