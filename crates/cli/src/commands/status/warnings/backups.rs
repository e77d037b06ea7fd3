//! Detects backups that are overdue, and backup jobs that have failed or are retrying an error.

use ringwood_api::json::{BackupStatus, JobReply};

use crate::commands::backup::describe;

use super::Warning;

/// Returns the warnings about the schedule and the latest job.
pub(super) fn detect(status: &BackupStatus) -> impl Iterator<Item = Warning> {
    let latest = status.jobs.first();
    let warnings = [
        overdue(status),
        latest.and_then(failed),
        latest.and_then(retrying),
    ];
    warnings.into_iter().flatten()
}

fn overdue(status: &BackupStatus) -> Option<Warning> {
    status.overdue.then(|| Warning {
        severe: false,
        message: "A backup is overdue: the schedule has completed none for two periods.".to_owned(),
        action: "`ringwood backup status` shows why the recent jobs failed. If they only take too \
            long, set the schedule again with a higher --rate or a longer period."
            .to_owned(),
    })
}

fn failed(job: &JobReply) -> Option<Warning> {
    job.error.is_some().then(|| Warning {
        severe: false,
        message: format!("Backup {}.", describe::job(job)),
        action: describe::consequence(job),
    })
}

fn retrying(job: &JobReply) -> Option<Warning> {
    let problem = job.problem.as_ref()?;
    Some(Warning {
        severe: false,
        message: format!(
            "Backup job {} is retrying after an error: {problem}.",
            job.number
        ),
        action: "If the error persists, remove its cause or run `ringwood backup cancel`."
            .to_owned(),
    })
}
