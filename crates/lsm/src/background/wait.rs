//! Lets a caller wait for background work. In a store without threads, the caller runs the jobs.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::error::{Error, Result};
use crate::store::Store;
use crate::store::jobs::{ClaimKind, Job, JobState, Work, WorkKind};
use crate::store::keyspaces::{OpenKeyspace, Sealed};

/// In a store without threads, the number of failed jobs that a waiting caller tolerates.
const IDLE_FAILURES_MAX: u32 = 16;

impl Store {
    /// Seals all memtables and waits until they are flushed.
    pub(crate) fn flush_all(&self) -> Result<()> {
        let sealed = {
            let leader = self.commit.become_leader().ok_or(Error::Closed)?;
            self.check_writable()?;
            self.seal_all(&leader)
        };
        self.wait_for_flush(&sealed)?;
        if self.jobs.has_threads {
            for (keyspace, _) in &sealed {
                self.wait_for_last_flush_to_end(keyspace);
            }
        }
        Ok(())
    }

    /// Waits for the flush job to drop its memtables, which happens shortly after it installs its
    /// table. Returns at once if more memtables have been sealed.
    fn wait_for_last_flush_to_end(&self, keyspace: &OpenKeyspace) {
        let is_ending = |job_state: &mut JobState| {
            job_state.flushing.contains(&keyspace.id) && keyspace.view().sealed.is_empty()
        };
        drop(self.jobs.changed.wait_while(self.jobs.lock(), is_ending));
    }

    /// Waits until these memtables are flushed. Fails as soon as one of their flushes fails,
    /// regardless of other jobs.
    pub(crate) fn wait_for_flush(&self, sealed: &[Sealed]) -> Result<()> {
        let kinds: Vec<_> = sealed
            .iter()
            .map(|(keyspace, _)| WorkKind::Flush(keyspace.id))
            .collect();
        self.work_until(&kinds, |_| {
            sealed.iter().all(|(keyspace, sealed)| {
                let view = keyspace.view();
                let waits = |one: &Weak<_>| {
                    view.sealed
                        .iter()
                        .any(|left| Arc::as_ptr(left) == one.as_ptr())
                };
                // A memtable sealed just after its keyspace was dropped is never flushed.
                keyspace.is_dropped() || !sealed.iter().any(waits)
            })
        })
    }

    /// Waits until `done` returns `true`, running jobs itself if the store has no threads. Fails as
    /// soon as a job of one of the `kinds` fails.
    pub(crate) fn work_until(
        &self,
        kinds: &[WorkKind],
        done: impl Fn(&Self) -> bool,
    ) -> Result<()> {
        let failed_before: Vec<_> = kinds
            .iter()
            .map(|kind| self.jobs.failures(*kind).0)
            .collect();
        let failed = || {
            let counts = kinds.iter().zip(&failed_before);
            counts.into_iter().find_map(|(kind, before)| {
                let (count, last) = self.jobs.failures(*kind);
                last.filter(|_| count > *before)
            })
        };
        let mut idle_failures = 0;
        self.jobs.wake();
        while !done(self) {
            self.check_writable()?;
            if let Some(error) = failed() {
                return Err(error);
            }
            if self.jobs.has_threads {
                let job_state = self.jobs.lock();
                if self.jobs.stopping.load(Ordering::Acquire) {
                    return Err(Error::Closed);
                }
                let pause = Duration::from_millis(10);
                drop(self.jobs.changed.wait_timeout(job_state, pause));
                continue;
            }
            // Prefer the awaited work, which may be queued behind a job that keeps failing.
            let wanted = || self.job_of(kinds).or_else(|| self.next_job());
            match wanted() {
                None if done(self) => return Ok(()),
                // The caller holds a job for the remaining work and has not run it.
                None => return Err(Error::Stalled),
                Some(job) => {
                    if let Err(error) = self.run_job(job) {
                        idle_failures += 1;
                        if idle_failures > IDLE_FAILURES_MAX {
                            return Err(failed().unwrap_or(error));
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// Claims a flush of one of the `kinds`.
    fn job_of(&self, kinds: &[WorkKind]) -> Option<Job> {
        let mut job_state = self.jobs.lock();
        let keyspaces = self.contents.keyspaces.all();
        kinds.iter().find_map(|kind| {
            let WorkKind::Flush(id) = kind else {
                return None;
            };
            let keyspace = keyspaces.get(id)?;
            let wanted =
                job_state.has_flushable(&keyspace.view().sealed) && job_state.flushing.insert(*id);
            let claim = ClaimKind::Flushing(*id);
            wanted.then(|| self.jobs.job(Work::Flush(Arc::clone(keyspace)), claim))
        })
    }
}
