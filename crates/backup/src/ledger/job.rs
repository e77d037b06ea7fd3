//! A job and its phases.
//!
//! Every phase can be repeated from its last stored progress, so any leader can continue a job.

use ringwood_env::UnixMillis;
use serde::{Deserialize, Serialize};

use crate::id::BackupId;
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::progress::Progress;
use crate::prune::{Pruned, Retention};

/// One backup, verification, prune or restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The number, which increases with each job of the cluster.
    pub number: u64,
    /// The URL of the target.
    pub url: String,
    /// The throttle of each node, in bytes of keys and values per second.
    pub rate: u64,
    /// The operation and its arguments.
    pub work: Work,
    /// The id of the key of the backup that the job writes or reads, if that backup is encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Whether an operator has allowed the job to write a plain backup of encrypted nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_plain: bool,
    /// The [series](crate::Origin::series) of the backup that the job has committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub series: Option<BackupId>,
    /// Set if the backup of the job begins a chain of recovery points.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<Base>,
    /// An earlier backup whose objects the verification of a scheduled backup may skip.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<BackupId>,
    /// Whether a verification covers all recovery points in the target, and not only those of its backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub covers_all_points: bool,
    /// The reason why the committed backup has read more than the changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scan_reason: Option<String>,
    /// Whether the committed backup has only estimates of its keys and bytes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_estimate: bool,
    /// The cut of the backup or the point that a restore writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores_from: Option<UnixMillis>,
    /// The upper bound on the times of its writes, or of those in the backup that the job has committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores_to: Option<UnixMillis>,
    /// When the job began.
    pub started_at: UnixMillis,
    /// The current phase, or the last one of a finished job.
    pub phase: Phase,
    /// The progress of the latest phase that works through partitions.
    pub progress: Progress,
    /// The result of the prune phase.
    pub pruned: Option<Pruned>,
    /// The end of a finished job.
    pub ending: Option<Ending>,
}

/// The reason why a schedule begins a new chain of recovery points.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Base {
    /// There is no usable chain, or an operator has set the schedule.
    Needed,
    /// The chain has grown long. Its points continue until the new base is verified.
    Routine,
    /// A copy of the cluster has continued the chain too, so this cluster begins its own series.
    NewSeries,
}

/// The operation of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    /// Takes a backup whose plan has been written.
    Backup {
        /// The backup.
        id: BackupId,
        /// The number of partitions of the cluster.
        partitions: u32,
        /// Whether the schedule started the job.
        is_scheduled: bool,
        /// If set, the backup is verified, and the target is then pruned to this many backups.
        keep: Option<u32>,
    },
    /// Verifies a backup.
    Verify {
        /// The backup.
        id: BackupId,
        /// The number of partitions of the backup.
        partitions: u32,
    },
    /// Prunes the target.
    Prune(Retention),
    /// Restores a backup.
    Restore(Restore),
}

/// The arguments of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The backup.
    pub id: BackupId,
    /// The number of partitions of the backup.
    pub partitions: u32,
    /// Identifies the restore, also after it is resumed as another job.
    pub token: u64,
    /// The namespaces to restore.
    pub targets: Vec<RestoreTarget>,
    /// Whether the cluster settings are restored too.
    pub with_settings: bool,
    /// The effect of the restore on settings and policies.
    #[serde(default)]
    pub settings: Box<RestoredSettings>,
    /// The state of the hidden namespaces. A restore that resumes after its switch has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staging: Option<StagedRestore>,
    /// The progress of the interrupted restore that this one continues.
    pub resumes: Option<Progress>,
}

/// The differences between the settings of a backup and those of the cluster at the start of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredSettings {
    /// Whether the operator has agreed to lower settings.
    pub may_lower: bool,
    /// A description of each setting that changes.
    pub changed: Vec<String>,
    /// A description of each setting that keeps its value.
    pub kept: Vec<String>,
}

/// The state of a restore that uses hidden namespaces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedRestore {
    /// Whether the namespaces are switched while they are empty, which frees the space of the old data.
    pub is_in_place: bool,
    /// Whether clients use the new namespaces.
    pub has_switched: bool,
    /// Whether a restore in place has switched to empty namespaces, and has become an atomic restore.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_emptied: bool,
    /// Whether the hidden namespaces outlast a failure or a cancellation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_resumable: bool,
    /// Whether the replaced namespaces may have keys that the restore must not delete (`staging-5`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spares_writes: bool,
}

/// One namespace of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreTarget {
    /// The id of the namespace in the backup.
    pub source: u32,
    /// The name in this cluster.
    pub name: String,
    /// The id of the existing namespace that is replaced.
    pub replaces: Option<u32>,
    /// Whether the tokens of the replaced namespace stay valid.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_tokens: bool,
    /// The policy fields of the replaced namespace that override weaker ones in the backup.
    #[serde(default, skip_serializing_if = "serde_json::Map::is_empty")]
    pub kept_policy: serde_json::Map<String, serde_json::Value>,
    /// The new name of the replaced namespace, if a client wrote to it during the switch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_as: Option<String>,
    /// The id in this cluster, from the end of [`Phase::Prepare`].
    pub id: Option<u32>,
    /// The lowest generation with which a strong namespace is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u16>,
    /// Whether the namespace no longer depends on this restore: a restore of it has succeeded, a
    /// later job has taken over, or an operator has abandoned it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_settled: bool,
}

/// A step of a job. The phases of each job run in the order of this list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The nodes upload the partitions.
    Upload,
    /// The leader writes the manifest.
    Commit,
    /// The nodes download and check the partitions. A restore in place does this before it deletes
    /// data, and a scheduled backup before it prunes or becomes a base.
    Verify,
    /// The leader removes old backups.
    Prune,
    /// The leader creates the namespaces, without their quotas.
    Prepare,
    /// The nodes emptied the default namespace. Only a stored job of an earlier release has this phase.
    Clear,
    /// The nodes write the backup's keys.
    Load,
    /// The leader switches to the hidden namespaces, and applies the quotas and the cluster settings.
    Finish,
}

/// The end of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ending {
    /// The time.
    pub at: UnixMillis,
    /// The result.
    pub outcome: Outcome,
}

/// The result of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// All phases are complete.
    Succeeded,
    /// An operator cancelled the job.
    Cancelled,
    /// The job failed for this reason.
    Failed(String),
}

impl Job {
    /// Returns a job in its first phase. [`Ledger::start`](super::Ledger::start) numbers it.
    #[must_use]
    pub fn new(url: String, rate: u64, work: Work, now: UnixMillis) -> Self {
        let (phase, partitions) = work.phases(false)[0];
        Self {
            number: 0,
            url,
            rate,
            work,
            key: None,
            allows_plain: false,
            series: None,
            base: None,
            verified: None,
            covers_all_points: false,
            scan_reason: None,
            is_estimate: false,
            restores_from: None,
            restores_to: None,
            started_at: now,
            phase,
            progress: Progress::new(partitions.unwrap_or(0)),
            pruned: None,
            ending: None,
        }
    }

    /// Returns this job with the id of its backup's key.
    #[must_use]
    pub fn with_key(self, key: Option<String>) -> Self {
        Self { key, ..self }
    }

    /// Returns whether the schedule started the job.
    #[must_use]
    pub fn is_scheduled(&self) -> bool {
        matches!(self.work, Work::Backup { is_scheduled, .. } if is_scheduled)
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.ending.as_ref().map(|end| &end.outcome) == Some(&Outcome::Succeeded)
    }

    /// Returns the backup that the job takes, unless it has been committed.
    #[must_use]
    pub fn unfinished_backup(&self) -> Option<&BackupId> {
        let backup = self.work.backup();
        backup.filter(|_| self.phase <= Phase::Commit && !self.has_succeeded())
    }

    /// Returns the backup to remove from the target if the job fails or is cancelled.
    ///
    /// A backup whose commit has begun stays. Its manifest may exist, and a prune may then have
    /// removed its predecessor.
    #[must_use]
    pub fn discardable_backup(&self) -> Option<&BackupId> {
        let has_no_manifest =
            self.phase < Phase::Commit || is_injected(InjectedBug::CommittingBackupDiscarded);
        self.unfinished_backup().filter(|_| has_no_manifest)
    }

    /// Enters the next phase. Returns `false` if there is none.
    pub(super) fn advance(&mut self) -> bool {
        let mut phases = self.work.phases(self.base.is_some()).into_iter();
        let Some((phase, partitions)) = phases.find(|(phase, _)| *phase > self.phase) else {
            return false;
        };
        self.phase = phase;
        let resumed = match &self.work {
            Work::Restore(restore) if phase == Phase::Load => restore.resumes.clone(),
            _ => None,
        };
        if let Some(mut progress) = resumed.or(partitions.map(Progress::new)) {
            progress.tally.uploaded_bytes = self.progress.tally.uploaded_bytes;
            self.progress = progress;
        }
        true
    }
}

impl Work {
    /// Returns the backup that the job writes or reads.
    #[must_use]
    pub fn backup(&self) -> Option<&BackupId> {
        match self {
            Self::Backup { id, .. } | Self::Verify { id, .. } => Some(id),
            Self::Restore(restore) => Some(&restore.id),
            Self::Prune(_) => None,
        }
    }

    /// Returns the phases in order, each with its number of partitions if the nodes share it.
    fn phases(&self, is_base: bool) -> Vec<(Phase, Option<u32>)> {
        let phases = match self {
            &Self::Backup {
                partitions, keep, ..
            } => vec![
                Some((Phase::Upload, Some(partitions))),
                Some((Phase::Commit, None)),
                (is_base || (keep.is_some() && !is_injected(InjectedBug::PrunedUnverified)))
                    .then_some((Phase::Verify, Some(partitions))),
                keep.map(|_| (Phase::Prune, None)),
            ],
            &Self::Verify { partitions, .. } => vec![Some((Phase::Verify, Some(partitions)))],
            Self::Prune(_) => vec![Some((Phase::Prune, None))],
            Self::Restore(restore) => {
                let drops = restore.targets.iter().any(|one| one.replaces.is_some());
                // An atomic restore checks the objects as it loads them.
                let deletes_data = drops && !restore.is_atomic();
                vec![
                    deletes_data.then_some((Phase::Verify, Some(restore.partitions))),
                    Some((Phase::Prepare, None)),
                    Some((Phase::Load, Some(restore.partitions))),
                    Some((Phase::Finish, None)),
                ]
            }
        };
        phases.into_iter().flatten().collect()
    }
}

impl Phase {
    /// Returns whether the nodes of this phase write to the cluster.
    #[must_use]
    pub fn writes_keys(self) -> bool {
        matches!(self, Self::Clear | Self::Load)
    }
}
