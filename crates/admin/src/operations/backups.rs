//! The guarded operations on backups. The audit log gets their URL, their job and their backup.

use ringwood_api::json::{
    BackupBody, BackupList, BackupStatus, JobReply, PruneBody, RestoreBody, ScheduleBody,
    VerifyBackupBody,
};
use ringwood_service::auth::{Operation, Target};
use ringwood_service::internals::Pass;
use ringwood_service::telemetry::Page;
use ringwood_service::{RequestContext, Result};

use super::{Guarded, Pending};
use crate::backup::{Backups, TargetUrl};

guarded!(Backups {
    BackupList: fn list(url: &'a str) -> BackupList, at(url);
    BackupStatus: fn status() -> BackupStatus, Target::NONE;
    BackupSchedule: fn set_schedule(body: &'a ScheduleBody) -> BackupStatus, at(&body.url);
    BackupUnschedule: fn remove_schedule() -> BackupStatus, Target::NONE;
});

#[allow(clippy::missing_errors_doc, reason = "the type documents the errors")]
impl<'a> Guarded<'a, Backups<'a>> {
    /// Runs [`Backups::create`].
    pub fn create(
        self,
        context: &'a RequestContext<'_>,
        body: &'a BackupBody,
    ) -> Pending<'a, JobReply> {
        Box::pin(async move {
            let (backups, pass) = self.enter(context, Operation::BackupCreate, at(&body.url))?;
            finish_job(pass, None, backups.create(context, body).await)
        })
    }

    /// Runs [`Backups::verify`].
    pub fn verify(
        self,
        context: &'a RequestContext<'_>,
        body: &'a VerifyBackupBody,
    ) -> Pending<'a, JobReply> {
        Box::pin(async move {
            let (backups, pass) = self.enter(context, Operation::BackupVerify, at(&body.url))?;
            finish_job(
                pass,
                body.id.as_deref(),
                backups.verify(context, body).await,
            )
        })
    }

    /// Runs [`Backups::prune`].
    pub fn prune(
        self,
        context: &'a RequestContext<'_>,
        body: &'a PruneBody,
    ) -> Pending<'a, JobReply> {
        Box::pin(async move {
            let (backups, mut pass) = self.enter(context, Operation::BackupPrune, at(&body.url))?;
            if body.dry_run {
                pass.note("dry_run", "true");
            }
            let ids = (!body.ids.is_empty()).then(|| body.ids.join(" "));
            finish_job(pass, ids.as_deref(), backups.prune(context, body).await)
        })
    }

    /// Runs [`Backups::restore`].
    pub fn restore(
        self,
        context: &'a RequestContext<'_>,
        body: &'a RestoreBody,
    ) -> Pending<'a, JobReply> {
        Box::pin(async move {
            let (url, id) = (loggable(&body.url), body.id.as_deref());
            let target = Target {
                namespace: body.new_name.as_deref().or(body.namespace.as_deref()),
                ..Target::subject(id.unwrap_or(url))
            };
            let (backups, mut pass) = self.enter(context, Operation::BackupRestore, target)?;
            pass.note("url", url);
            if let Some(time) = &body.to {
                pass.note("to", time);
            }
            let flags = [
                ("abandon", body.abandon),
                ("lower_settings", body.lower_settings),
                ("dry_run", body.dry_run),
                ("overwrite", body.overwrite),
                ("in_place", body.in_place),
                ("keep_tokens", body.keep_tokens),
            ];
            for (flag, _) in flags.into_iter().filter(|&(_, is_set)| is_set) {
                pass.note(flag, "true");
            }
            finish_job(pass, id, backups.restore(context, body).await)
        })
    }

    /// Runs [`Backups::cancel`].
    pub fn cancel(self, context: &'a RequestContext<'_>) -> Pending<'a, JobReply> {
        Box::pin(async move {
            let (backups, pass) = self.enter(context, Operation::BackupCancel, Target::NONE)?;
            finish_job(pass, None, backups.cancel(context).await)
        })
    }

    /// Runs [`Backups::render_metrics`], as a step of the request for the node's metrics.
    pub fn render_metrics(
        self,
        context: &'a RequestContext<'_>,
        page: &'a mut Page,
    ) -> Pending<'a, ()> {
        Box::pin(async move {
            self.gate
                .authorize(context, Operation::Metrics, &Target::NONE)?;
            self.handle.render_metrics(context, page).await;
            Ok(())
        })
    }
}

fn at(url: &str) -> Target<'_> {
    Target::subject(loggable(url))
}

/// Keeps an invalid URL out of the audit log, because it can contain credentials.
fn loggable(url: &str) -> &str {
    TargetUrl::parse(url).map_or("invalid URL", |_| url)
}

/// Records `result` with the number of its job, and with the job's backup or the `requested` one.
fn finish_job(
    mut pass: Pass,
    requested: Option<&str>,
    result: Result<JobReply>,
) -> Result<JobReply> {
    let job = result.as_ref().ok();
    if let Some(job) = job {
        pass.note("job", &job.number.to_string());
    }
    if let Some(backup) = job.and_then(|job| job.backup.as_deref()).or(requested) {
        pass.note("backup", backup);
    }
    pass.finish(result)
}
