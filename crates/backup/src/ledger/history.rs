//! The ledger's record of the backup that the target of the schedule must have.
//!
//! The target is the only list of its backups, so an unmounted directory or an emptied bucket looks like a
//! new target. The ledger therefore names the latest backup there. If that backup disappears, the target has
//! lost its *history*, and the ledger reports this until the backup returns or an operator sets the schedule.

use ringwood_env::UnixMillis;
use serde::{Deserialize, Serialize};

use super::{Job, Ledger, Schedule, Work};
use crate::id::BackupId;

/// The latest backup in the target of the schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// The backup, which is a base if the schedule takes points. It is `None` before the schedule's first
    /// backup, and after an operator has pruned it.
    pub latest: Option<BackupId>,
    /// When the backup was found missing. Later backups then do not replace it.
    pub lost_at: Option<UnixMillis>,
}

impl Ledger {
    /// Replaces the schedule, which accepts any loss of the history in its target. `base` is the backup in
    /// that target on which the points of the new schedule continue, if there is one.
    pub fn set_schedule(&mut self, schedule: Schedule, base: Option<BackupId>) {
        self.schedule = Some(schedule);
        self.history = Some(History {
            latest: base,
            lost_at: None,
        });
        if let Some(job) = self.running().cloned() {
            self.shorten_history(&job);
        }
    }

    /// Returns the history of the target `url`, if the schedule uses that target.
    #[must_use]
    pub fn history_in(&self, url: &str) -> Option<History> {
        let schedule = self.schedule.as_ref();
        let schedule = schedule.filter(|one| is_same_target(&one.url, url))?;
        // Releases before 0.20.0 do not store the history.
        let inferred = || History {
            latest: match schedule.keep_for {
                Some(_) => self.chain().map(|chain| chain.newest.backup()),
                None => (self.last_backup.as_ref())
                    .filter(|last| is_same_target(&last.url, url))
                    .map(|last| last.id.clone()),
            },
            lost_at: None,
        };
        Some(self.history.clone().unwrap_or_else(inferred))
    }

    /// Records that the target `url` has lost or regained the backup that `found` names. Returns `false`,
    /// and changes nothing, if the ledger no longer expects that backup.
    pub fn record_history(&mut self, url: &str, found: &History) -> bool {
        let is_expected = (self.history_in(url)).is_some_and(|one| one.latest == found.latest);
        if is_expected {
            self.history = Some(found.clone());
        }
        is_expected
    }

    /// Expects the backup that `job` has just committed.
    pub(super) fn extend_history(&mut self, job: &Job) {
        let counts = job.base.is_some() || self.point_schedule().is_none();
        if counts && self.intact_history(&job.url).is_some() {
            self.history = Some(History {
                latest: job.work.backup().cloned(),
                lost_at: None,
            });
        }
    }

    /// Stops expecting a backup that `job` is about to remove at the request of an operator.
    pub(super) fn shorten_history(&mut self, job: &Job) {
        if let Work::Prune(retention) = &job.work
            && (retention.with_points || self.point_schedule().is_none())
            && let Some(latest) = self.intact_history(&job.url).and_then(|one| one.latest)
            && retention.remove.contains(&latest)
        {
            self.history = Some(History::default());
        }
    }

    fn intact_history(&self, url: &str) -> Option<History> {
        self.history_in(url).filter(|one| one.lost_at.is_none())
    }
}

pub(super) fn is_same_target(url: &str, other: &str) -> bool {
    url.trim_end_matches('/') == other.trim_end_matches('/')
}
