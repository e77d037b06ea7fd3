//! The schedule of regular backups or of recovery points.

use ringwood_env::UnixMillis;
use serde::{Deserialize, Serialize};

use super::job::{Base, Job, Work};
use crate::id::BackupId;

/// The time in milliseconds after which a failed backup is tried again within its period.
const RETRY_AFTER: u64 = 15 * 60_000;

/// A scheduled job that has run for at least this many milliseconds is followed by a rest. A failed base
/// always is, and for at least this long.
const LONG_JOB: u64 = 60_000;

/// A schedule that starts one backup, or takes one recovery point, in each period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The URL of the target.
    pub url: String,
    /// The length of a period, in milliseconds.
    pub every: u64,
    /// The number of backups to keep. `None` never prunes.
    pub keep: Option<u32>,
    /// If set, the schedule takes recovery points, and keeps them for this many milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_for: Option<u64>,
    /// The latest backup that the schedule has verified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<BackupId>,
    /// The throttle of each node, in bytes per second.
    pub rate: u64,
    /// Whether the schedule has started an encrypted backup. It then never starts a plain one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_encrypted: bool,
    /// Whether an operator has allowed plain backups of encrypted nodes. It is `None` if a release before
    /// 0.20.0 has stored the schedule, which then continues with a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allows_plain: Option<bool>,
    /// The cut of the latest backup to this target, or else the time when the schedule was set.
    pub(super) satisfied_at: UnixMillis,
    /// The start of the first period that has no backup yet.
    due_at: UnixMillis,
    retry_at: Option<UnixMillis>,
    /// The start and the end of the rest after the latest job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rest: Option<(UnixMillis, UnixMillis)>,
}

impl Schedule {
    /// Returns a schedule whose first backup is due at once.
    #[must_use]
    pub fn new(url: String, every: u64, keep: Option<u32>, rate: u64, now: UnixMillis) -> Self {
        Self {
            url,
            every,
            keep,
            keep_for: None,
            verified: None,
            rate,
            is_encrypted: false,
            allows_plain: None,
            satisfied_at: now,
            due_at: now,
            retry_at: None,
            rest: None,
        }
    }

    /// Returns when the next backup starts, unless another job is running then.
    #[must_use]
    pub fn next_at(&self) -> UnixMillis {
        let due_at = self.retry_at.map_or(self.due_at, |at| at.min(self.due_at));
        self.rest.map_or(due_at, |(_, end)| end.max(due_at))
    }

    pub(super) fn is_due(&self, now: UnixMillis) -> bool {
        self.keep_for.is_none() && (self.next_at() <= now || self.is_ahead_of(now))
    }

    pub(super) fn is_resting(&self, now: UnixMillis) -> bool {
        self.rest
            .is_some_and(|(start, end)| start.saturating_sub(LONG_JOB) <= now && now < end)
    }

    /// Postpones the next job by a tenth of the time that `job` has taken. No replaced large value is
    /// reclaimed while a backup runs, so the jobs for a slow target must not follow each other at once.
    pub(super) fn rest_after(&mut self, job: &Job, has_succeeded: bool, now: UnixMillis) {
        let duration = now.saturating_sub(job.started_at);
        // A clock that has leapt must not stop the backups.
        let length = (duration / 10).min(RETRY_AFTER);
        let length = if job.base.is_some() && !has_succeeded {
            Some(length.max(LONG_JOB))
        } else {
            (duration >= LONG_JOB).then_some(length)
        };
        self.rest = length.map(|length| (now, now.saturating_add(length)));
    }

    /// Returns whether a clock that was ahead has set the next period. Waiting for that period would
    /// leave the cluster without backups.
    fn is_ahead_of(&self, now: UnixMillis) -> bool {
        self.due_at.saturating_sub(now) > self.every.saturating_mul(2)
    }

    /// Records that the backup of the current period begins, and returns its job. Periods that have
    /// passed without a backup are skipped.
    pub fn begin(&mut self, id: BackupId, partitions: u32, now: UnixMillis) -> Job {
        if self.is_ahead_of(now) {
            (self.due_at, self.satisfied_at) = (now, self.satisfied_at.min(now));
        }
        if let Some(late) = now.checked_sub(self.due_at) {
            let into_period = late.checked_rem(self.every).unwrap_or(0);
            self.due_at = (now - into_period).saturating_add(self.every);
        }
        self.retry_at = None;
        self.rest = None;
        let work = Work::Backup {
            id,
            partitions,
            is_scheduled: true,
            keep: self.keep,
        };
        Job {
            verified: self.verified.clone(),
            allows_plain: self.allows_plain == Some(true),
            ..Job::new(self.url.clone(), self.rate, work, now)
        }
    }

    /// Returns the job that takes a base for the recovery points.
    pub fn begin_base(&mut self, id: BackupId, partitions: u32, why: Base, now: UnixMillis) -> Job {
        Job {
            base: Some(why),
            ..self.begin(id, partitions, now)
        }
    }

    pub(super) fn retry_after_failure(&mut self, now: UnixMillis) {
        self.retry_at = Some(now.saturating_add(RETRY_AFTER));
    }
}
