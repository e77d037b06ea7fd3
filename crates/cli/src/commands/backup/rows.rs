//! Formats the list of backups and the status of the jobs as table rows.

use ringwood_api::json::{BackupRow, BackupStatus, ScheduleReply};
use ringwood_cli_core::ui::human;
use ringwood_cli_core::units::Span;
use ringwood_node::UNLIMITED_RATE;

use super::describe;

/// The number of characters of a cluster's tag that the list shows.
const TAG_LEN: usize = 8;

pub(crate) fn describe_schedule(schedule: &ScheduleReply) -> String {
    let every = Span(schedule.every.saturating_mul(1000));
    let keep = schedule
        .keep
        .map_or("all".to_owned(), |keep| keep.to_string());
    let rate = match schedule.rate {
        UNLIMITED_RATE.. => "unthrottled".to_owned(),
        rate => format!("at {}/s", human::bytes(rate)),
    };
    let (url, next) = (&schedule.url, human::timestamp(schedule.next_at));
    format!("every {every} to {url}, keeping {keep}, {rate}; next at {next}")
}

pub(super) fn backups(backups: &[BackupRow]) -> Vec<Vec<String>> {
    let mut head = vec![
        "id", "state", "cluster", "keys", "data", "stored", "uploaded",
    ];
    let key_column = head.len();
    if backups.iter().any(|backup| backup.key_id.is_some()) {
        head.push("encryption key");
    }
    let rows = backups.iter().map(|backup| {
        let tag = backup.cluster.as_deref().unwrap_or_default();
        let tag = tag.chars().take(TAG_LEN).collect();
        let mut row = vec![backup.id.clone(), backup.state.clone(), tag];
        if backup.finished_at.is_some() {
            let (keys, bytes) = totals(backup);
            row.push(human::count(keys));
            row.extend([bytes, backup.stored_bytes, backup.uploaded_bytes].map(human::bytes));
        }
        if let Some(key) = &backup.key_id {
            row.resize(key_column, String::new());
            row.push(key.clone());
        }
        row
    });
    let head = head.into_iter().map(str::to_owned).collect();
    std::iter::once(head).chain(rows).collect()
}

/// Returns the number of keys in a backup, and their size with the values before compression.
pub(super) fn totals(backup: &BackupRow) -> (u64, u64) {
    let namespaces = backup.namespaces.iter();
    namespaces.fold((0, 0), |(keys, bytes), one| {
        (
            one.keys.saturating_add(keys),
            one.bytes.saturating_add(bytes),
        )
    })
}

pub(super) fn schedule(status: &BackupStatus) -> Vec<Vec<String>> {
    let none = || "none".to_owned();
    let schedule = status
        .schedule
        .as_ref()
        .map_or_else(none, describe_schedule);
    let last = status.last_backup.as_ref();
    let mut last = last.map_or_else(none, describe::last_backup);
    if status.overdue {
        last += "; a backup is overdue";
    }
    vec![
        vec!["schedule".to_owned(), schedule],
        vec!["last backup".to_owned(), last],
    ]
}

/// Returns the schedule, and then each job under its start time, latest first.
pub(super) fn status(status: &BackupStatus) -> Vec<Vec<String>> {
    let mut rows = schedule(status);
    for job in &status.jobs {
        rows.push(vec![human::timestamp(job.started_at), describe::job(job)]);
        if let Some(problem) = &job.problem {
            rows.push(vec![String::new(), format!("retrying after: {problem}")]);
        }
    }
    rows
}
