//! Bodies of `/v1/backups`: backups, restores, their jobs and the schedule.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request for a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupBody {
    /// The target: `s3://`, `gs://`, `az://` or `file://`. It must not contain credentials.
    pub url: String,
    /// Upload all data, and share no object with earlier backups.
    #[serde(default)]
    pub full: bool,
    /// Write the backup without encryption if the nodes have no backup key, even if their data
    /// directories are encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_plain: bool,
    /// The bytes of keys and values that each node may read per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<u64>,
}

/// A request to download and check a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VerifyBackupBody {
    /// The target.
    pub url: String,
    /// The backup. The default is the latest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The bytes of keys and values that each node may check per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<u64>,
}

/// A request to remove backups. `keep` and `keep_within` apply to the backups of each cluster
/// separately. A backup stays if either keeps it, and the latest always stays.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PruneBody {
    /// The target.
    pub url: String,
    /// Keep this many of the latest backups, at least 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep: Option<u32>,
    /// Keep the backups that began within this many seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_within: Option<u64>,
    /// Remove these backups, whatever their age and state.
    #[serde(default)]
    pub ids: Vec<String>,
    /// Let `ids` name the base of recovery points, which removes those points too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_points: bool,
    /// Only return the job with its `backups_to_remove`, and remove nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// The rate at which a remaining backup is verified first, in bytes per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<u64>,
}

/// A request to restore a backup into this cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreBody {
    /// The target.
    pub url: String,
    /// The backup. The default is the latest backup or recovery point.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Instead of `id`: take the latest recovery point or backup that holds no write from after this
    /// time. It is a duration ago such as `10m`, a time in RFC 3339, or Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Restore only this namespace, and no cluster settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The name under which `namespace` is restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new_name: Option<String>,
    /// Replace the data that the restored namespaces have now. The backup is written into hidden
    /// namespaces, which replace the current ones in one step. A failure before that step changes nothing.
    #[serde(default)]
    pub overwrite: bool,
    /// With `overwrite`: keep the tokens that are limited to a replaced namespace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_tokens: bool,
    /// With `overwrite`: delete the current data first, so that the disks need not hold both. Clients see
    /// empty namespaces until the restore succeeds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_place: bool,
    /// Continue the interrupted restore of this backup, even if it stopped more than an hour ago.
    /// If its keys are already visible, it overwrites those that clients have written since.
    #[serde(default)]
    pub resume: bool,
    /// Start no job, and give up the unfinished restores from this target. Their namespaces stay as
    /// they are, and their backups can be pruned. The reply is the latest of these restores.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub abandon: bool,
    /// Also apply the cluster settings that are lower in the backup, and the policies that acknowledge
    /// writes sooner. By default, they keep their current values.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lower_settings: bool,
    /// Check the request and describe its job, but start nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// The number of generations that a strong namespace skips, so that its revisions exceed those
    /// issued after the backup. The default is 33, or 16 in the cluster that took the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation_margin: Option<u16>,
    /// The bytes of keys and values that each node may write per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<u64>,
}

/// A schedule of regular backups. It replaces the previous one, and accepts a `lost_history`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ScheduleBody {
    /// The target.
    pub url: String,
    /// The seconds between two backups or recovery points. The first backup starts at once.
    #[serde(default)]
    pub every: u64,
    /// Instead of `every`: the milliseconds between two recovery points, at least 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
    /// Verify each backup, and then prune to this many. The default keeps all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep: Option<u32>,
    /// Instead of `keep`: take recovery points, and keep those of this many seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_for: Option<u64>,
    /// Write backups and points without encryption if the nodes have no backup key, even if their data
    /// directories are encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_plain: bool,
    /// The bytes of keys and values that each node may read per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<u64>,
}

/// The backups in a target.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BackupList {
    /// The backups, oldest first.
    pub backups: Vec<BackupRow>,
    /// The periods that recovery points cover, oldest first. The time between two windows of one
    /// cluster is a gap.
    #[serde(default)]
    pub windows: Vec<RecoveryWindow>,
}

/// A period in which a schedule has taken recovery points without a gap.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RecoveryWindow {
    /// A tag that identifies the cluster that was backed up.
    pub cluster: String,
    /// The earliest time to which the window can restore.
    pub from: u64,
    /// The time of its newest point in the target.
    pub to: u64,
    /// The backups on which its points build. The points stay as long as their backup.
    pub backups: Vec<String>,
    /// The id of the backup key, if the points are encrypted.
    pub key_id: Option<String>,
}

/// One backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BackupRow {
    /// The id.
    pub id: String,
    /// `complete`, `incomplete` (running or interrupted) or `unreadable`.
    pub state: String,
    /// The reason why the backup is unreadable, or why a complete one is damaged, lacks data or
    /// cannot be pruned.
    pub problem: Option<String>,
    /// A tag that identifies the cluster that was backed up.
    pub cluster: Option<String>,
    /// The id of the backup key, if the backup is encrypted.
    pub key_id: Option<String>,
    /// The time of the cut.
    pub started_at: Option<u64>,
    /// When the backup was completed.
    pub finished_at: Option<u64>,
    /// The backup on which an incremental backup was based. It is not needed for a restore.
    pub base: Option<String>,
    /// The namespaces of a complete backup.
    pub namespaces: Vec<BackupNamespace>,
    /// The bytes that this backup uploaded.
    pub uploaded_bytes: u64,
    /// The bytes that a restore downloads, including those shared with other backups.
    pub stored_bytes: u64,
}

/// A namespace in a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BackupNamespace {
    /// The name.
    pub name: String,
    /// The number of keys. Each element of a set is a key.
    pub keys: u64,
    /// The size of the keys and values before compression, in bytes.
    pub bytes: u64,
    /// Whether `keys` and `bytes` are estimates, because the backup has read only the changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub estimated: bool,
}

/// The backup jobs and the schedule of this cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BackupStatus {
    /// The running job, if there is one, the ten latest finished jobs, and older unfinished restores.
    /// The latest comes first.
    pub jobs: Vec<JobReply>,
    /// The schedule.
    pub schedule: Option<ScheduleReply>,
    /// The latest backup that this cluster has completed.
    pub last_backup: Option<LastBackup>,
    /// Whether the schedule has gone for two periods without a complete backup. Recovery points are
    /// overdue after three periods, or after a minute if that is longer.
    pub overdue: bool,
    /// The state of the recovery points, if the schedule takes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub points: Option<PointStatus>,
    /// Set for a week after a comparison with the cluster has found that the backups had missed changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed_changes: Option<MissedChanges>,
    /// Set from the loss of the backups in the schedule's target until they return, or until the schedule
    /// is set again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_history: Option<LostHistory>,
}

/// The loss of the backups in the schedule's target.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LostHistory {
    /// The target.
    pub url: String,
    /// The latest backup that the target had.
    pub backup: String,
    /// When that backup was found missing.
    pub at: u64,
}

/// The state of a schedule's recovery points.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PointStatus {
    /// The cut of the newest point. It is `null` until the schedule's first backup is complete.
    pub newest_at: Option<u64>,
    /// The time of the newest point in the target, which selects it as the `to` of a restore. It precedes
    /// `newest_at` if nothing has changed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores_to: Option<u64>,
    /// The seconds since `newest_at`.
    pub age_seconds: Option<u64>,
    /// The number of points that the current leader has written. A period without changes rarely writes one.
    pub written: u64,
    /// The reason why the latest attempt to take a point failed.
    pub problem: Option<String>,
    /// The reason why the latest attempt to merge, verify or prune points failed.
    pub upkeep_problem: Option<String>,
    /// The reason why the newest point read all keys of a partition, and not only its changes.
    pub scan_reason: Option<String>,
}

/// Changes that incremental backups had missed, and that a comparison with the cluster has added.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct MissedChanges {
    /// The time of the comparison. Earlier backups and points may lack the changes.
    pub at: u64,
    /// The number of keys that differed.
    pub keys: u64,
}

impl BackupStatus {
    /// Returns the failed jobs that no finished job of the same kind has followed, latest first.
    pub fn unresolved_failures(&self) -> impl Iterator<Item = &JobReply> {
        let mut kinds = BTreeSet::new();
        let finished = self.jobs.iter().filter(|job| job.state != "running");
        finished.filter(move |job| kinds.insert(&job.kind) && job.error.is_some())
    }
}

/// The schedule of regular backups.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ScheduleReply {
    /// The target.
    pub url: String,
    /// The seconds between two backups or recovery points, rounded up.
    pub every: u64,
    /// The period in milliseconds, if it is not a whole number of seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
    /// The number of backups that are kept. Without it and `keep_for`, all are kept.
    pub keep: Option<u32>,
    /// The seconds for which recovery points are kept, if the schedule takes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_for: Option<u64>,
    /// The bytes of keys and values that each node may read per second.
    pub rate: u64,
    /// Whether the schedule may write plain backups of encrypted nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_plain: bool,
    /// When the next backup starts, unless another job is running then.
    pub next_at: u64,
}

/// The latest backup that a cluster has completed.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LastBackup {
    /// The id.
    pub id: String,
    /// The target.
    pub url: String,
    /// The time of the cut.
    pub started_at: u64,
    /// The seconds since the cut.
    pub age_seconds: u64,
}

/// A backup, verification, prune or restore that the cluster runs or has run.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct JobReply {
    /// The number of the job in this cluster.
    pub number: u64,
    /// `backup`, `verify`, `prune` or `restore`.
    pub kind: String,
    /// `running`, `succeeded`, `failed` or `cancelled`. A dry run is `planned`.
    pub state: String,
    /// The current or last phase: `upload`, `commit`, `prune`, `verify`, `prepare`, `clear`, `load`
    /// or `finish`.
    pub phase: String,
    /// The target.
    pub url: String,
    /// The backup that the job writes or reads.
    pub backup: Option<String>,
    /// The id of the backup key, if that backup is encrypted.
    pub key_id: Option<String>,
    /// Whether the request or the schedule has allowed a plain backup of encrypted nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_plain: bool,
    /// The cut of the state that a restore writes. That state has every earlier acknowledged write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores_from: Option<u64>,
    /// The time of the state that a restore writes, or that a backup has stored. That state holds no later
    /// write, and this time selects it as the `to` of a restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores_to: Option<u64>,
    /// The reason why a backup read all keys of a partition, and not only its changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scan_reason: Option<String>,
    /// The namespaces that a restore writes.
    pub namespaces: Vec<String>,
    /// The cluster settings and the policies of existing namespaces that a restore changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings_changed: Vec<String>,
    /// The settings and policies that differ in the backup, and that a restore does not change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings_kept: Vec<String>,
    /// The new namespaces with the keys that clients wrote while a restore replaced empty namespaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub late_writes: Vec<String>,
    /// Whether the schedule started the job.
    pub scheduled: bool,
    /// Whether a restore continues an interrupted one.
    pub resumed: bool,
    /// Whether a restore has written only to hidden namespaces, so that nothing has changed for clients.
    #[serde(default)]
    pub staged: bool,
    /// Whether a restore stopped after it had begun to change namespaces or to write a copy that it can
    /// resume, and has been neither completed nor abandoned since. Its backup is not pruned.
    #[serde(default)]
    pub unfinished: bool,
    /// When the job began.
    pub started_at: u64,
    /// When the job ended.
    pub finished_at: Option<u64>,
    /// The number of partitions in the phase.
    pub partitions: u32,
    /// The number of partitions that are finished.
    pub partitions_done: u32,
    /// The number of keys in the finished partitions.
    pub keys: u64,
    /// Whether `keys` and `bytes` are estimates, because a backup has read only the changes. In the dry run
    /// of a restore, it applies to `expired_keys`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub estimated: bool,
    /// The number of keys that a restore leaves out because their expiry time has passed.
    #[serde(default)]
    pub expired_keys: u64,
    /// The size of the processed keys and values before compression, in bytes.
    pub bytes: u64,
    /// The bytes written to the target.
    pub uploaded_bytes: u64,
    /// The average rate of all nodes together, in the unit of `bytes`.
    pub bytes_per_second: u64,
    /// The estimated remaining time of the phase.
    pub seconds_left: Option<u64>,
    /// The backups that the dry run of a prune has selected, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups_to_remove: Vec<String>,
    /// The number of backups that were pruned.
    pub backups_removed: Option<u64>,
    /// The number of objects that were pruned.
    pub objects_deleted: Option<u64>,
    /// The latest error that a running job is retrying.
    pub problem: Option<String>,
    /// The reason why the job failed.
    pub error: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_is_resolved_only_by_a_later_job_of_its_kind() {
        let job = |(kind, state): (&str, &str)| JobReply {
            kind: kind.to_owned(),
            state: state.to_owned(),
            error: (state == "failed").then(String::new),
            ..JobReply::default()
        };
        let jobs = [
            ("backup", "running"),
            ("verify", "succeeded"),
            ("backup", "failed"),
            ("verify", "failed"),
        ];
        let status = BackupStatus {
            jobs: jobs.map(job).into(),
            ..BackupStatus::default()
        };
        let kinds = status.unresolved_failures().map(|job| &*job.kind);
        assert_eq!(kinds.collect::<Vec<_>>(), ["backup"]);
    }
}
