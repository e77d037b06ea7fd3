//! Detects backups that are overdue, unfinished restores, and jobs that have failed or are retrying.

use ringwood_api::json::{BackupStatus, JobReply};

use crate::commands::backup::describe;

use super::Warning;

/// Returns the warnings about the schedule and the recent jobs.
pub(super) fn detect(status: &BackupStatus) -> impl Iterator<Item = Warning> {
    let failures = status.unresolved_failures().map(failed);
    let restores = status
        .jobs
        .iter()
        .filter(|job| job.unfinished)
        .map(unfinished);
    let warnings = overdue(status).into_iter().chain(failures).chain(restores);
    warnings.chain(status.jobs.first().and_then(retrying))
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

fn failed(job: &JobReply) -> Warning {
    Warning {
        severe: false,
        message: format!("Backup {}.", describe::job(job)),
        action: describe::consequence(job),
    }
}

fn unfinished(job: &JobReply) -> Warning {
    Warning {
        severe: false,
        message: format!(
            "The restore of backup {} is unfinished, so {} may lack keys, and new backups replace no whole one.",
            job.backup.as_deref().unwrap_or_default(),
            job.namespaces.join(", ")
        ),
        action: format!(
            "{} To keep the namespaces as they are, run `ringwood restore {} --abandon`.",
            describe::consequence(job),
            job.url
        ),
    }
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
