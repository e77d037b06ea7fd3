//! The backup operations that clients call.
//!
//! An operation that starts a job first does every check that is quick: the URL, the credentials of
//! each node, the backup, and the namespaces. It returns as soon as the job is recorded.

mod restore;

use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::{
    BackupBody, BackupList, BackupStatus, JobReply, PruneBody, ScheduleBody, VerifyBackupBody,
};
use ringwood_backup::ledger::{self, Job, Ledger, Schedule, Work};
use ringwood_backup::{
    BackupId, ClusterTag, Error, Manifest, Plan, Retention, catalog, without_keys,
};
use ringwood_protocol::topology::Feature;
use ringwood_service::auth::Role;
use ringwood_service::telemetry::Page;
use ringwood_service::{RequestContext, Result, ServiceError};

use super::members::Members;
use super::target::{Target, TargetUrl, promptly};
use super::{BackupRuntime, keys, new_backup_id, open_target, report};

/// The default throttle of each node, in bytes of keys and values per second. It leaves the pace to the
/// scheduler.
pub const DEFAULT_RATE: u64 = ringwood_node::UNLIMITED_RATE;
/// The default while a member may run a release whose jobs do not give way to short requests.
const RATE_DURING_UPGRADE: u64 = 20 << 20;
/// The lowest throttle. One large value must not take so long that a job looks stalled.
const RATE_MIN: u64 = 64 << 10;
/// The limit on periods and ages, in seconds: ten years.
const SECONDS_MAX: u64 = 3653 * 86_400;

/// The operations on backups.
#[derive(Clone, Copy)]
pub struct Backups<'a> {
    runtime: &'a BackupRuntime,
}

impl<'a> Backups<'a> {
    pub(crate) fn new(runtime: &'a BackupRuntime) -> Self {
        Self { runtime }
    }

    /// Lists the backups in a target.
    ///
    /// # Errors
    /// Fails if the URL is invalid or the target cannot be read.
    pub async fn list(self, _context: &RequestContext<'_>, url: &str) -> Result<BackupList> {
        let target = self.open(&TargetUrl::parse(url)?)?;
        let entries = promptly(catalog::list(&target)).await?;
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
        })
    }

    /// Returns the jobs and the schedule, as this node knows them.
    ///
    /// # Errors
    /// `UNAVAILABLE` if this node has no topology.
    pub async fn status(self, context: &RequestContext<'_>) -> Result<BackupStatus> {
        let known = self.runtime.ledger.read().await?;
        let mut status = report::status(&known.ledger, self.now());
        // An error can name a key, which a monitor may not read.
        if context.principal().role() != Some(Role::Admin) {
            for job in &mut status.jobs {
                job.error = job.error.as_deref().map(without_keys);
                job.problem = job.problem.as_deref().map(without_keys);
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
    /// `BACKUP_JOB_RUNNING`, or an error of the URL or the target.
    pub async fn create(
        self,
        _context: &RequestContext<'_>,
        body: &BackupBody,
    ) -> Result<JobReply> {
        let (url, rate) = (TargetUrl::parse(&body.url)?, rate(self.runtime, body.rate)?);
        self.check_idle().await?;
        let start = |ledger: &mut Ledger, plan: &Plan| {
            let work = Work::Backup {
                id: plan.id.clone(),
                partitions: plan.partitions,
                is_scheduled: false,
                keep: None,
            };
            let job = Job::new(url.to_string(), rate, work, plan.started_at);
            start_in(ledger, job.with_key(plan.key.clone()))
        };
        self.begin_backup(&url, body.full, start).await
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
        let (url, rate) = (TargetUrl::parse(&body.url)?, rate(self.runtime, body.rate)?);
        let (plan, _) = self.find(&url, body.id.as_deref()).await?;
        let work = Work::Verify {
            id: plan.id,
            partitions: plan.partitions,
        };
        self.start(&url, rate, work, plan.key).await
    }

    /// Starts to remove backups and the objects that only they need.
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
        self.start(
            &url,
            rate(self.runtime, body.rate)?,
            Work::Prune(retention),
            None,
        )
        .await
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
    /// `PARAMETER_INVALID`, or an error of the URL or the target.
    pub async fn set_schedule(
        self,
        context: &RequestContext<'_>,
        body: &ScheduleBody,
    ) -> Result<BackupStatus> {
        let (url, rate) = (TargetUrl::parse(&body.url)?, rate(self.runtime, body.rate)?);
        let (every, keep) = (millis("every", body.every)?, keep(body.keep)?);
        let set = |ledger: &mut Ledger, plan: &Plan| {
            let now = plan.started_at;
            let mut schedule = Schedule::new(url.to_string(), every, keep, rate, now);
            let is_idle = ledger.running().is_none();
            schedule.is_encrypted = plan.key.is_some();
            if is_idle {
                let job = schedule.begin(plan.id.clone(), plan.partitions, now);
                start_in(ledger, job.with_key(plan.key.clone()))?;
            }
            ledger.schedule = Some(schedule);
            Ok((!is_idle).then(|| plan.id.clone()))
        };
        if let Some(unused) = self.begin_backup(&url, false, set).await? {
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
            let schedule = schedule.ok_or_else(|| {
                ServiceError::new(Code::ChangedMeanwhile, "the schedule has changed")
            })?;
            let job = schedule.begin(id.clone(), partitions, now);
            start_in(ledger, job.with_key(key)).map(drop)
        };
        let url = TargetUrl::parse(&due.url)?;
        let with_plan = |ledger: &mut Ledger, plan: &Plan| {
            keys::check_schedule(&due, plan.key.as_deref())?;
            start(ledger, &plan.id, plan.key.clone(), plan.started_at)
        };
        let Err(error) = self.begin_backup(&url, false, with_plan).await else {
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
        full: bool,
        start: impl Fn(&mut Ledger, &Plan) -> Result<T> + Sync,
    ) -> Result<T> {
        let node = &self.runtime.backend.node;
        let keys = keys::read(&self.runtime.backend)?;
        let key = keys.first().map(|key| key.id().to_string());
        Members(self.runtime).check_key(key.as_deref()).await?;
        if key.is_none() && node.engine().encryption_status().is_some() {
            tracing::warn!(%url, "the data directory is encrypted, but the backup is not; set backup_key_file");
        }
        let target = Target::create(url, &[node.data_dir()])?.with_keys(keys);
        let (id, ring, now) = (new_backup_id(self.now()), node.identity().ring, self.now());
        let plan = promptly(catalog::begin(&target, id, ring, now, full)).await?;
        let started = async {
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
        if let Some(key) = &plan.key {
            Members(self.runtime).check_key(Some(key)).await?;
        }
        Members(self.runtime).probe(url, Some(&plan.id)).await?;
        Ok((plan, manifest))
    }

    async fn start(
        self,
        url: &TargetUrl,
        rate: u64,
        work: Work,
        key: Option<String>,
    ) -> Result<JobReply> {
        let job = Job::new(url.to_string(), rate, work, self.now()).with_key(key);
        let start = |ledger: &mut Ledger| start_in(ledger, job.clone());
        let started = self.runtime.ledger.update(start).await?;
        self.runtime.job_started.notify_one();
        Ok(started)
    }

    /// Fails early if a job is running. The ledger decides again when the new job is recorded.
    async fn check_idle(self) -> Result<()> {
        let ledger = self.runtime.ledger.read().await?.ledger;
        ledger.running().map_or(Ok(()), |job| Err(busy(job)))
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

fn invalid(detail: String) -> ServiceError {
    ServiceError::new(Code::ParameterInvalid, detail)
}

fn parse_id(id: &str) -> Result<BackupId> {
    id.parse().map_err(|error| invalid(format!("{error}")))
}

fn rate(runtime: &BackupRuntime, rate: Option<u64>) -> Result<u64> {
    let default = match runtime.backend.node.supports(Feature::UnlimitedStreaming) {
        true => DEFAULT_RATE,
        false => RATE_DURING_UPGRADE,
    };
    match rate.unwrap_or(default) {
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

fn millis(field: &str, seconds: u64) -> Result<u64> {
    match seconds {
        1..=SECONDS_MAX => Ok(seconds * 1000),
        _ => Err(invalid(format!(
            "`{field}` must be from 1 second to 10 years"
        ))),
    }
}
