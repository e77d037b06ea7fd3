//! Which job is next, and running it.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use ringwood_env::Clock;

use crate::compaction::{CompactionKind, CompactionPlan, InProgress, ManualCompaction, ManualStep};
use crate::error::{Corruption, CorruptionKind, Error, Result};
use crate::files::FileKind;
use crate::store::Store;
use crate::store::jobs::{Job, ManualJob, MarkKind, Marks, Role, Sealed, Work, WorkKind};
use crate::store::keyspaces::OpenKeyspace;

/// How long work rests after a failure, and how often idle workers look at the disk's room.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A caller who runs jobs by hand and waits for one goes past so many failures of others.
const IDLE_FAILURES_MAX: u32 = 16;

impl Store {
    /// The next piece of work, if there is any.
    pub(crate) fn next_job(&self) -> Option<Job> {
        self.find_job(&mut self.jobs.lock(), Role::Any)
    }

    /// Waits for work; `None` when the store closes.
    pub(crate) fn wait_for_job(&self, role: Role) -> Option<Job> {
        let mut marks = self.jobs.lock();
        loop {
            if self.jobs.stopping.load(Ordering::Acquire) {
                return None;
            }
            if let Some(job) = self.find_job(&mut marks, role) {
                return Some(job);
            }
            let waited = self.jobs.changed.wait_timeout(marks, RETRY_AFTER);
            marks = waited.unwrap_or_else(PoisonError::into_inner).0;
            if self.limits.space.is_tight() {
                self.look_for_space();
            }
        }
    }

    /// What writers wait for comes first.
    fn find_job(&self, marks: &mut Marks, role: Role) -> Option<Job> {
        if self.commit.needs_writer() {
            return Some(self.jobs.job(Work::WriteLog, MarkKind::None));
        }
        if self.check_writable().is_err() {
            return None;
        }
        if !marks.noting_time && self.should_note_time() {
            marks.noting_time = true;
            return Some(self.jobs.job(Work::NoteTime, MarkKind::NotingTime));
        }
        let now = self.clock.monotonic();
        let flushes = now >= marks.flushes_rest_until;
        if flushes && !marks.preparing && self.wants_spare() && !self.limits.space.is_short() {
            marks.preparing = true;
            return Some(self.jobs.job(Work::PrepareLog, MarkKind::Preparing));
        }
        let is_short = self.limits.space.is_short();
        let makes_room = is_short && now >= marks.room_rests_until;
        if makes_room && !marks.preparing && self.has_room_to_give() {
            marks.room_rests_until = now + RETRY_AFTER;
            marks.preparing = true;
            return Some(self.jobs.job(Work::MakeRoom, MarkKind::Preparing));
        }
        let keyspaces = self.contents.keyspaces.all();
        if flushes && let Some(keyspace) = marks.next_to_flush(&keyspaces) {
            marks.flushing.insert(keyspace.id);
            let mark = MarkKind::Flushing(keyspace.id);
            return Some(self.jobs.job(Work::Flush(Arc::clone(keyspace)), mark));
        }
        if flushes && !marks.preparing && !is_short && self.log_rests() {
            marks.preparing = true;
            return Some(self.jobs.job(Work::TrimLog, MarkKind::Preparing));
        }
        if !marks.removing && !self.contents.obsolete.is_empty() {
            marks.removing = true;
            return Some(self.jobs.job(Work::RemoveTables, MarkKind::Removing));
        }
        if role == Role::Urgent || now < marks.compactions_rest_until {
            return None;
        }
        // What runs takes room that is still free; and deletes need log and flushes, also where inputs stay
        // on the disk for the sake of a checkpoint or a reader.
        let room = self.limits.space.is_tight().then(|| {
            let running = marks.compacting.values().flat_map(InProgress::plans);
            let running: u64 = running.map(CompactionPlan::expected_len).sum();
            let for_deletes = self.in_memory_len() + self.limits.share.kept_for_deletes();
            // Much of it is kept aside for them already.
            let for_deletes = for_deletes.saturating_sub(self.limits.reserve.len());
            self.free_space().saturating_sub(running + for_deletes)
        });
        marks.keyspace_rests_until.retain(|_, until| now < *until);
        let mut in_turn = marks.in_turn(&keyspaces);
        in_turn.retain(|keyspace| !marks.keyspace_rests_until.contains_key(&keyspace.id));
        in_turn.into_iter().find_map(|keyspace| {
            let running = marks.compacting.entry(keyspace.id).or_default();
            let view = keyspace.view();
            if room.is_none() && running.is_quiet(&view.version, now) {
                return None;
            }
            let picker = self.picker(keyspace, &view.version, running);
            let plan = match room {
                Some(room) if is_short || self.limits.pressure.must_stop() => {
                    let pressed = picker.clone().within(self.room_with_reserve() / 2);
                    picker
                        .within(room)
                        .pick_for_room()
                        .or_else(|| pressed.pick_as_last_resort())
                }
                Some(room) => picker.without_rest().within(room).pick(),
                None => picker.while_written(view.has_unflushed()).pick(),
            };
            // Workers ask whenever anything happens, in any keyspace, and writers wait for the lock meanwhile.
            if plan.is_none() && room.is_none() && self.jobs.has_threads {
                running.note_quiet(&view.version, now + RETRY_AFTER);
            }
            Some(self.compaction_job(keyspace, plan?, running))
        })
    }

    /// Whether readers may soon have to be told of deadlines that are not noted as past.
    fn should_note_time(&self) -> bool {
        self.expiry
            .is_due(|noted, until| self.contents.keyspaces.expire_within(noted, until))
    }

    /// The next job of a manual compaction.
    pub(crate) fn next_manual_job(
        &self,
        keyspace: &Arc<OpenKeyspace>,
        wish: &ManualCompaction,
    ) -> ManualJob {
        let mut marks = self.jobs.lock();
        let running = marks.compacting.entry(keyspace.id).or_default();
        let view = keyspace.view();
        match self.picker(keyspace, &view.version, running).manual(wish) {
            ManualStep::Run(plan) => ManualJob::Run(self.compaction_job(keyspace, plan, running)),
            ManualStep::Wait if running.plans().next().is_none() => match running.obstacle() {
                Some(damage) => ManualJob::Damaged(damage.clone()),
                None => ManualJob::WaitFor(self.jobs.ended() + 1),
            },
            ManualStep::Wait => ManualJob::WaitFor(self.jobs.ended() + 1),
            ManualStep::Done => ManualJob::Done,
        }
    }

    fn compaction_job(
        &self,
        keyspace: &Arc<OpenKeyspace>,
        plan: CompactionPlan,
        running: &mut InProgress,
    ) -> Job {
        let mark = MarkKind::Compacting(keyspace.id, running.begin(plan.clone()));
        self.jobs
            .job(Work::Compact(Arc::clone(keyspace), plan), mark)
    }

    /// Does a piece of work.
    pub(crate) fn run_job(&self, job: Job) -> Result<()> {
        let running = self.jobs.begin(&job)?;
        let result = self.run_work(job.work());
        match &result {
            Ok(()) => self.jobs.lock().note_success(job.work().kind()),
            Err(error) => self.note_failure(job.work(), error),
        }
        drop(job);
        drop(running);
        self.jobs.ended.fetch_add(1, Ordering::Release);
        // What was done may make other work possible.
        self.jobs.wake();
        self.commit.make_calls();
        result
    }

    fn run_work(&self, work: &Work) -> Result<()> {
        match work {
            Work::WriteLog => {
                if let Some(token) = self.commit.take_token() {
                    self.commit.run(token, self, u32::MAX);
                }
                Ok(())
            }
            Work::PrepareLog => {
                self.prepare_spare(0)?;
                self.fit_reserve();
                Ok(())
            }
            Work::TrimLog => {
                self.trim_log()?;
                self.fit_reserve();
                Ok(())
            }
            Work::MakeRoom => self.make_room(),
            Work::Flush(keyspace) => self.flush_keyspace(keyspace),
            Work::Compact(keyspace, plan) => self.compact(keyspace, plan),
            Work::NoteTime => self.expiry.note_ahead(),
            Work::RemoveTables => {
                self.remove_files(&self.contents.obsolete.take());
                Ok(())
            }
        }
    }

    fn note_failure(&self, work: &Work, error: &Error) {
        self.counters.job_failures.add(1);
        if error.is_disk_full() {
            self.limits.space.note_full();
            if matches!(work, Work::Flush(_)) {
                self.limits.space.note_flush(false);
            }
            self.update_pressure();
        }
        // Until memtables are written out no log can go, and while L0 is too deep nothing can be deleted. Other
        // compactions may never fit: they have the first half only.
        let may_use_reserve = match work {
            Work::Compact(_, plan) => {
                plan.kind == CompactionKind::IntraL0 || self.limits.reserve.lacks() == 0
            }
            _ => matches!(work, Work::Flush(_)),
        };
        let has_more_room =
            error.is_disk_full() && may_use_reserve && self.limits.reserve.give_up_half();
        tracing::error!(%error, "background work failed; it is tried again");
        let mut marks = self.jobs.lock();
        marks.note_failure(work.kind(), error, self.commit.published());
        if has_more_room {
            return;
        }
        set_damaged_table_aside(&mut marks, work, error);
        if let Work::Compact(keyspace, plan) = work
            && error.is_disk_full()
            && let Some(running) = marks.compacting.get_mut(&keyspace.id)
        {
            running.note_too_large(plan, self.clock.wall());
        }
        let rest_until = match work {
            Work::Compact(..) if error.is_disk_full() => &mut marks.compactions_rest_until,
            Work::Compact(keyspace, _) => {
                marks.keyspace_rests_until.entry(keyspace.id).or_default()
            }
            _ => &mut marks.flushes_rest_until,
        };
        // A caller who runs jobs by hand decides for himself when to try again.
        if self.jobs.has_threads {
            *rest_until = self.clock.monotonic() + RETRY_AFTER;
        }
    }

    /// Seals every memtable and waits until all of them are written out.
    pub(crate) fn flush_all(&self) -> Result<()> {
        let sealed = {
            let token = self.commit.take_token().ok_or(Error::Closed)?;
            self.check_writable()?;
            self.seal_all(&token)
        };
        self.wait_for_flush(&sealed)?;
        if self.jobs.has_threads {
            for (keyspace, _) in &sealed {
                self.wait_for_last_flush_to_end(keyspace);
            }
        }
        Ok(())
    }

    /// A job holds its memtables for a while after its table is in force. Where more are sealed, there is no last one.
    fn wait_for_last_flush_to_end(&self, keyspace: &OpenKeyspace) {
        let is_ending = |marks: &mut Marks| {
            marks.flushing.contains(&keyspace.id) && keyspace.view().sealed.is_empty()
        };
        drop(self.jobs.changed.wait_while(self.jobs.lock(), is_ending));
    }

    /// Waits until these memtables are written out. Fails as soon as one of their flushes does, whatever
    /// becomes of other work.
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
                // It may have been sealed just after it was dropped: no job writes that out.
                keyspace.is_dropped() || !sealed.iter().any(waits)
            })
        })
    }

    /// Waits until `done`, running jobs where no thread does. Fails as soon as a job of these kinds does.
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
                let marks = self.jobs.lock();
                if self.jobs.stopping.load(Ordering::Acquire) {
                    return Err(Error::Closed);
                }
                let pause = Duration::from_millis(10);
                drop(self.jobs.changed.wait_timeout(marks, pause));
                continue;
            }
            // What is wanted may stand behind work that fails again and again.
            let wanted = || self.job_of(kinds).or_else(|| self.next_job());
            match wanted() {
                None if done(self) => return Ok(()),
                // What is left is in the hands of somebody who took a job and has not run it.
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

    /// A flush of one of these kinds.
    fn job_of(&self, kinds: &[WorkKind]) -> Option<Job> {
        let mut marks = self.jobs.lock();
        let keyspaces = self.contents.keyspaces.all();
        kinds.iter().find_map(|kind| {
            let WorkKind::Flush(id) = kind else {
                return None;
            };
            let keyspace = keyspaces.get(id)?;
            let wanted = marks.has_flushable(&keyspace.view().sealed) && marks.flushing.insert(*id);
            let mark = MarkKind::Flushing(*id);
            wanted.then(|| self.jobs.job(Work::Flush(Arc::clone(keyspace)), mark))
        })
    }
}

/// A compaction that met a damaged table or value log would meet it again and again.
fn set_damaged_table_aside(marks: &mut Marks, work: &Work, error: &Error) {
    let (Work::Compact(keyspace, plan), Some(damage)) = (work, damage_to_avoid(error)) else {
        return;
    };
    if let Some(FileKind::Table(number) | FileKind::ValueLog(number)) = FileKind::of(&damage.file)
        && (plan.drained.contains(number) || plan.tables().any(|table| table.number == number))
        && let Some(running) = marks.compacting.get_mut(&keyspace.id)
    {
        tracing::error!(%damage, "a damaged file is set aside; repair salvages what is intact");
        running.set_aside(number, damage);
    }
}

/// A table that the disk does not read is tried again, as nothing goes on without it. Values can stay where they are.
fn damage_to_avoid(error: &Error) -> Option<Corruption> {
    match error {
        Error::Corruption(damage) => Some(damage.clone()),
        Error::Io {
            operation: "read",
            path,
            ..
        } => matches!(FileKind::of(path), Some(FileKind::ValueLog(_)))
            .then(|| Corruption::new(path, 0, CorruptionKind::Unreadable)),
        _ => None,
    }
}
