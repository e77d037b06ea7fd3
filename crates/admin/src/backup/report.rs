//! Converts backups, points and jobs to the API's JSON and to metrics, and the cluster's state to the
//! form in which a backup stores it.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringwood_api::json::{
    BackupNamespace, BackupRow, BackupStatus, JobReply, LastBackup, LostHistory, MissedChanges,
    PointStatus, RecoveryWindow, ScheduleReply,
};
use ringwood_backup::catalog::{Entry, Marks, State};
use ringwood_backup::ledger::{Job, Ledger, Outcome, Restore, Work};
use ringwood_backup::points::Window;
use ringwood_backup::{ClusterSettings, Manifest, Plan, PointState, ReadReport};
use ringwood_control::topology::Topology;
use ringwood_env::UnixMillis;
use ringwood_node::{Cluster, Namespace, Node};
use ringwood_service::Result;
use ringwood_service::admin::RevisionRegister;
use ringwood_service::internals::Backend;
use ringwood_service::telemetry::Page;
use ringwood_types::NamespaceId;

use crate::cluster::settings;

pub(super) fn backup(entry: &Entry, precedes_loss: bool) -> BackupRow {
    let plan = entry.plan();
    let mut row = BackupRow {
        id: entry.id.to_string(),
        cluster: plan.map(|plan| plan.cluster.to_string()),
        key_id: entry.key().map(str::to_owned),
        started_at: plan.map(|plan| plan.started_at),
        base: plan.and_then(|plan| plan.base.as_ref().map(ToString::to_string)),
        ..BackupRow::default()
    };
    let state = match &entry.state {
        State::Incomplete(_) => "incomplete",
        State::Unreadable(error) => {
            row.problem = Some(error.to_string());
            "unreadable"
        }
        State::Complete(plan, manifest) => {
            row.problem = problem(plan, manifest, &entry.marks, precedes_loss);
            let namespaces = manifest.namespaces.iter().map(|one| BackupNamespace {
                name: one.name.clone(),
                keys: one.keys,
                bytes: one.bytes,
                estimated: one.is_estimate,
            });
            row.namespaces = namespaces.collect();
            row.finished_at = Some(manifest.finished_at);
            (row.uploaded_bytes, row.stored_bytes) =
                (manifest.uploaded_bytes, manifest.stored_bytes);
            "complete"
        }
    };
    row.state = state.to_owned();
    row
}

/// Describes everything that an operator should know about a complete backup.
fn problem(plan: &Plan, manifest: &Manifest, marks: &Marks, precedes_loss: bool) -> Option<String> {
    let (missing, all) = (plan.missing_partitions, plan.partitions);
    let names = manifest.origin.half_restored.join(", ");
    let undropped = manifest.origin.undropped.join(", ");
    let problems = [
        marks
            .is_damaged
            .then(|| "it has a damaged object".to_owned()),
        (missing > 0).then(|| format!("it was rescued without {missing} of {all} partitions")),
        (!names.is_empty())
            .then(|| format!("it was taken while the restore of {names} was unfinished")),
        (!undropped.is_empty())
            .then(|| format!("it omits {undropped}, which came back from the trash meanwhile")),
        marks
            .is_held
            .then(|| "a restore needs it, so only a prune by its id removes it".to_owned()),
        precedes_loss.then(|| {
            "it is the last before an accepted loss, so only a prune by its id removes it"
                .to_owned()
        }),
    ];
    let text = Vec::from_iter(problems.into_iter().flatten()).join("; ");
    (!text.is_empty()).then_some(text)
}

pub(super) fn window(window: Window) -> RecoveryWindow {
    RecoveryWindow {
        cluster: window.cluster.to_string(),
        from: window.from,
        to: window.until,
        backups: window.backups.iter().map(ToString::to_string).collect(),
        key_id: window.key,
    }
}

/// `points` is the state of the recovery points, if the schedule takes them.
pub(super) fn status(ledger: &Ledger, points: Option<PointState>, now: UnixMillis) -> BackupStatus {
    let stored = ledger.chain().map(|chain| chain.cut);
    let newest_at = points.as_ref().and_then(|state| state.cut).max(stored);
    let recorded = ledger.chain().and_then(|chain| chain.newest.point_time());
    BackupStatus {
        jobs: ledger.jobs().map(job).collect(),
        schedule: ledger.schedule.as_ref().map(|schedule| ScheduleReply {
            url: schedule.url.clone(),
            every: schedule.every.div_ceil(1000),
            every_ms: Some(schedule.every).filter(|every| !every.is_multiple_of(1000)),
            keep: schedule.keep,
            keep_for: schedule.keep_for.map(|age| age / 1000),
            rate: schedule.rate,
            allow_plain: schedule.allows_plain == Some(true),
            next_at: newest_at.map_or(schedule.next_at(), |at| at.saturating_add(schedule.every)),
        }),
        last_backup: ledger.last_backup().map(|last| LastBackup {
            id: last.id.to_string(),
            url: last.url.clone(),
            started_at: last.started_at,
            age_seconds: now.saturating_sub(last.started_at) / 1000,
        }),
        overdue: ledger.is_overdue(now) || ledger.is_point_overdue(newest_at, now),
        points: points.map(|state| PointStatus {
            newest_at,
            restores_to: (state.confirmed.and_then(|live| live.point.point_time())).max(recorded),
            age_seconds: newest_at.map(|cut| now.saturating_sub(cut) / 1000),
            written: state.written,
            problem: state.problem,
            upkeep_problem: state.upkeep_problems.into_worst(),
            scan_reason: state.scan_reason,
        }),
        missed_changes: ledger.missed(now).map(|missed| MissedChanges {
            at: missed.at,
            keys: missed.keys,
        }),
        lost_history: lost_history(ledger),
    }
}

fn lost_history(ledger: &Ledger) -> Option<LostHistory> {
    let url = &ledger.schedule.as_ref()?.url;
    let history = ledger.history_in(url)?;
    Some(LostHistory {
        url: url.clone(),
        backup: history.latest?.to_string(),
        at: history.lost_at?,
    })
}

/// Describes why a backup or a point has read more than the changes. It names a few namespaces for each reason.
pub(super) fn scan_reason(node: &Node, reading: &ReadReport) -> Option<String> {
    const NAMES_MAX: usize = 3;
    let mut by_reason = BTreeMap::<String, Vec<String>>::new();
    for (&id, reason) in &reading.scans {
        if let Some(namespace) = node.namespace_admin().by_id(NamespaceId::new(id)) {
            let names = by_reason.entry(reason.to_string()).or_default();
            names.push(namespace.name().to_owned());
        }
    }
    let clauses = by_reason.into_iter().map(|(reason, mut names)| {
        let others = names.split_off(names.len().min(NAMES_MAX)).len();
        names.extend((others > 0).then(|| format!("{others} more")));
        format!("{reason} ({})", names.join(", "))
    });
    Some(Vec::from_iter(clauses).join("; ")).filter(|text| !text.is_empty())
}

pub(super) fn warn_of_missed_changes(keys: u64) {
    tracing::error!(
        keys,
        "earlier backups have missed changes, which are now added; please report this"
    );
}

pub(super) fn job(job: &Job) -> JobReply {
    let (kind, restore) = match &job.work {
        Work::Backup { .. } => ("backup", None),
        Work::Verify { .. } => ("verify", None),
        Work::Prune(_) => ("prune", None),
        Work::Restore(restore) => ("restore", Some(restore)),
    };
    let (state, error) = match job.ending.as_ref().map(|ending| &ending.outcome) {
        None => ("running", None),
        Some(Outcome::Succeeded) => ("succeeded", None),
        Some(Outcome::Cancelled) => ("cancelled", None),
        Some(Outcome::Failed(cause)) => ("failed", Some(cause.clone())),
    };
    let (progress, is_running) = (&job.progress, job.ending.is_none());
    let targets = restore.iter().flat_map(|restore| &restore.targets);
    let settings = restore.map(|one| one.settings.clone()).unwrap_or_default();
    JobReply {
        number: job.number,
        kind: kind.to_owned(),
        state: state.to_owned(),
        phase: format!("{:?}", job.phase).to_lowercase(),
        url: job.url.clone(),
        backup: job.work.backup().map(ToString::to_string),
        key_id: job.key.clone(),
        allow_plain: job.allows_plain,
        restores_from: job.restores_from,
        restores_to: job.restores_to,
        scan_reason: job.scan_reason.clone(),
        late_writes: targets
            .clone()
            .filter_map(|target| target.kept_as.clone())
            .collect(),
        settings_changed: settings.changed,
        settings_kept: settings.kept,
        namespaces: targets.map(|target| target.name.clone()).collect(),
        scheduled: job.is_scheduled(),
        resumed: restore.is_some_and(|restore| restore.resumes.is_some()),
        staged: restore.is_some_and(Restore::is_invisible),
        unfinished: job.unfinished_restore().is_some(),
        started_at: job.started_at,
        finished_at: job.ending.as_ref().map(|ending| ending.at),
        partitions: progress.partitions,
        partitions_done: progress.partitions_done(),
        keys: progress.tally.keys,
        estimated: job.is_estimate,
        expired_keys: progress.tally.expired,
        bytes: progress.tally.bytes + progress.bytes_in_flight,
        uploaded_bytes: progress.tally.uploaded_bytes,
        bytes_per_second: progress.bytes_per_second,
        seconds_left: progress.seconds_left().filter(|_| is_running),
        backups_to_remove: Vec::new(),
        backups_removed: job.pruned.as_ref().map(|pruned| pruned.backups),
        objects_deleted: job.pruned.as_ref().map(|pruned| pruned.objects),
        problem: progress.problem.clone().filter(|_| is_running),
        error,
    }
}

/// Returns the [revisions](ringwood_backup::Origin::etcd_revisions) that a backup of these namespaces records.
pub(super) async fn etcd_revisions(
    backend: &Backend,
    namespaces: &[Arc<Namespace>],
) -> Result<BTreeMap<u32, u64>> {
    if (namespaces.iter()).all(|one| one.policy().keep_versions_seconds.is_none()) {
        return Ok(BTreeMap::new());
    }
    let all = RevisionRegister(backend)
        .update(None, &|_, _| Ok(()))
        .await?;
    Ok(all.seen_in(namespaces.iter().map(|one| &**one)))
}

/// Returns the [generation](ringwood_backup::Origin::highest_generation) that a backup records.
pub(super) fn highest_generation(backend: &Backend) -> Option<u16> {
    let highest = backend.node.groups()?.groups.highest_generation();
    Some(highest.get()).filter(|&highest| highest > 0)
}

/// Returns the cluster settings as a manifest stores them. A standalone node has none.
pub(super) async fn cluster_settings(backend: &Backend) -> Option<ClusterSettings> {
    let look = |cluster: &Cluster| cluster.topology().map(settings_in);
    backend.member()?.inspect(look).await.flatten()
}

/// Returns the settings of a topology without its regions, because a backup can be restored into any cluster.
pub(super) fn settings_in(topology: &Topology) -> ClusterSettings {
    let is_on = topology.auto_rebalance().is_on();
    let mut settings = settings::describe(topology);
    // The sum over several regions would be too many replicas for one.
    let largest = settings.region_replicas.values().max().copied();
    settings.replicas = largest.unwrap_or(settings.replicas);
    let mut json = serde_json::to_value(settings).expect("settings are JSON");
    if let Some(fields) = json.as_object_mut() {
        for field in [
            "auto_rebalance",
            "region_replicas",
            "max_lag_seconds",
            "trash_period",
        ] {
            fields.remove(field);
        }
    }
    let regions = topology.regions();
    let groups = topology.groups().iter().filter(|_| regions.are_used());
    let homes = groups.filter_map(|group| {
        let home = group.region.name(regions)?;
        Some((group.id.namespace.get(), home.to_owned()))
    });
    let spans = topology.namespaces().iter().filter_map(|one| {
        let spans = topology.groups().table(one.id)?.spans().iter();
        Some((one.id.get(), spans.map(|(span, _)| span.clone()).collect()))
    });
    ClusterSettings {
        json,
        spans: spans.collect(),
        homes: homes.collect(),
        auto_rebalance: Some(is_on),
    }
}

pub(super) fn render_metrics(status: &BackupStatus, page: &mut Page) {
    page.family(
        "ringwood_backup_age_seconds",
        "gauge",
        "Time since the cut of the latest complete backup or recovery point. There is no sample before the first backup.",
    );
    let point_age = status.points.as_ref().and_then(|points| points.age_seconds);
    let backup_age = status.last_backup.as_ref().map(|last| last.age_seconds);
    if let Some(age) = backup_age.into_iter().chain(point_age).min() {
        page.sample("", "", age);
    }
    page.family(
        "ringwood_backup_point_age_seconds",
        "gauge",
        "Time since the cut of the newest recovery point. There is a sample only while a schedule takes points.",
    );
    if let Some(age) = point_age {
        page.sample("", "", age);
    }
    page.single(
        "ringwood_backup_overdue",
        "gauge",
        "1 if the backup schedule has gone for two periods without a complete backup, or for three periods and at least a minute without a recovery point.",
        u8::from(status.overdue),
    );
    page.single(
        "ringwood_backup_history_lost",
        "gauge",
        "1 from the loss of the backups in the schedule's target until they return, or until the schedule is set again.",
        u8::from(status.lost_history.is_some()),
    );
    let latest = status.jobs.first();
    page.single(
        "ringwood_backup_job_running",
        "gauge",
        "1 while the cluster runs a backup, a verification, a prune or a restore.",
        u8::from(latest.is_some_and(|job| job.finished_at.is_none())),
    );
    page.single(
        "ringwood_backup_job_failed",
        "gauge",
        "1 if the latest finished backup, verification, prune or restore has failed. Each kind counts separately.",
        u8::from(status.unresolved_failures().next().is_some()),
    );
}
