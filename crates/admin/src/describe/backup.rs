//! Describes jobs and the last backup in words, for the `backup` commands and for
//! `status`.
//!
//! The texts include names and errors from a backup target. The caller escapes them.

use std::time::Duration;

use ringwood_api::human;
use ringwood_api::json::{JobReply, LastBackup, PointStatus};

/// The start of the error of a restore that the write of a client has stopped.
pub(crate) const CLIENT_WROTE: &str = "a client has written to namespace";
/// The error of a stored restore that writes into visible namespaces.
pub(crate) const CANNOT_CONTINUE: &str = "an earlier release began this restore without hidden namespaces, and this release cannot continue it";

/// The words before the reason why a backup or a point did not read only the changes.
pub const SCANNED: &str = "had to scan";

/// Returns whether the job has not ended yet.
pub fn is_running(job: &JobReply) -> bool {
    job.state == "running"
}

/// Returns whether the job has ended with success.
pub fn has_succeeded(job: &JobReply) -> bool {
    job.state == "succeeded"
}

/// Returns the number and the kind of a job, such as `job 3 (restore)`.
pub fn name(job: &JobReply) -> String {
    let origin = match (job.scheduled, job.resumed) {
        (true, _) => "scheduled ",
        (_, true) => "resumed ",
        _ => "",
    };
    format!("job {} ({origin}{})", job.number, job.kind)
}

/// Describes a job with its progress, its result or the cause of its failure.
pub fn job(job: &JobReply) -> String {
    let name = name(job);
    match (job.state.as_str(), &job.error) {
        ("running", _) => format!("{name} is {}", progress(job)),
        ("succeeded", _) => {
            let millis = job.finished_at.unwrap_or(0).saturating_sub(job.started_at);
            let took = human::duration(Duration::from_millis(millis));
            format!("{name} succeeded in {took}: {}", result(job))
        }
        ("cancelled", _) => format!("{name} was cancelled"),
        (_, Some(error)) => format!("{name} failed: {}", error.trim_end_matches('.')),
        (state, None) => format!("{name} is in the state {state}"),
    }
}

/// Describes the phase of a running job, with its rate and the time that is left.
pub fn progress(job: &JobReply) -> String {
    let activity = match job.phase.as_str() {
        "upload" => "uploading",
        "verify" => "verifying",
        "clear" => "deleting keys",
        "load" if job.staged => "writing keys to hidden namespaces",
        "load" => "writing keys",
        "commit" => return "writing the manifest".to_owned(),
        "prune" => return "verifying a kept backup, then removing old ones".to_owned(),
        "prepare" => return "creating namespaces".to_owned(),
        "finish" => return "applying policies and settings".to_owned(),
        other => return format!("in the phase {other}"),
    };
    let percent = u64::from(job.partitions_done) * 100 / u64::from(job.partitions.max(1));
    let mut text = format!("{activity}: {percent} %, {}", human::bytes(job.bytes));
    if job.bytes_per_second > 0 {
        text += &format!(" at {}/s", human::bytes(job.bytes_per_second));
    }
    if let Some(seconds) = job.seconds_left {
        text += &format!(", {} left", human::duration(Duration::from_secs(seconds)));
    }
    text
}

fn result(job: &JobReply) -> String {
    let id = job.backup.as_deref().unwrap_or_default();
    let data = format!("{} ({})", count(job.keys, "key"), human::bytes(job.bytes));
    let pruned = job.backups_removed.map(|backups| {
        let objects = count(job.objects_deleted.unwrap_or(0), "object");
        format!("removed {} and {objects}", count(backups, "backup"))
    });
    let work = match job.kind.as_str() {
        "backup" => {
            let uploaded = human::bytes(job.uploaded_bytes);
            let key = job.key_id.as_ref();
            let key = key.map(|key| format!(", encrypted with the key {key}"));
            let key = key.unwrap_or_default();
            let about = if job.estimated { "about " } else { "" };
            let scan = job.scan_reason.as_ref();
            let scan = scan.map(|reason| format!("; {SCANNED}: {reason}"));
            let scan = scan.unwrap_or_default();
            Some(format!(
                "backup {id} holds {about}{data}; uploaded {uploaded}{key}{scan}"
            ))
        }
        "verify" => Some(format!("backup {id} is intact and holds {data}")),
        "restore" => {
            let namespaces = job.namespaces.join(", ");
            let expired =
                expired_keys(job).map(|keys| format!("; left out {keys} that had expired"));
            let expired = expired.unwrap_or_default();
            Some(format!(
                "restored {data} of backup {id} into {namespaces}{expired}"
            ))
        }
        _ => None,
    };
    Vec::from_iter(work.into_iter().chain(pruned)).join("; ")
}

/// Counts the expired keys that a restore leaves out, if there are any.
pub fn expired_keys(job: &JobReply) -> Option<String> {
    let about = if job.estimated { "about " } else { "" };
    (job.expired_keys > 0).then(|| format!("{about}{}", count(job.expired_keys, "key")))
}

/// Describes what a failed or cancelled job leaves behind, and the next action.
pub fn consequence(job: &JobReply) -> String {
    let abandon = format!("run `ringwood restore {} --abandon`", job.url);
    if !job.unfinished {
        remains(job)
    } else if job.staged
        && job
            .error
            .as_ref()
            .is_some_and(|error| error.contains(CLIENT_WROTE))
    {
        format!(
            "Nothing was changed for clients. The restore stays unfinished, and holds back the pruning of \
             backups, until you overwrite its namespaces or {abandon}."
        )
    } else {
        format!(
            "{} To keep the namespaces as they are, and to let their shards split again, {abandon}.",
            remains(job)
        )
    }
}

fn remains(job: &JobReply) -> String {
    let id = job.backup.as_deref().unwrap_or_default();
    let has_failed = job.error.is_some();
    match (job.kind.as_str(), job.phase.as_str()) {
        ("backup", "prune") => {
            format!("Backup {id} is complete, but older backups may remain in the target.")
        }
        ("backup", "verify") => format!(
            "Backup {id} is not verified, so no backup was pruned. If it is damaged, the next backup \
             uploads all data again."
        ),
        ("backup", "commit") => format!(
            "Backup {id} may be complete, and earlier backups are intact. `ringwood backup list` \
             shows its state."
        ),
        ("backup", _) if job.scheduled && has_failed => {
            "No backup was made, and earlier backups are intact. The schedule tries again."
                .to_owned()
        }
        ("backup", _) => "No backup was made, and earlier backups are intact.".to_owned(),
        ("prune", _) => {
            "The kept backups are unchanged. To continue, remove any cause of failure and prune again.".to_owned()
        }
        // The job checks the recovery points only after all partitions of its backup have passed.
        ("verify", _) if has_failed && job.partitions > 0 && job.partitions_done == job.partitions => format!(
            "Backup {id} is intact, but the check of the other recovery points has failed. `ringwood \
             backup list` shows the times that can still be restored."
        ),
        ("verify", _) if has_failed => format!(
            "Backup {id} is not verified. If it is damaged, take a new backup, which uploads the \
             damaged data again."
        ),
        ("verify", _) => format!("Backup {id} is not verified."),
        ("restore", _) if job.error.as_deref() == Some(CANNOT_CONTINUE) => {
            format!("The namespaces may lack keys. Restore again with `--id {id} --overwrite`.")
        }
        ("restore", _) if job.staged && job.unfinished => format!(
            "Nothing was changed for clients. If the namespaces are still empty, run the same command \
             with `--id {id} --resume` and without --overwrite. If the backup is damaged, restore an \
             older one."
        ),
        ("restore", phase) if job.staged || phase == "verify" => "Nothing was changed.".to_owned(),
        ("restore", "prepare" | "clear") if !job.resumed => format!(
            "No key was restored, and replaced namespaces may have lost their data. Run the same \
             command again with `--id {id}`."
        ),
        ("restore", "finish") => format!(
            "All keys are restored, but policies or cluster settings may not be. To apply them, run \
             the same command with `--id {id} --resume` and without --overwrite."
        ),
        ("restore", _) => format!(
            "The restore is incomplete. To resume it, run the same command with `--id {id} \
             --resume` and without --overwrite. If the backup is damaged, restore an older one with \
             --overwrite instead."
        ),
        _ => "See the log of the metadata leader.".to_owned(),
    }
}

/// Describes the last backup with its age and its target.
pub fn last_backup(last: &LastBackup) -> String {
    let age = human::duration(Duration::from_secs(last.age_seconds));
    format!("{}, {age} old, in {}", last.id, last.url)
}

/// Describes the newest recovery point with the time that selects it, and the age of its cut.
pub fn newest_point(points: &PointStatus) -> String {
    let Some((cut, age)) = points.newest_at.zip(points.age_seconds) else {
        return "none yet".to_owned();
    };
    let age = human::duration(Duration::from_secs(age));
    match points.restores_to {
        Some(time) if time < cut => {
            format!("{}, still current {age} ago", human::exact_time(time))
        }
        Some(time) => format!("{}, {age} old", human::exact_time(time)),
        None => format!("{age} old"),
    }
}

/// Returns a number with its noun, such as `1 key` or `1,000 keys`.
pub fn count(number: u64, noun: &str) -> String {
    let ending = if number == 1 { "" } else { "s" };
    format!("{} {noun}{ending}", human::count(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(kind: &str, phase: &str) -> JobReply {
        JobReply {
            kind: kind.to_owned(),
            phase: phase.to_owned(),
            state: "failed".to_owned(),
            backup: Some("ID".to_owned()),
            error: Some("the disk is full".to_owned()),
            ..JobReply::default()
        }
    }

    #[test]
    fn consequence_depends_on_the_phase_that_failed() {
        for (kind, phase, expected) in [
            ("backup", "upload", "No backup was made"),
            ("backup", "commit", "may be complete"),
            ("backup", "verify", "no backup was pruned"),
            ("backup", "prune", "Backup ID is complete"),
            ("restore", "verify", "Nothing was changed"),
            ("restore", "clear", "same command again with `--id ID`"),
            ("restore", "load", "`--id ID --resume` and without"),
            ("restore", "finish", "All keys are restored"),
        ] {
            let text = consequence(&failed(kind, phase));
            assert!(text.contains(expected), "{kind} in {phase}: {text}");
        }
        let of_earlier_release = JobReply {
            error: Some(CANNOT_CONTINUE.to_owned()),
            ..failed("restore", "load")
        };
        assert!(consequence(&of_earlier_release).contains("`--id ID --overwrite`"));
        let resumed = JobReply {
            resumed: true,
            ..failed("restore", "prepare")
        };
        assert!(consequence(&resumed).contains("To resume it"));
    }

    #[test]
    fn failed_verification_blames_its_backup_only_if_a_partition_has_not_passed() {
        for (partitions_done, expected) in [(3, "ID is not verified"), (4, "ID is intact")] {
            let text = consequence(&JobReply {
                partitions: 4,
                partitions_done,
                ..failed("verify", "verify")
            });
            assert!(text.contains(expected), "{text}");
        }
    }
}
