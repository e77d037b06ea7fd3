//! Formats the list of backups and the status of the jobs as table rows.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_api::json::{BackupRow, BackupStatus, RecoveryWindow, ScheduleReply};
use ringwood_cli_core::ui::human;
use ringwood_cli_core::units::Span;
use ringwood_node::UNLIMITED_RATE;

use super::describe;

/// The number of characters of a cluster's tag that the list shows.
const TAG_LEN: usize = 8;

pub(crate) fn describe_schedule(schedule: &ScheduleReply) -> String {
    let every = Span((schedule.every_ms).unwrap_or(schedule.every.saturating_mul(1000)));
    let keep = schedule
        .keep
        .map_or("all".to_owned(), |keep| keep.to_string());
    let mut options = match schedule.rate {
        UNLIMITED_RATE.. => "unthrottled".to_owned(),
        rate => format!("at {}/s", human::bytes(rate)),
    };
    if schedule.allow_plain {
        options += ", plain backups allowed";
    }
    let (url, next) = (&schedule.url, human::timestamp(schedule.next_at));
    match schedule.keep_for.map(|age| Span(age.saturating_mul(1000))) {
        Some(age) => format!("a recovery point every {every} to {url}, kept for {age}, {options}"),
        None => format!("every {every} to {url}, keeping {keep}, {options}; next at {next}"),
    }
}

/// Returns a row for each window, and one for each gap between two windows of a cluster.
pub(super) fn windows(windows: &[RecoveryWindow]) -> Vec<Vec<String>> {
    let head = ["recovery", "cluster", "from", "to", "length"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    let mut ends = BTreeMap::new();
    for window in windows {
        let row = |kind: &str, from: u64, to: u64| {
            vec![
                kind.to_owned(),
                window.cluster.chars().take(TAG_LEN).collect(),
                human::exact_time(from),
                human::exact_time(to),
                human::duration(Duration::from_millis(to.saturating_sub(from))),
            ]
        };
        let previous_end = ends.insert(&window.cluster, window.to);
        if let Some(end) = previous_end.filter(|&end| end < window.from) {
            rows.push(row("gap", end, window.from));
        }
        rows.push(row("window", window.from, window.to));
    }
    rows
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
            let is_estimate = backup.namespaces.iter().any(|one| one.estimated);
            let about = if is_estimate { "~" } else { "" };
            let totals = [human::count(keys), human::bytes(bytes)];
            row.extend(totals.map(|total| format!("{about}{total}")));
            row.extend([backup.stored_bytes, backup.uploaded_bytes].map(human::bytes));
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
    if status.overdue && status.points.is_none() {
        last += "; a backup is overdue";
    }
    let mut rows = vec![
        vec!["schedule".to_owned(), schedule],
        vec!["last backup".to_owned(), last],
    ];
    if let Some(lost) = &status.lost_history {
        let text = format!("the target has lost backup {}", lost.backup);
        rows.push(vec!["lost history".to_owned(), text]);
    }
    if let Some(points) = &status.points {
        let mut newest = describe::newest_point(points);
        if status.overdue {
            newest += "; a point is overdue";
        }
        rows.push(vec!["last point".to_owned(), newest]);
        let notes = [
            ("retrying after", &points.problem),
            (
                "merging, verifying or pruning failed",
                &points.upkeep_problem,
            ),
            (describe::SCANNED, &points.scan_reason),
        ];
        for (label, text) in notes {
            rows.extend(
                text.iter()
                    .map(|text| vec![String::new(), format!("{label}: {text}")]),
            );
        }
    }
    rows
}

/// Returns the schedule, and then the jobs, latest first. A backup has the time that selects it in
/// `restore --to`, and any other job has its start time.
pub(super) fn status(status: &BackupStatus) -> Vec<Vec<String>> {
    let mut rows = schedule(status);
    for job in &status.jobs {
        let stored_at = job.restores_to.filter(|_| job.kind == "backup");
        let time = human::exact_time(stored_at.unwrap_or(job.started_at));
        rows.push(vec![time, describe::job(job)]);
        if let Some(problem) = &job.problem {
            rows.push(vec![String::new(), format!("retrying after: {problem}")]);
        }
    }
    rows
}
