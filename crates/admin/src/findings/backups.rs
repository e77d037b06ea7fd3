//! Detects backups and recovery points that are lost, are overdue or have missed changes, unfinished
//! restores, and jobs that have failed or are retrying.

use ringwood_api::human;
use ringwood_api::json::{
    BackupStatus, Finding, JobReply, LostHistory, MissedChanges, PointStatus,
};

use crate::describe::backup as describe;

/// Returns the findings about the schedule and the recent jobs.
pub(super) fn detect(status: &BackupStatus) -> impl Iterator<Item = Finding> {
    let failures = status.unresolved_failures().map(failed);
    let restores = status
        .jobs
        .iter()
        .filter(|job| job.unfinished)
        .map(unfinished);
    let lost = status.lost_history.as_ref().map(history_lost);
    lost.into_iter()
        .chain(overdue(status))
        .chain(failures)
        .chain(restores)
        .chain(status.jobs.first().and_then(retrying))
        .chain(status.points.as_ref().and_then(upkeep_failed))
        .chain(status.missed_changes.as_ref().map(missed_changes))
}

fn history_lost(lost: &LostHistory) -> Finding {
    Finding {
        message: format!(
            "The target {} has lost backup {} and any recovery points that build on it. This was \
             found at {}.",
            lost.url,
            lost.backup,
            human::timestamp(lost.at)
        ),
        action: "Mount the target again, or bring back its objects. To accept the loss, set the \
            schedule again with `ringwood backup schedule`."
            .to_owned(),
        ..Finding::of_kind("backup_history_lost")
    }
}

fn overdue(status: &BackupStatus) -> Option<Finding> {
    if let Some(points) = &status.points {
        return status.overdue.then(|| point_overdue(points));
    }
    status.overdue.then(|| Finding {
        message: "A backup is overdue: the schedule has completed none for two periods.".to_owned(),
        action: "`ringwood backup status` shows why the recent jobs failed. If they only take too \
            long, set the schedule again with a higher --rate or a longer period."
            .to_owned(),
        ..Finding::of_kind("backup_overdue")
    })
}

fn point_overdue(points: &PointStatus) -> Finding {
    let cause = points.problem.as_ref();
    let cause = cause.map(|cause| format!(" The latest attempt failed: {cause}."));
    Finding {
        message: format!(
            "A recovery point is overdue, so recent writes cannot be restored. The newest point: {}.{}",
            describe::newest_point(points),
            cause.unwrap_or_default()
        ),
        action:
            "Remove the cause that `ringwood backup status` shows. The schedule then continues \
            by itself."
                .to_owned(),
        ..Finding::of_kind("backup_point_overdue")
    }
}

fn upkeep_failed(points: &PointStatus) -> Option<Finding> {
    let cause = points.upkeep_problem.as_ref()?;
    Some(Finding {
        message: format!(
            "The schedule cannot merge, verify or prune its recovery points: {cause}."
        ),
        action: "Remove the cause. The schedule tries again by itself.".to_owned(),
        ..Finding::of_kind("backup_upkeep_failed")
    })
}

fn missed_changes(missed: &MissedChanges) -> Finding {
    Finding {
        message: format!(
            "The comparison of {} found that incremental backups had missed changes of {}. Later \
             backups and recovery points have them, and earlier ones may not.",
            human::timestamp(missed.at),
            describe::count(missed.keys, "key")
        ),
        action:
            "Report this as a bug, with `ringwood debug bundle`. The warning ends after a week."
                .to_owned(),
        ..Finding::of_kind("backup_missed_changes")
    }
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
