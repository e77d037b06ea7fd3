//! Detects backups that are overdue, unfinished restores, and jobs that have failed or are retrying.

use ringwood_api::json::{BackupStatus, Finding, JobReply};

use crate::describe::backup as describe;

/// Returns the findings about the schedule and the recent jobs.
pub(super) fn detect(status: &BackupStatus) -> impl Iterator<Item = Finding> {
    let failures = status.unresolved_failures().map(failed);
    let restores = status
        .jobs
        .iter()
        .filter(|job| job.unfinished)
        .map(unfinished);
    let findings = overdue(status).into_iter().chain(failures).chain(restores);
    findings.chain(status.jobs.first().and_then(retrying))
}

fn overdue(status: &BackupStatus) -> Option<Finding> {
    status.overdue.then(|| Finding {
        message: "A backup is overdue: the schedule has completed none for two periods.".to_owned(),
        action: "`ringwood backup status` shows why the recent jobs failed. If they only take too \
            long, set the schedule again with a higher --rate or a longer period."
            .to_owned(),
        ..Finding::of_kind("backup_overdue")
    })
}

fn failed(job: &JobReply) -> Finding {
    Finding {
        message: format!("Backup {}.", describe::job(job)),
        action: describe::consequence(job),
        ..Finding::of_kind("backup_failed")
    }
}

fn unfinished(job: &JobReply) -> Finding {
    Finding {
        message: format!(
            "The restore of backup {} is unfinished, so {} may lack keys, and new backups replace no whole one.",
            job.backup.as_deref().unwrap_or_default(),
            job.namespaces.join(", ")
        ),
        action: describe::consequence(job),
        ..Finding::of_kind("restore_unfinished")
    }
}

fn retrying(job: &JobReply) -> Option<Finding> {
    let problem = job.problem.as_ref()?;
    Some(Finding {
        message: format!(
            "Backup job {} is retrying after an error: {problem}.",
            job.number
        ),
        action: "If the error persists, remove its cause or run `ringwood backup cancel`."
            .to_owned(),
        ..Finding::of_kind("backup_retrying")
    })
}
