//! Starts, resumes and abandons restores.

use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::{JobReply, RestoreBody};
use ringwood_backup::ledger::{Job, Ledger, Restore, Work};
use ringwood_backup::{
    BackupId, ClusterTag, Error, ExpiredKeys, Manifest, PointState, check_is_newest, points,
};
use ringwood_env::UnixMillis;
use ringwood_service::data::PastTime;
use ringwood_service::{RequestContext, Result, ServiceError};
use tokio::time::timeout;

use super::{Backups, invalid, rate};
use crate::backup::members::Members;
use crate::backup::namespaces::RestoredNamespaces;
use crate::backup::target::{PROMPT_TIMEOUT, TargetUrl, promptly};
use crate::backup::{report, space};

/// The limit on unfinished restores, each of which stays in the ledger.
const UNFINISHED_MAX: usize = 32;

/// The milliseconds that a point may take beyond its period before a later time is outside the window.
const POINT_DURATION: u64 = 5000;

impl Backups<'_> {
    /// Starts a restore, resumes the unfinished restore of the same backup and namespaces, or
    /// abandons the unfinished restores.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_EMPTY`, `NAMESPACE_NOT_FOUND`, `NAMESPACE_PROTECTED`, `BACKUP_JOB_NOT_FOUND`,
    /// `DISK_FULL`, `UPGRADE_REQUIRED`, or the errors of [`Backups::verify`].
    pub async fn restore(
        self,
        _context: &RequestContext<'_>,
        body: &RestoreBody,
    ) -> Result<JobReply> {
        let (url, rate) = (TargetUrl::parse(&body.url)?, rate(body.rate)?);
        if body.new_name.is_some() && body.namespace.is_none() {
            return Err(invalid(
                "a new name needs the namespace that gets it".to_owned(),
            ));
        }
        if (body.in_place || body.keep_tokens) && !body.overwrite {
            return Err(invalid(
                "`in_place` and `keep_tokens` need `overwrite`".to_owned(),
            ));
        }
        if body.abandon {
            return self.abandon(&url, body).await;
        }
        let (id, until) = self.choose(&url, body).await?;
        let (plan, manifest) = self.find(&url, id.as_deref()).await?;
        if let Some(until) = until {
            if !manifest.origin.half_restored.is_empty() {
                return Err(Error::HalfRestored(plan.id).into());
            }
            // A window proves that its point is the right one for a time.
            if body.to.is_none() || plan.id.point_time().is_none() {
                promptly(Box::pin(check_is_newest(&self.open(&url)?, &plan, until))).await?;
            }
        }
        let ledger = self.runtime.ledger.read().await?.ledger;
        let namespaces = RestoredNamespaces::new(&self.runtime.backend, &plan, &manifest);
        let restore = namespaces.plan(body, &plan, &ledger).await?;
        if restore.resumes.is_none() && ledger.unfinished_restores().count() >= UNFINISHED_MAX {
            let detail = format!(
                "{UNFINISHED_MAX} restores are unfinished, so nothing was restored; resume them, or \
                 give them up with `ringwood restore URL --abandon`"
            );
            return Err(ServiceError::new(Code::ClusterRefused, detail));
        }
        if restore.holds_both_versions() {
            space::check(Members(self.runtime), &manifest, &restore).await?;
        }
        let is_new = restore.resumes.is_none();
        let mut job = Job::new(url.to_string(), rate, Work::Restore(restore), self.now());
        job.key = plan.key;
        job.restores_from = Some(plan.started_at);
        job.restores_to = Some(manifest.finished_at);
        if body.dry_run {
            return Box::pin(self.preview_restore(&url, &job, &manifest)).await;
        }
        self.start_restore(&url, job, is_new).await
    }

    /// Describes a restore that does not start, with the keys that it would leave out now.
    async fn preview_restore(
        self,
        url: &TargetUrl,
        job: &Job,
        manifest: &Manifest,
    ) -> Result<JobReply> {
        let targets = job.restore().map_or(&[][..], |restore| &restore.targets);
        let now = self.runtime.backend.node.expiry_time();
        let mut expired = ExpiredKeys::new(manifest, targets.iter().map(|one| one.source), now);
        let target = self.open(url)?;
        let read = timeout(PROMPT_TIMEOUT, expired.read(&target)).await;
        read.unwrap_or(Ok(()))?;
        Ok(JobReply {
            state: "planned".to_owned(),
            expired_keys: expired.count(),
            estimated: expired.is_estimate(),
            ..report::job(job)
        })
    }

    /// Returns the backup or the point that a request selects, or `None` for the latest, and the time up to
    /// which it must be the newest. There is no such time if an operator has named it, now or for the
    /// restore that is resumed.
    async fn choose(
        self,
        url: &TargetUrl,
        body: &RestoreBody,
    ) -> Result<(Option<String>, Option<UnixMillis>)> {
        let time = body.to.as_deref().map(str::parse::<PastTime>).transpose()?;
        if body.id.is_some() && time.is_some() {
            return Err(invalid("give either `id` or `to`".to_owned()));
        }
        // The latest backup has changed since the interruption, and so has the meaning of a duration.
        let ledger = self.runtime.ledger.read().await?.ledger;
        let resumed = restore_to_resume(&ledger, url, body)
            .filter(|_| body.resume && !matches!(time, Some(PastTime::At(_))));
        let named = body.id.clone().or(resumed.map(|one| one.id.to_string()));
        match (named, time) {
            (Some(id), _) => Ok((Some(id), None)),
            (None, None) => Ok((None, Some(UnixMillis::MAX))),
            (None, Some(time)) => {
                let (id, time) = self.find_at(url, time).await?;
                Ok((Some(id.to_string()), Some(time)))
            }
        }
    }

    /// Returns the backup or the point for a time, and that time in Unix milliseconds.
    async fn find_at(self, url: &TargetUrl, time: PastTime) -> Result<(BackupId, UnixMillis)> {
        let node = &self.runtime.backend.node;
        let now = node.majority_time();
        let time = time.resolve(now.reached, now.latest)?;
        let target = self.open(url)?;
        let known = self.runtime.ledger.read().await?;
        let url = url.to_string();
        let state = Members(self.runtime).point_state(&known, &url).await;
        let schedule = known.ledger.point_schedule().filter(|one| one.url == url);
        let live = restorable_end(state, schedule.map(|one| one.every), now.latest);
        let own = ClusterTag::of(node.identity().ring);
        let id = promptly(points::find_at(&target, time, &own, live.as_ref())).await?;
        Ok((id, time))
    }

    /// Protects the backup from the prunes of other clusters, and then records the job.
    async fn start_restore(self, url: &TargetUrl, job: Job, is_new: bool) -> Result<JobReply> {
        let hold = job.hold().ok_or(Error::Revoked)?;
        let started = match promptly(hold.place(&self.open(url)?)).await {
            Ok(()) => self.start(job).await,
            Err(error) => Err(error),
        };
        if is_new
            && started
                .as_ref()
                .is_err_and(|error| error.outcome() == Outcome::NotApplied)
        {
            self.runtime.release(&hold).await;
        }
        started
    }

    async fn abandon(self, url: &TargetUrl, body: &RestoreBody) -> Result<JobReply> {
        if body.id.is_some()
            || body.to.is_some()
            || body.namespace.is_some()
            || body.overwrite
            || body.resume
            || body.dry_run
        {
            let detail = "`abandon` applies to all unfinished restores from a target, and takes only its URL";
            return Err(invalid(detail.to_owned()));
        }
        let abandon = |ledger: &mut Ledger| {
            let job = ledger.abandon_restores(&url.to_string());
            job.map(report::job).ok_or_else(|| {
                let detail = format!("no restore from {url} is unfinished");
                ServiceError::new(Code::BackupJobNotFound, detail)
            })
        };
        self.runtime.update_and_release(abandon).await
    }
}

/// Returns the newest point, with the last time for which a restore may select it.
///
/// While a schedule with this `period` takes points, that includes the wait for the next point. If the
/// points fail or have stopped, the wait may become a gap, so the window ends with the last attempt that succeeded.
fn restorable_end(state: PointState, period: Option<u64>, now: u64) -> Option<points::Confirmed> {
    let mut live = state.confirmed.filter(|_| state.is_sound)?;
    if let Some(period) = period.filter(|_| state.problem.is_none()) {
        let end = live.until.saturating_add(period * 2 + POINT_DURATION);
        live.until = live.until.max(end.min(now));
    }
    Some(live)
}

/// Returns the latest unfinished restore that has the target and the namespaces of a request.
fn restore_to_resume<'a>(
    ledger: &'a Ledger,
    url: &TargetUrl,
    body: &RestoreBody,
) -> Option<&'a Restore> {
    let (url, name) = (
        url.to_string(),
        body.new_name.as_ref().or(body.namespace.as_ref()),
    );
    let jobs = ledger.jobs().filter(|job| job.url == url);
    jobs.filter_map(Job::unfinished_restore)
        .find(|restore| match name {
            Some(name) => restore.targets.iter().all(|one| one.name == *name),
            None => restore.with_settings,
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_includes_the_wait_for_the_next_point_only_while_points_succeed() {
        let end = |problem: Option<&str>, period, now| {
            let state = PointState {
                confirmed: Some(points::Confirmed {
                    point: BackupId::new(0, 0),
                    until: 10_000,
                }),
                is_sound: true,
                problem: problem.map(str::to_owned),
                ..PointState::default()
            };
            restorable_end(state, period, now).unwrap().until
        };
        assert_eq!(end(None, Some(2000), 11_000), 11_000);
        assert_eq!(end(None, Some(2000), 60_000), 19_000);
        assert_eq!(end(Some("the target is full"), Some(2000), 60_000), 10_000);
        assert_eq!(end(None, None, 60_000), 10_000);
    }
}
