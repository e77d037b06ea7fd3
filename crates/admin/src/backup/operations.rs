//! The backup operations that clients call.
//!
//! An operation that starts a job first does every check that is quick: the URL, the credentials of
//! each node, the backup, and the namespaces. It returns as soon as the job is recorded.

mod history;
mod restore;

use futures_util::future::try_join;
use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::{
    BackupBody, BackupList, BackupStatus, JobReply, PruneBody, ScheduleBody, VerifyBackupBody,
};
use ringwood_backup::ledger::{self, Base, Job, Ledger, Schedule, Work};
use ringwood_backup::{
    BackupId, ClusterTag, Error, Manifest, Origin, Plan, Retention, catalog, points, without_keys,
};
use ringwood_service::auth::Role;
use ringwood_service::telemetry::Page;
use ringwood_service::{RequestContext, Result, ServiceError};

use super::members::Members;
use super::target::{Target, TargetUrl, promptly};
use super::{BackupRuntime, keys, new_backup_id, open_target, report};

/// The default throttle of each node, in bytes of keys and values per second. It leaves the pace to the
/// scheduler.
pub const DEFAULT_RATE: u64 = ringwood_node::UNLIMITED_RATE;
/// The lowest throttle. One large value must not take so long that a job looks stalled.
const RATE_MIN: u64 = 64 << 10;
/// The limit on periods and ages, in seconds: ten years.
const SECONDS_MAX: u64 = 3653 * 86_400;

/// The shortest period of recovery points, in milliseconds.
const POINT_PERIOD_MIN: u64 = 100;

/// The kind of backup that is about to begin.
#[derive(Clone, Copy)]
struct NewBackup {
    /// Whether it shares no object with earlier backups.
    full: bool,
    /// Set if it begins a chain of recovery points.
    base: Option<Base>,
    /// The operator's choice, as in [`Schedule::allows_plain`].
    allows_plain: Option<bool>,
    /// Whether an operator is setting the schedule, and so accepts a known loss of the target's history.
    accepts_loss: bool,
}

impl NewBackup {
    const fn of(schedule: &Schedule, base: Option<Base>) -> Self {
        Self {
            full: false,
            base,
            allows_plain: schedule.allows_plain,
            accepts_loss: false,
        }
    }
}

/// The operations on backups.
#[derive(Clone, Copy)]
pub struct Backups<'a> {
    runtime: &'a BackupRuntime,
}

impl<'a> Backups<'a> {
    pub(crate) fn new(runtime: &'a BackupRuntime) -> Self {
        Self { runtime }
    }

    /// Lists the backups in a target, and the windows of its recovery points.
    ///
    /// # Errors
    /// Fails if the URL is invalid or the target cannot be read.
    pub async fn list(self, _context: &RequestContext<'_>, url: &str) -> Result<BackupList> {
        let url = TargetUrl::parse(url)?;
        let target = self.open(&url)?;
        let windows = points::windows(&target);
        let (entries, windows) = promptly(try_join(catalog::list(&target), windows)).await?;
        let own = ClusterTag::of(self.runtime.backend.node.identity().ring);
        // A node that has no topology yet can still list a target.
        let known = self.runtime.ledger.read().await;
        let kept = known
            .map(|known| known.ledger.kept_for_losses(&entries, &own))
            .unwrap_or_default();
        Ok(BackupList {
            backups: entries
                .iter()
                .map(|one| report::backup(one, kept.contains(&one.id)))
                .collect(),
            windows: windows.into_iter().map(report::window).collect(),
        })
    }

    /// Returns the jobs and the schedule, as this node knows them.
    ///
    /// # Errors
    /// `UNAVAILABLE` if this node has no topology.
    pub async fn status(self, context: &RequestContext<'_>) -> Result<BackupStatus> {
        let known = self.runtime.ledger.read().await?;
        let points = match known.ledger.point_schedule() {
            Some(schedule) => Some(
                Members(self.runtime)
                    .point_state(&known, &schedule.url)
                    .await,
            ),
            None => None,
        };
        let mut status = report::status(&known.ledger, points, self.now());
        // An error can name a key, which a monitor may not read.
        if context.principal().role() != Some(Role::Admin) {
            for job in &mut status.jobs {
                job.error = job.error.as_deref().map(without_keys);
                job.problem = job.problem.as_deref().map(without_keys);
            }
            if let Some(points) = &mut status.points {
                points.problem = points.problem.as_deref().map(without_keys);
                points.upkeep_problem = points.upkeep_problem.as_deref().map(without_keys);
            }
        }
        Ok(status)
    }

    /// Appends the backup metrics to `page`.
    pub async fn render_metrics(self, context: &RequestContext<'_>, page: &mut Page) {
        if let Ok(status) = self.status(context).await {
            report::render_metrics(&status, page);
        }
    }

    /// Starts a backup.
    ///
    /// # Errors
    /// `BACKUP_JOB_RUNNING`, `BACKUP_KEY_MISMATCH`, or an error of the URL or the target.
    pub async fn create(
        self,
        _context: &RequestContext<'_>,
        body: &BackupBody,
    ) -> Result<JobReply> {
        let (url, rate) = (TargetUrl::parse(&body.url)?, rate(body.rate)?);
        self.check_idle().await?;
        let start = |ledger: &mut Ledger, plan: &Plan| {
            let work = Work::Backup {
                id: plan.id.clone(),
                partitions: plan.partitions,
                is_scheduled: false,
                keep: None,
            };
            let mut job = Job::new(url.to_string(), rate, work, plan.started_at);
            job.allows_plain = body.allow_plain;
            start_in(ledger, job.with_key(plan.key.clone()))
        };
        let wanted = NewBackup {
            full: body.full,
            base: None,
            allows_plain: Some(body.allow_plain),
            accepts_loss: false,
        };
        self.begin_backup(&url, wanted, start).await
    }

    /// Starts to download and check a backup.
    ///
    /// # Errors
    /// `BACKUP_JOB_RUNNING`, `BACKUP_NOT_FOUND`, `BACKUP_UNREADABLE`, or an error of the target.
    pub async fn verify(
        self,
        _context: &RequestContext<'_>,
        body: &VerifyBackupBody,
    ) -> Result<JobReply> {
        let (url, rate) = (TargetUrl::parse(&body.url)?, rate(body.rate)?);
        let (plan, _) = self.find(&url, body.id.as_deref()).await?;
        let work = Work::Verify {
            id: plan.id,
            partitions: plan.partitions,
        };
        let mut job = Job::new(url.to_string(), rate, work, self.now()).with_key(plan.key);
        job.covers_all_points = body.id.is_none();
        self.start(job).await
    }

    /// Starts to remove backups and the objects that only they need. A dry run lists those backups.
    ///
    /// # Errors
    /// `BACKUP_JOB_RUNNING`, `BACKUP_NOT_FOUND`, `PARAMETER_INVALID`, or an error of the target.
    pub async fn prune(self, _context: &RequestContext<'_>, body: &PruneBody) -> Result<JobReply> {
        let url = TargetUrl::parse(&body.url)?;
        let retention = Retention {
            keep: keep(body.keep)?,
            keep_within: (body.keep_within.map(|age| millis("keep_within", age))).transpose()?,
            remove: body
                .ids
                .iter()
                .map(|id| parse_id(id))
                .collect::<Result<_>>()?,
            ..Retention::default()
        };
        if retention == Retention::default() {
            return Err(invalid(
                "a prune needs `keep`, `keep_within` or `ids`".to_owned(),
            ));
        }
        self.check_idle().await?;
        let ids = promptly(catalog::ids(&self.open(&url)?)).await?;
        if let Some(unknown) = retention.remove.iter().find(|id| !ids.contains(id)) {
            return Err(Error::UnknownBackup(unknown.clone()).into());
        }
        Members(self.runtime).probe(&url, ids.last()).await?;
        let work = Work::Prune(Retention {
            with_points: body.with_points,
            ..retention
        });
        let rate = rate(body.rate)?;
        let job = Job::new(url.to_string(), rate, work, self.now());
        if body.dry_run {
            return self.preview_prune(&url, &job).await;
        }
        self.start(job).await
    }

    /// Describes a prune that does not start. It selects the backups as the leader would now.
    async fn preview_prune(self, url: &TargetUrl, job: &Job) -> Result<JobReply> {
        let node = &self.runtime.backend.node;
        let entries = promptly(catalog::list(&self.open(url)?)).await?;
        let ledger = self.runtime.ledger.read().await?.ledger;
        let own = ClusterTag::of(node.identity().ring);
        let mut retention = ledger.retention(job);
        (retention.needed).extend(ledger.kept_for_losses(&entries, &own));
        let removed = retention.preview(&entries, &own, node.majority_time().confirmed)?;
        Ok(JobReply {
            state: "planned".to_owned(),
            backups_to_remove: removed.iter().map(ToString::to_string).collect(),
            ..report::job(job)
        })
    }

    /// Cancels the running job. A cancelled backup is removed unless its commit has begun.
    ///
    /// # Errors
    /// `BACKUP_JOB_NOT_FOUND` if no job is running, or `BACKUP_JOB_RUNNING` if a restore has already switched.
    pub async fn cancel(self, _context: &RequestContext<'_>) -> Result<JobReply> {
        let cancel = |ledger: &mut Ledger| {
            if ledger.running().is_some_and(|job| !job.can_be_cancelled()) {
                let detail = "the restore has already replaced the namespaces, so it cannot be cancelled; `ringwood backup status --wait` follows its last step";
                return Err(ServiceError::new(Code::BackupJobRunning, detail));
            }
            let job = ledger.end(self.now(), ledger::Outcome::Cancelled).cloned();
            job.ok_or_else(|| {
                ServiceError::new(Code::BackupJobNotFound, "no backup job is running")
            })
        };
        let job = self.runtime.update_and_release(cancel).await?;
        self.discard(&job).await;
        Ok(report::job(&job))
    }

    /// Sets the schedule, and starts its first backup unless a job is running.
    ///
    /// # Errors
    /// `PARAMETER_INVALID`, `BACKUP_KEY_MISMATCH`, `UPGRADE_REQUIRED`, or an error of the URL or the target.
    pub async fn set_schedule(
        self,
        context: &RequestContext<'_>,
        body: &ScheduleBody,
    ) -> Result<BackupStatus> {
        let (url, rate) = (TargetUrl::parse(&body.url)?, rate(body.rate)?);
        let (every, keep_for) = timing(body)?;
        let keep = keep(body.keep)?;
        let base = keep_for.map(|_| Base::Needed);
        let mut continued = None;
        if base.is_some() {
            continued = Box::pin(self.continued_base(&url)).await?;
        }
        let set = |ledger: &mut Ledger, plan: &Plan| {
            let now = plan.started_at;
            let mut schedule = Schedule::new(url.to_string(), every, keep, rate, now);
            let is_idle = ledger.running().is_none();
            schedule.is_encrypted = plan.key.is_some();
            schedule.allows_plain = Some(body.allow_plain);
            schedule.keep_for = keep_for;
            // A change of the period or of the window must not download all points' data again.
            let previous = ledger
                .point_schedule()
                .filter(|one| one.url == schedule.url);
            schedule.verified = previous.and_then(|one| one.verified.clone());
            if is_idle {
                let mut job = schedule.begin(plan.id.clone(), plan.partitions, now);
                job.base = base;
                start_in(ledger, job.with_key(plan.key.clone()))?;
            }
            ledger.set_schedule(schedule, continued.clone());
            Ok((!is_idle).then(|| plan.id.clone()))
        };
        let wanted = NewBackup {
            full: false,
            base,
            allows_plain: Some(body.allow_plain),
            accepts_loss: true,
        };
        if let Some(unused) = self.begin_backup(&url, wanted, set).await? {
            self.withdraw(&url, &unused).await;
        }
        self.status(context).await
    }

    /// Removes the schedule, if there is one. A running backup continues.
    ///
    /// # Errors
    /// `CLUSTER_UNDECIDED` if the metadata group does not commit the change.
    pub async fn remove_schedule(self, context: &RequestContext<'_>) -> Result<BackupStatus> {
        // A cluster that has never run a job may have members that cannot read the ledger.
        let known = self.runtime.ledger.read().await?;
        if known.revision > 0 || known.ledger.schedule.is_some() {
            let remove = |ledger: &mut Ledger| Ok(ledger.schedule.take());
            self.runtime.ledger.update(remove).await?;
        }
        self.status(context).await
    }

    /// Starts the backup that is due. If it cannot start, it is recorded as a failed job.
    pub(super) async fn start_scheduled(self) -> Result<()> {
        let Some(due) = self.runtime.ledger.read().await?.ledger.schedule.clone() else {
            return Ok(());
        };
        let start = |ledger: &mut Ledger, id: &BackupId, key, now| {
            let partitions = self.runtime.backend.node.identity().ring.partitions().get();
            let schedule = ledger
                .schedule
                .as_mut()
                .filter(|schedule| **schedule == due);
            let schedule = schedule.ok_or_else(schedule_changed)?;
            let job = schedule.begin(id.clone(), partitions, now);
            start_in(ledger, job.with_key(key)).map(drop)
        };
        let url = TargetUrl::parse(&due.url)?;
        let with_plan = |ledger: &mut Ledger, plan: &Plan| {
            keys::check_schedule(&due, plan.key.as_deref())?;
            start(ledger, &plan.id, plan.key.clone(), plan.started_at)
        };
        let wanted = NewBackup::of(&due, None);
        let Err(error) = self.begin_backup(&url, wanted, with_plan).await else {
            return Ok(());
        };
        let fail = |ledger: &mut Ledger| {
            let now = self.now();
            start(ledger, &new_backup_id(now), None, now)?;
            ledger.end(now, ledger::Outcome::Failed(error.to_string()));
            Ok(())
        };
        self.runtime.ledger.update(fail).await?;
        tracing::error!(%url, %error, "the scheduled backup could not start");
        Ok(())
    }

    /// Starts a base for the recovery points of `known`, unless a job is running or has just failed. A
    /// failure to start is not recorded as a job, because the caller tries again soon.
    pub(super) async fn start_base(self, known: &Ledger, why: Base) -> Result<()> {
        let due = known.point_schedule();
        let Some(due) = due.filter(|_| known.may_start_base(self.now())) else {
            return Ok(());
        };
        let start = |ledger: &mut Ledger, plan: &Plan| {
            keys::check_schedule(due, plan.key.as_deref())?;
            let schedule = ledger.schedule.as_mut().filter(|one| *one == due);
            let schedule = schedule.ok_or_else(schedule_changed)?;
            let job = schedule.begin_base(plan.id.clone(), plan.partitions, why, plan.started_at);
            start_in(ledger, job.with_key(plan.key.clone())).map(drop)
        };
        let url = TargetUrl::parse(&due.url)?;
        let wanted = NewBackup::of(due, Some(why));
        Box::pin(self.begin_backup(&url, wanted, start)).await
    }

    /// Returns the newest recovery point in a target, with the idle time that no object records yet.
    async fn live_point(self, url: &TargetUrl) -> Option<points::Confirmed> {
        let known = self.runtime.ledger.read().await.ok()?;
        let state = Members(self.runtime)
            .point_state(&known, &url.to_string())
            .await;
        state.confirmed.filter(|_| state.is_sound)
    }

    /// Removes the backup of a job that ended before its commit.
    pub(super) async fn discard(self, job: &Job) {
        if let (Some(id), Ok(url)) = (job.discardable_backup(), TargetUrl::parse(&job.url)) {
            self.withdraw(&url, id).await;
        }
    }

    async fn withdraw(self, url: &TargetUrl, id: &BackupId) {
        let withdraw = async { promptly(catalog::withdraw(&self.open(url)?, id)).await };
        if let Err(error) = withdraw.await {
            tracing::warn!(%id, %error, "cannot remove an incomplete backup; a later prune removes it");
        }
    }

    /// Writes the plan of a new backup, checks that all nodes see it, and then applies `start` to
    /// the ledger.
    async fn begin_backup<T: Send>(
        self,
        url: &TargetUrl,
        wanted: NewBackup,
        start: impl Fn(&mut Ledger, &Plan) -> Result<T> + Sync,
    ) -> Result<T> {
        let node = &self.runtime.backend.node;
        let keys = keys::read(&self.runtime.backend)?;
        let key = keys.first().map(|key| key.id().to_string());
        Members(self.runtime).check_key(key.as_deref()).await?;
        match (&key, wanted.allows_plain) {
            (None, Some(false)) => Members(self.runtime).check_unencrypted().await?,
            (None, None) if node.engine().encryption_status().is_some() => tracing::warn!(
                %url,
                "the data directory is encrypted, but the backup is not; set backup_key_file, or set \
                 the schedule again with --allow-plain"
            ),
            _ => {}
        }
        let ledger = self.runtime.ledger.read().await?.ledger;
        // An operator cannot have accepted a loss that nothing has reported yet.
        let history = ledger.history_in(&url.to_string()).unwrap_or_default();
        let accepts_loss = wanted.accepts_loss && history.lost_at.is_some();
        if !accepts_loss {
            Box::pin(self.check_history(&ledger, url, self.open(url).as_ref())).await?;
        }
        let target = Target::create(url, &[node.data_dir()])?.with_keys(keys);
        let (id, ring, now) = (new_backup_id(self.now()), node.identity().ring, self.now());
        // A point from before the latest backup is an older state to build on.
        let last = ledger
            .last_backup()
            .filter(|last| last.url == url.to_string());
        let point = self.live_point(url).await.filter(|live| {
            live.point.point_time().is_some()
                && last.is_none_or(|last| last.started_at <= live.until)
        });
        let NewBackup { full, base, .. } = wanted;
        let is_own = |origin: &Origin| base != Some(Base::NewSeries) && ledger.has_taken(origin);
        let how = catalog::Begin {
            full,
            has_points: base.is_some(),
            point: point.as_ref().map(|live| &live.point),
            is_own: Some(&is_own),
        };
        let plan = promptly(catalog::begin_with(&target, id, ring, now, how)).await?;
        let started = async {
            // The directory may have been unmounted since the first check.
            if !accepts_loss && url.directory().is_some() {
                Box::pin(self.check_history(&ledger, url, Ok(&target))).await?;
            }
            Members(self.runtime).probe(url, Some(&plan.id)).await?;
            self.runtime
                .ledger
                .update(|ledger| start(ledger, &plan))
                .await
        };
        let started = started.await;
        match &started {
            Ok(_) => self.runtime.job_started.notify_one(),
            Err(error) if error.outcome() == Outcome::NotApplied => {
                self.withdraw(url, &plan.id).await
            }
            Err(_) => {}
        }
        started
    }

    /// Finds a complete backup, and checks that all nodes see it.
    async fn find(self, url: &TargetUrl, id: Option<&str>) -> Result<(Plan, Manifest)> {
        let id = id.map(parse_id).transpose()?;
        self.check_idle().await?;
        let (plan, manifest) = promptly(catalog::find(&self.open(url)?, id.as_ref())).await?;
        if id.is_none() {
            catalog::check_not_ahead(&plan, self.now())?;
        }
        if let Some(key) = &plan.key {
            Members(self.runtime).check_key(Some(key)).await?;
        }
        Members(self.runtime).probe(url, Some(&plan.id)).await?;
        Ok((plan, manifest))
    }

    async fn start(self, job: Job) -> Result<JobReply> {
        let start = |ledger: &mut Ledger| start_in(ledger, job.clone());
        let started = self.runtime.ledger.update(start).await?;
        self.runtime.job_started.notify_one();
        Ok(started)
    }

    /// Fails early if a job is running. The ledger decides again when the new job is recorded.
    async fn check_idle(self) -> Result<()> {
        let ledger = self.runtime.ledger.read().await?.ledger;
        let running = ledger.running().filter(|job| !job.gives_way());
        running.map_or(Ok(()), |job| Err(busy(job)))
    }

    fn open(self, url: &TargetUrl) -> Result<Target> {
        open_target(&self.runtime.backend, url)
    }

    fn now(self) -> u64 {
        self.runtime.backend.node.now()
    }
}

fn start_in(ledger: &mut Ledger, job: Job) -> Result<JobReply> {
    ledger.start(job).map(report::job).map_err(busy)
}

fn busy(job: &Job) -> ServiceError {
    let JobReply {
        number, kind, url, ..
    } = report::job(job);
    let detail = format!(
        "job {number} ({kind}, {url}) is running, and a cluster runs one backup job at a time; \
         wait for it, or run `ringwood backup cancel`"
    );
    ServiceError::new(Code::BackupJobRunning, detail)
}

fn schedule_changed() -> ServiceError {
    ServiceError::new(Code::ChangedMeanwhile, "the schedule has changed")
}

fn invalid(detail: String) -> ServiceError {
    ServiceError::new(Code::ParameterInvalid, detail)
}

fn parse_id(id: &str) -> Result<BackupId> {
    id.parse().map_err(|error| invalid(format!("{error}")))
}

fn rate(rate: Option<u64>) -> Result<u64> {
    match rate.unwrap_or(DEFAULT_RATE) {
        rate @ RATE_MIN.. => Ok(rate),
        rate => Err(invalid(format!(
            "the rate must be at least {RATE_MIN} bytes per second, not {rate}"
        ))),
    }
}

fn keep(keep: Option<u32>) -> Result<Option<u32>> {
    match keep {
        Some(0) => Err(invalid(
            "`keep` must be at least 1; remove the last backup by its id".to_owned(),
        )),
        keep => Ok(keep),
    }
}

/// Returns the period of a schedule, and the window of its recovery points, in milliseconds.
fn timing(body: &ScheduleBody) -> Result<(u64, Option<u64>)> {
    let keep_for = body.keep_for.map(|age| millis("keep_for", age));
    let keep_for = keep_for.transpose()?;
    let every = match body.every_ms {
        Some(every) => every,
        None => millis("every", body.every)?,
    };
    let fault = match keep_for {
        _ if body.every_ms.is_some() && body.every != 0 => "give either `every` or `every_ms`",
        None if body.every_ms.is_some() => {
            "`every_ms` is the period of recovery points, and needs `keep_for`"
        }
        Some(_) if body.keep.is_some() => {
            "give either `keep`, for backups, or `keep_for`, for recovery points"
        }
        Some(_) if every < POINT_PERIOD_MIN => {
            "the period of recovery points must be at least 100 ms"
        }
        Some(age) if age < every => "`keep_for` must be at least as long as the period",
        _ => return Ok((every, keep_for)),
    };
    Err(invalid(fault.to_owned()))
}

fn millis(field: &str, seconds: u64) -> Result<u64> {
    match seconds {
        1..=SECONDS_MAX => Ok(seconds * 1000),
        _ => Err(invalid(format!(
            "`{field}` must be from 1 second to 10 years"
        ))),
    }
}
