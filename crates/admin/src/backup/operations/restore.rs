//! Starts, resumes and abandons restores.

use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::{JobReply, RestoreBody};
use ringwood_backup::Error;
use ringwood_backup::ledger::{Job, Ledger, Restore, Work};
use ringwood_backup::marks::Hold;
use ringwood_service::{RequestContext, Result, ServiceError};

use super::{Backups, invalid, rate};
use crate::backup::members::Members;
use crate::backup::namespaces::RestoredNamespaces;
use crate::backup::target::{TargetUrl, promptly};
use crate::backup::{report, space};

/// The limit on unfinished restores, each of which stays in the ledger.
const UNFINISHED_MAX: usize = 32;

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
        let (url, rate) = (TargetUrl::parse(&body.url)?, rate(self.runtime, body.rate)?);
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
        // The schedule may have taken later backups since the interruption.
        let ledger = self.runtime.ledger.read().await?.ledger;
        let resumed = restore_to_resume(&ledger, &url, body).filter(|_| body.resume);
        let id = body.id.clone().or(resumed.map(|one| one.id.to_string()));
        let (plan, manifest) = self.find(&url, id.as_deref()).await?;
        if id.is_none() && !manifest.origin.half_restored.is_empty() {
            return Err(Error::HalfRestored(plan.id).into());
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
        if body.dry_run {
            let job = Job::new(url.to_string(), rate, Work::Restore(restore), self.now());
            return Ok(JobReply {
                state: "planned".to_owned(),
                ..report::job(&job.with_key(plan.key))
            });
        }
        let node = &self.runtime.backend.node;
        match restore.staging {
            Some(staging) if staging.is_resumable => node.enable_guarded_restores()?,
            Some(_) => node.enable_staging()?,
            None => {}
        }
        self.start_restore(&url, rate, restore, plan.key).await
    }

    /// Protects the backup from the prunes of other clusters, and then records the job.
    async fn start_restore(
        self,
        url: &TargetUrl,
        rate: u64,
        restore: Restore,
        key: Option<String>,
    ) -> Result<JobReply> {
        let hold = Hold {
            url: url.to_string(),
            id: restore.id.clone(),
            token: restore.token,
        };
        let is_new = restore.resumes.is_none();
        let started = match promptly(hold.place(&self.open(url)?)).await {
            Ok(()) => self.start(url, rate, Work::Restore(restore), key).await,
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
