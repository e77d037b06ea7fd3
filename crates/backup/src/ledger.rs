//! The cluster's record of its backup jobs and its schedule.
//!
//! The ledger is one JSON value. The metadata group stores it and changes it only by
//! compare-and-set, so a cluster runs one job at a time, a job survives the loss of its leader, and
//! each period of the schedule starts one backup.

mod history;
mod job;
mod losses;
mod points;
mod restores;
mod schedule;
mod staging;

use std::sync::Arc;

use ringwood_env::UnixMillis;
use ringwood_node::Namespace;
use serde::{Deserialize, Serialize};

use crate::catalog::Entry;
use crate::cuts::Cuts;
use crate::id::{BackupId, ClusterTag};
use crate::manifest::Origin;
use crate::prune::Retention;

pub use history::History;
pub use job::{
    Base, Ending, Job, Outcome, Phase, Restore, RestoreTarget, RestoredSettings, StagedRestore,
    Work,
};
pub use points::{ChainRecord, Missed};
pub use schedule::Schedule;

/// The number of finished jobs that the ledger keeps, apart from older unfinished restores.
const HISTORY_LEN: usize = 10;

/// The backup jobs and the schedule of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    /// The schedule, if there is one.
    pub schedule: Option<Schedule>,
    running: Option<Job>,
    /// The latest job comes first.
    finished: Vec<Job>,
    last_backup: Option<LastBackup>,
    last_job: u64,
    /// The number of the latest finished job that may have committed a backup.
    last_commit: Option<u64>,
    /// The [series](Origin::series) of this cluster's backups.
    series: Option<BackupId>,
    /// For each accepted loss of data, the number of the last job that read all its keys before it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    losses: Vec<u64>,
    /// The id of the latest of those losses that an offline command has caused.
    #[serde(skip_serializing_if = "Option::is_none")]
    offline_loss: Option<String>,
    /// The backup that the target of the schedule must have.
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<History>,
    /// The namespaces that have left the trash during the running job.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    undropped: Vec<u32>,
    /// The latest chain of recovery points.
    #[serde(skip_serializing_if = "Option::is_none")]
    chain: Option<ChainRecord>,
    #[serde(skip_serializing_if = "Option::is_none")]
    missed: Option<Missed>,
}

/// The latest backup that the cluster has completed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// The id.
    pub id: BackupId,
    /// The URL of its target.
    pub url: String,
    /// The time of its cut.
    pub started_at: UnixMillis,
}

impl Ledger {
    /// The name of the register in which the metadata group stores the ledger.
    pub const REGISTER: &str = "backup";

    /// Decodes a stored ledger.
    ///
    /// # Errors
    /// Fails if the value is not a ledger that this version can read.
    pub fn decode(value: &[u8]) -> serde_json::Result<Self> {
        let mut ledger: Self = serde_json::from_slice(value)?;
        // Releases before 0.10.0 do not store which restores are settled.
        ledger.settle_restores();
        Ok(ledger)
    }

    /// Returns the running job.
    #[must_use]
    pub fn running(&self) -> Option<&Job> {
        self.running.as_ref()
    }

    /// Returns the running job if it has this number and is in this phase.
    #[must_use]
    pub fn job_in(&self, number: u64, phase: Phase) -> Option<&Job> {
        let job = self.running.as_ref();
        job.filter(|job| job.number == number && job.phase == phase)
    }

    /// Like [`Ledger::job_in`], for changing the job.
    pub fn job_in_mut(&mut self, number: u64, phase: Phase) -> Option<&mut Job> {
        let job = self.running.as_mut();
        job.filter(|job| job.number == number && job.phase == phase)
    }

    /// Returns the running job and the recent finished ones, latest first.
    pub fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.running.iter().chain(&self.finished)
    }

    /// Returns the latest backup that the cluster has completed.
    #[must_use]
    pub fn last_backup(&self) -> Option<&LastBackup> {
        self.last_backup.as_ref()
    }

    /// Makes `job` the running job and assigns its number. It cancels a job that [gives way](Job::gives_way).
    ///
    /// # Errors
    /// Returns the job that is already running.
    pub fn start(&mut self, mut job: Job) -> Result<&Job, &Job> {
        if self.running().is_some_and(Job::gives_way) && !job.is_scheduled() {
            self.end(job.started_at, Outcome::Cancelled);
        }
        let is_busy = self.running.is_some();
        if !is_busy {
            self.shorten_history(&job);
        }
        let running = self.running.get_or_insert_with(|| {
            self.last_job += 1;
            job.number = self.last_job;
            // A restore continues in the hidden namespaces of an earlier one, or discards them.
            for earlier in &mut self.finished {
                if let (Work::Restore(earlier), Work::Restore(_)) = (&mut earlier.work, &job.work) {
                    earlier.forbid_resuming();
                }
            }
            if let Some(schedule) = self.schedule.as_mut().filter(|_| job.is_scheduled()) {
                schedule.is_encrypted |= job.key.is_some();
            }
            job
        });
        if is_busy { Err(running) } else { Ok(running) }
    }

    /// Moves the running job to its next phase, or ends it after the last one.
    pub fn advance(&mut self, now: UnixMillis) {
        if let Some(job) = self.running().filter(|job| job.phase == Phase::Commit) {
            self.extend_history(&job.clone());
        }
        let Some(job) = &mut self.running else {
            return;
        };
        if let (Phase::Commit, Some(id)) = (job.phase, job.work.backup()) {
            self.series.clone_from(&job.series);
            self.last_backup = Some(LastBackup {
                id: id.clone(),
                url: job.url.clone(),
                started_at: job.started_at,
            });
            if let Some(schedule) = self.schedule.as_mut().filter(|one| one.url == job.url) {
                schedule.satisfied_at = job.started_at;
            }
        }
        if let Some(schedule) = self.schedule.as_mut().filter(|one| one.url == job.url)
            && job.phase == Phase::Verify
            && job.is_scheduled()
        {
            schedule.verified = job.work.backup().cloned();
        }
        if let Work::Prune(retention) = &job.work {
            // A copy of the target has backups with the same ids.
            self.last_backup.take_if(|last| {
                history::is_same_target(&last.url, &job.url) && retention.remove.contains(&last.id)
            });
        }
        if !job.advance() {
            self.end(now, Outcome::Succeeded);
        }
    }

    /// Ends the running job, and returns it.
    pub fn end(&mut self, now: UnixMillis, outcome: Outcome) -> Option<&Job> {
        let mut job = self.running.take()?;
        self.undropped.clear();
        job.progress.cuts = Cuts::default();
        if let Work::Restore(restore) = &mut job.work {
            // This records the names. `cleanup_since` derives the same request from the earlier ledger.
            restore.keep_replaced(|target| target.replaces.is_some());
        }
        let has_failed = matches!(outcome, Outcome::Failed(_));
        if let Some(schedule) = &mut self.schedule
            && has_failed
            && job.is_scheduled()
            && job.phase < Phase::Prune
        {
            schedule.retry_after_failure(now);
        }
        let has_succeeded = outcome == Outcome::Succeeded;
        if let Some(schedule) = self.schedule.as_mut().filter(|_| job.is_scheduled()) {
            schedule.rest_after(&job, has_succeeded, now);
        }
        if let Some(id) = job
            .work
            .backup()
            .filter(|_| has_succeeded && job.base.is_some())
        {
            self.begin_chain(&job, id);
        }
        if matches!(job.work, Work::Backup { .. }) && job.phase >= Phase::Commit {
            self.last_commit = Some(job.number);
        }
        job.ending = Some(Ending { at: now, outcome });
        // Routine bases must not push the jobs of operators out of the history.
        if job.gives_way() {
            let is_kept = |one: &Job| !one.gives_way() || (!has_succeeded && one.has_succeeded());
            self.finished.retain(is_kept);
        }
        self.finished.insert(0, job);
        self.settle_restores();
        let mut older = self
            .finished
            .split_off(self.finished.len().min(HISTORY_LEN));
        older.retain(|job| job.unfinished_restore().is_some());
        self.finished.append(&mut older);
        self.finished.first()
    }

    /// Returns the origin of the backup that `job` is about to commit. `entries` are the backups in
    /// its target, `own` is this cluster, and `namespaces` are those of the backup.
    #[must_use]
    pub fn origin(
        &self,
        job: &Job,
        entries: &[Entry],
        own: &ClusterTag,
        namespaces: &[Arc<Namespace>],
    ) -> Origin {
        let first_unknown = self
            .last_commit
            .map_or(job.number, |last| last.saturating_add(1));
        let has_diverged = entries.iter().any(|entry| {
            entry.series() == Some((own, self.series.as_ref()))
                && entry.origin().and_then(|origin| origin.job) >= Some(first_unknown)
        });
        Origin {
            series: match has_diverged || job.base == Some(Base::NewSeries) {
                true => job.work.backup().cloned(),
                false => self.series.clone(),
            },
            job: Some(job.number),
            undropped: Vec::new(),
            etcd_revisions: std::collections::BTreeMap::new(),
            highest_generation: None,
            half_restored: self
                .half_restored(|name| namespaces.iter().any(|one| one.name() == name)),
        }
    }

    /// Returns whether a backup with this cluster's tag belongs to the history of this ledger. A rescue
    /// does not, and neither does a backup that a copy of the cluster, or its original, has taken since.
    #[must_use]
    pub fn has_taken(&self, origin: &Origin) -> bool {
        origin.series == self.series && origin.job.is_some() && origin.job <= self.last_commit
    }

    /// Returns the retention for the prune phase of `job`.
    #[must_use]
    pub fn retention(&self, job: &Job) -> Retention {
        let mut retention = match &job.work {
            Work::Prune(retention) => retention.clone(),
            // An operator may have changed or removed the schedule to save an old backup.
            work => Retention {
                keep: (self.schedule.as_ref().filter(|one| one.url == job.url))
                    .and_then(|one| one.keep),
                verified: work.backup().cloned(),
                ..Retention::default()
            },
        };
        retention.needed = self
            .unfinished_restores()
            .map(|one| one.id.clone())
            .collect();
        retention
    }

    /// Returns when the latest job that was stopped while it wrote keys ended. Its tasks may write
    /// until their leases lapse.
    #[must_use]
    pub fn writes_interrupted_at(&self) -> Option<UnixMillis> {
        // The namespaces of a restore that never switched are gone, unless the running job resumes it.
        let running = self.running().and_then(Job::restore).map(|one| one.token);
        let is_gone = |one: &Restore| one.is_staged() && Some(one.token) != running;
        let mut jobs = self
            .finished
            .iter()
            .filter(|job| !job.restore().is_some_and(is_gone));
        let job = jobs.find(|job| job.phase.writes_keys())?;
        job.ending.as_ref().map(|ending| ending.at)
    }

    /// Returns whether a scheduled backup should start now.
    #[must_use]
    pub fn is_backup_due(&self, now: UnixMillis) -> bool {
        self.running.is_none() && self.schedule.as_ref().is_some_and(|one| one.is_due(now))
    }

    /// Returns whether the schedule has gone for two periods without a complete backup in its target.
    #[must_use]
    pub fn is_overdue(&self, now: UnixMillis) -> bool {
        self.schedule.as_ref().is_some_and(|schedule| {
            schedule.keep_for.is_none()
                && now.saturating_sub(schedule.satisfied_at) > schedule.every.saturating_mul(2)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn scheduled() -> Ledger {
        let url = "file:///backups".to_owned();
        Ledger {
            schedule: Some(Schedule::new(url, 6 * HOUR, Some(2), 1, 0)),
            ..Ledger::default()
        }
    }

    /// Starts the scheduled backup if it is due.
    fn tick(ledger: &mut Ledger, now: u64) -> bool {
        let is_due = ledger.is_backup_due(now);
        if is_due {
            let schedule = ledger.schedule.as_mut().unwrap();
            let job = schedule.begin(BackupId::new(now, 0), 4, now);
            ledger.start(job).unwrap();
        }
        is_due
    }

    fn complete(ledger: &mut Ledger, now: u64) {
        while ledger.running().is_some() {
            ledger.advance(now);
        }
    }

    #[test]
    fn schedule_starts_one_backup_per_period_and_skips_missed_periods() {
        let mut ledger = scheduled();
        let hours = (0..13).chain(40..43);
        let started = hours.filter(|hour| {
            let is_due = tick(&mut ledger, hour * HOUR + 5);
            assert!(!tick(&mut ledger, hour * HOUR + 6));
            complete(&mut ledger, hour * HOUR + 7);
            is_due
        });
        assert_eq!(started.collect::<Vec<_>>(), [0, 6, 12, 40, 42]);
    }

    #[test]
    fn failed_backup_is_retried_and_becomes_overdue() {
        let mut ledger = scheduled();
        tick(&mut ledger, 0);
        ledger.end(1, Outcome::Failed("no bucket".into()));
        assert!(!ledger.is_backup_due(2) && ledger.is_backup_due(HOUR));
        assert!(!ledger.is_overdue(12 * HOUR) && ledger.is_overdue(13 * HOUR));
        tick(&mut ledger, 13 * HOUR);
        complete(&mut ledger, 13 * HOUR);
        assert!(!ledger.is_overdue(14 * HOUR) && !ledger.is_backup_due(14 * HOUR));
    }

    #[test]
    fn schedule_continues_after_a_clock_that_was_ahead_is_corrected() {
        let mut ledger = scheduled();
        tick(&mut ledger, 9000 * HOUR);
        complete(&mut ledger, 9000 * HOUR);
        assert!(tick(&mut ledger, HOUR));
        complete(&mut ledger, HOUR);
        assert!(!ledger.is_backup_due(6 * HOUR) && ledger.is_backup_due(7 * HOUR));
        assert!(ledger.is_overdue(14 * HOUR));
    }

    #[test]
    fn running_backup_prunes_nothing_after_its_schedule_is_removed() {
        let mut ledger = scheduled();
        tick(&mut ledger, 0);
        let job = ledger.running().unwrap().clone();
        assert_eq!(ledger.retention(&job).keep, Some(2));
        ledger.schedule = None;
        assert_eq!(ledger.retention(&job).keep, None);
    }

    #[test]
    fn second_job_is_refused_while_one_runs() {
        let mut ledger = scheduled();
        tick(&mut ledger, 0);
        let second = ledger.running().unwrap().clone();
        assert_eq!(ledger.start(second).unwrap_err().number, 1);
    }
}
