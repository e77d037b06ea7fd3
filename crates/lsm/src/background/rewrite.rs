//! The rewrite that moves all files of a store to the active data key.
//!
//! It serves both the rotation of the data key and the encryption of a plain store. Each job
//! performs one short step:
//!
//! 1. Move the log to a new segment and seal the memtables. Wait for their flush, and for all other
//!    jobs that write with the old key.
//! 2. List the tables, the value logs and the files in `lost/`. Obsolete files are included, because
//!    a reader may still open them.
//! 3. Replace each file that has the old key by a copy, one at a time.
//! 4. Remove the old log segments, write a new manifest, and drop the old key (`crypt-1`).
//!
//! Nothing records the progress on disk. After a restart, the rewrite begins again and skips the
//! files that have the active key.

use std::io;
use std::path::Path;
use std::time::Duration;

use ringwood_env::{Clock, DirEntry, Disk};

use crate::encryption::{DataKeys, FileCopy};
use crate::error::{Error, Result};
use crate::files::{FileKind, FileNumber, LOST};
use crate::manifest::Edit;
use crate::store::Store;
use crate::store::jobs::{ClaimKind, Job, JobState, Work, WorkKind};
use crate::store::rotation::{Files, RewriteProgress, Rotation};
use crate::util::locks::lock;

/// The name of the copy in progress.
const COPY: &str = "REWRITE.tmp";
/// The rewrite may run ahead of its rate limit by this long.
const BURST: Duration = Duration::from_millis(100);
/// The interval at which a rewrite that lacks disk space checks again.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);

impl Store {
    /// Claims the next step of the rewrite, unless it has to wait.
    pub(super) fn rewrite_job(&self, job_state: &mut JobState, now: Duration) -> Option<Job> {
        let rotation = self.rotation.as_ref()?;
        if job_state.rewriting || now < job_state.next_rewrite {
            return None;
        }
        let rewrite = lock(&rotation.rewrite);
        let rewrite = rewrite.as_ref()?;
        let is_waiting = if rewrite.is_listed {
            rewrite.progress.files_done == rewrite.progress.files && rotation.is_old_key_kept()
        } else if self.first_needed_log(&[]) < rewrite.first_new {
            // A pending flush may release the old segments, and more sealed memtables would stall
            // writes if it keeps failing.
            let keyspaces = self.contents.keyspaces.all();
            job_state.preparing || keyspaces.values().any(|one| !one.view().sealed.is_empty())
        } else {
            rewrite.old_writers.strong_count() > 0
        };
        job_state.rewriting = !is_waiting;
        (!is_waiting).then(|| self.jobs.job(Work::Rewrite, ClaimKind::Rewriting))
    }

    /// Runs one step of the rewrite.
    pub(super) fn rewrite(&self) -> Result<()> {
        let rotation = self.rotation()?;
        let mut files = lock(&rotation.files);
        let outcome = self.rewrite_step(rotation, &mut files);
        if outcome.is_err() && files.copy.take().is_some() {
            self.discard_file(&self.options.file(COPY));
        }
        if outcome.is_err() && !files.waiting.is_empty() {
            // The other files may succeed.
            files.waiting.rotate_left(1);
        }
        update_progress(rotation, |progress| {
            progress.obstacle = outcome.clone().err()
        });
        match outcome {
            // The rewrite can wait, so its lack of space is no reason to reject puts.
            Err(error) if error.is_disk_full() => {
                self.jobs.lock().next_rewrite = self.clock.monotonic() + SPACE_INTERVAL;
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Waits until the rewrite is complete, or one of its steps fails.
    pub(crate) fn wait_for_rewrite(&self) -> Result<()> {
        let rotation = self.rotation()?;
        // Try again at once, because the caller may have removed the obstacle.
        let mut had_obstacle = false;
        update_progress(rotation, |progress| {
            had_obstacle = progress.obstacle.take().is_some();
        });
        if had_obstacle {
            self.jobs.lock().next_rewrite = Duration::ZERO;
        }
        let outcome = || match rotation.status().rewrite {
            None => Some(Ok(())),
            Some(progress) => progress.obstacle.map(Err),
        };
        let keyspaces = self.contents.keyspaces.all();
        let flushes: Vec<_> = keyspaces.keys().copied().map(WorkKind::Flush).collect();
        drop(keyspaces);
        loop {
            self.work_until(&flushes, |_| outcome().is_some())?;
            if let Some(outcome) = outcome() {
                return outcome;
            }
        }
    }

    fn rewrite_step(&self, rotation: &Rotation, files: &mut Files) -> Result<()> {
        let (first_new, is_listed, has_old_writers) = match &*lock(&rotation.rewrite) {
            Some(one) => (
                one.first_new,
                one.is_listed,
                one.old_writers.strong_count() > 0,
            ),
            None => return Ok(()),
        };
        if self.limits.space.is_full() && !self.check_space() {
            return Err(self.disk_full());
        }
        if !is_listed && self.first_needed_log(&[]) < first_new {
            self.restart_log()
        } else if has_old_writers {
            Ok(())
        } else if !is_listed {
            self.list_files(rotation, files, first_new)
        } else if !files.waiting.is_empty() {
            self.copy_first_file(rotation, files)
        } else if rotation.is_old_key_kept() {
            Ok(())
        } else {
            self.retire_old_key(rotation, first_new)
        }
    }

    fn list_files(
        &self,
        rotation: &Rotation,
        files: &mut Files,
        first_new: FileNumber,
    ) -> Result<()> {
        let (directory, lost) = (&self.options.path, &self.options.file(LOST));
        // Newer files have the active key, and may be incomplete.
        let is_old = |entry: &DirEntry| {
            let kind = FileKind::parse(&entry.name);
            matches!(kind, Some(FileKind::Table(n) | FileKind::ValueLog(n)) if n < first_new)
        };
        let own = self.list(directory)?.into_iter().filter(is_old);
        let own = own.map(|entry| (directory.join(entry.name), entry.len));
        let quarantined = self.list(lost)?.into_iter().filter(|entry| !entry.is_dir);
        let quarantined = quarantined.map(|entry| (lost.join(entry.name), entry.len));
        let mut all: Vec<_> = own.chain(quarantined).collect();
        all.sort_unstable();
        files.waiting = all.into();
        if let Some(rewrite) = &mut *lock(&rotation.rewrite) {
            rewrite.is_listed = true;
            rewrite.progress.files = files.waiting.len() as u64;
            rewrite.progress.bytes = files.waiting.iter().map(|(_, len)| len).sum();
        }
        Ok(())
    }

    /// Copies a part of the first waiting file, and replaces the file once the copy is complete.
    fn copy_first_file(&self, rotation: &Rotation, files: &mut Files) -> Result<()> {
        let (path, len) = files.waiting[0].clone();
        if files.copy.is_none() {
            files.copy = self.begin_copy(rotation, &path, len)?;
        }
        let mut is_done = true;
        if let Some(copy) = &mut files.copy {
            let before = copy.copied();
            is_done = copy.step(&*self.disk)?;
            let copied = copy.copied() - before;
            self.pay_for(rotation, files, copied);
        }
        if is_done {
            if files.copy.is_some() {
                self.replace_by_copy(&path)?;
            }
            files.copy = None;
            files.waiting.pop_front();
        }
        let partial = files.copy.as_ref().map_or(0, FileCopy::copied).min(len);
        let left: u64 = files.waiting.iter().map(|(_, len)| len).sum();
        update_progress(rotation, |progress| {
            progress.files_done = progress.files - files.waiting.len() as u64;
            progress.bytes_done = progress.bytes - left + partial;
        });
        Ok(())
    }

    fn begin_copy(&self, rotation: &Rotation, path: &Path, len: u64) -> Result<Option<FileCopy>> {
        let target = self.options.file(COPY);
        let (disk, number) = (&*self.disk, number_in_name(path));
        let copy = FileCopy::new(disk, &rotation.keyring, path, number, &target)?;
        if copy.is_some() {
            // The copy must not make the store reject puts (`space-1`).
            let kept_free = self.limits.allowance.kept_free() + self.in_memory_len();
            let missing = (kept_free + len).saturating_sub(self.free_space());
            if missing > 0 {
                let why = format!("the copy needs {missing} more bytes of free disk space");
                let why = io::Error::new(io::ErrorKind::StorageFull, why);
                return Err(Error::io("rewrite", path, why));
            }
            self.remove_if_present(&target)?;
        }
        Ok(copy)
    }

    /// Delays the next step for as long as the rate limit requires.
    fn pay_for(&self, rotation: &Rotation, files: &mut Files, bytes: u64) {
        if let Some(rate) = rotation.rate.filter(|_| self.jobs.has_threads) {
            let cost = Duration::from_nanos(bytes * 1_000_000_000 / rate);
            files.paid_at = files.paid_at.max(self.clock.monotonic()) + cost;
            self.jobs.lock().next_rewrite = files.paid_at.saturating_sub(BURST);
        }
    }

    fn replace_by_copy(&self, path: &Path) -> Result<()> {
        let copy = self.options.file(COPY);
        let names = self.hold_file_names();
        match self.disk.file_len(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return self.remove_if_present(&copy);
            }
            found => (found.and_then(|_| self.disk.rename(&copy, path)))
                .map_err(|error| Error::io("replace", path, error))?,
        }
        drop(names);
        // The original keeps its disk space while it is open.
        self.tables.close(number_in_name(path));
        self.sync_directory(path.parent().expect("it is in a directory"))
    }

    fn retire_old_key(&self, rotation: &Rotation, first_new: FileNumber) -> Result<()> {
        // No flush syncs the changes to a dropped keyspace, and nothing syncs a segment after its
        // release.
        self.sync_log()?;
        self.release_logs(self.first_needed_log(&[]), &[])?;
        let mut manifest = self.manifest();
        let logs = manifest.state().all_logs();
        manifest.rewrite(&[Edit::MinKeptLog { number: first_new }])?;
        self.free_logs(manifest, logs);

        let manifest = self.manifest();
        debug_assert!(
            manifest
                .state()
                .all_logs()
                .iter()
                .all(|log| *log >= first_new),
            "crypt-1: no listed segment needs the key that is dropped"
        );
        // The usual removals ignore errors, and those of other threads may not have happened yet.
        for entry in self.list(&self.options.path)? {
            let path = self.options.file(&entry.name);
            let is_old = match FileKind::parse(&entry.name) {
                Some(FileKind::Log(number)) => number < first_new,
                Some(FileKind::Manifest(_)) => path != manifest.path(),
                _ => false,
            };
            if is_old {
                self.remove_if_present(&path)?;
            }
        }
        // ORDER: no crash may bring back an old file once its key is gone. An earlier process may
        // have left its last rename unsynced.
        let lost = self.options.file(LOST);
        if !self.list(&lost)?.is_empty() {
            self.sync_directory(&lost)?;
        }
        self.sync_directory(&self.options.path)?;
        let keys = DataKeys {
            retiring: None,
            ..rotation.keyring.data_keys()
        };
        self.change_keys(&manifest, rotation.keyring.master(), keys)?;
        *lock(&rotation.rewrite) = None;
        tracing::info!("all files are encrypted with the current data key");
        Ok(())
    }

    /// The entries of a directory, or none if it does not exist.
    fn list(&self, directory: &Path) -> Result<Vec<DirEntry>> {
        match self.disk.read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && directory.ends_with(LOST) => {
                Ok(Vec::new())
            }
            listed => listed.map_err(|error| Error::io("list", directory, error)),
        }
    }

    fn remove_if_present(&self, path: &Path) -> Result<()> {
        match self.disk.remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(|error| Error::io("remove", path, error)),
        }
    }

    fn sync_directory(&self, directory: &Path) -> Result<()> {
        (self.disk.sync_dir(directory)).map_err(|error| Error::io("sync", directory, error))
    }
}

fn update_progress(rotation: &Rotation, update: impl FnOnce(&mut RewriteProgress)) {
    if let Some(rewrite) = &mut *lock(&rotation.rewrite) {
        update(&mut rewrite.progress);
    }
}

/// The number with which a file's name starts, or 0. Names in `lost/` can have a further suffix.
fn number_in_name(path: &Path) -> FileNumber {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let digits = name.split('.').next().unwrap_or_default();
    FileNumber::new(digits.parse().unwrap_or(0))
}
