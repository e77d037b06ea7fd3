//! Runs the current job, and starts scheduled backups, on the leader of the metadata group.
//!
//! The leader keeps nothing that its successor needs. It stores the progress in the ledger every
//! two seconds, and abandons a phase as soon as it loses the leadership or the job is cancelled.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ringwood_api::error::Code;
use ringwood_backup::ledger::{Job, Ledger, Outcome, Phase, Restore, Work};
use ringwood_backup::{
    ClusterTag, Dispatcher, HOLD_INTERVAL, LEASE, Pruned, Report, Request, STALL_LIMIT, ShareId,
    TASKS_PER_NODE, Task, catalog, hold_cuts, marks, namespaces_to_share, points, prune,
    take_shared_cut, verify_survivors,
};
use ringwood_service::backup::job_context;
use ringwood_service::internals::Guard;
use ringwood_service::{Result, ServiceError};
use ringwood_types::{NodeId, PartitionId};
use tokio::time::{Instant, interval, interval_at, sleep, timeout};

use super::assignment::{TaskReplicas, Throttle};
use super::members::{Members, RESPONSE_TIMEOUT};
use super::namespaces::RestoredNamespaces;
use super::operations::Backups;
use super::target::{Target, TargetUrl};
use super::{BackupRuntime, client_writes, open_target, report, space};
use crate::describe::backup::CANNOT_CONTINUE;

/// How often a node checks whether it leads a job.
const TICK: Duration = Duration::from_secs(1);
/// How often the progress is stored.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The pause before a phase of the leader's own is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// The first peer protocol whose workers verify a backup within the job that took it.
const VERIFYING_PROTOCOL: u16 = 9;

/// Runs until the future is dropped.
pub(super) async fn run(runtime: &BackupRuntime) {
    // ORDER: a job could replace and prune the last backup from before a repair or a recovery.
    while let Err(error) = Box::pin(runtime.ledger.record_offline_loss()).await {
        tracing::debug!(%error, "cannot record an offline loss in the record of backup jobs");
        sleep(TICK).await;
    }
    loop {
        let _ = timeout(TICK, runtime.job_started.notified()).await;
        if let Err(error) = lead(runtime).await {
            // The next tick continues from the ledger.
            tracing::debug!(%error, "cannot read or change the record of backup jobs");
        }
    }
}

/// Runs jobs for as long as there are any and this node is the leader.
async fn lead(runtime: &BackupRuntime) -> Result<()> {
    // The job whose previous phase this node has completed.
    let mut continued = None;
    loop {
        let known = runtime.ledger.read().await?;
        if !known.is_leader {
            return Ok(());
        }
        // A node that was standalone hands its ledger to the cluster that it has founded.
        if known.epoch.is_some() && known.revision == 0 && *known.ledger != Ledger::default() {
            runtime.ledger.update(|_| Ok(())).await?;
        } else if let Some(job) = known.ledger.running() {
            let is_taken_over = known.epoch.is_some() && continued != Some(job.number);
            let now = runtime.backend.node.now();
            let pause = pause_for_old_tasks(&known.ledger, job, is_taken_over, now);
            let phase = PhaseRunner {
                runtime,
                ledger: &known.ledger,
                job,
            };
            continued = tokio::select! {
                result = async {
                    runtime.backend.wait_for_epoch(known.epoch).await;
                    sleep(pause).await;
                    phase.run().await
                } => Some(phase.conclude(result).await?),
                () = phase.superseded() => None,
            };
            if continued.is_none() {
                discard_if_displaced(runtime, job.number).await?;
            }
        } else if known.ledger.is_backup_due(runtime.backend.node.now()) {
            Backups::new(runtime).start_scheduled().await?;
        } else {
            return Ok(());
        }
    }
}

/// Removes the incomplete backup of a job that has given way to another one.
async fn discard_if_displaced(runtime: &BackupRuntime, number: u64) -> Result<()> {
    let ledger = runtime.ledger.read().await?.ledger;
    let is_displaced = |job: &&Job| job.number == number && job.gives_way() && job.ending.is_some();
    let displaced = ledger.jobs().find(is_displaced);
    if let Some(job) = displaced {
        Backups::new(runtime).discard(job).await;
    }
    Ok(())
}

/// Returns how long a phase waits, because tasks of the previous leader or of an interrupted job may
/// still write keys.
fn pause_for_old_tasks(ledger: &Ledger, job: &Job, is_taken_over: bool, now: u64) -> Duration {
    let since = match ledger.writes_interrupted_at() {
        _ if !job.phase.writes_keys() => return Duration::ZERO,
        _ if is_taken_over => 0,
        Some(ended_at) => now.saturating_sub(ended_at),
        None => return Duration::ZERO,
    };
    (2 * LEASE).saturating_sub(Duration::from_millis(since))
}

/// The current phase of the running job.
struct PhaseRunner<'a> {
    runtime: &'a BackupRuntime,
    /// The ledger at the start of the phase.
    ledger: &'a Ledger,
    job: &'a Job,
}

impl PhaseRunner<'_> {
    /// Runs the phase. Returns the job with the results of the phase, or the cause of its failure.
    async fn run(&self) -> Result<Job, String> {
        if self.job.loads_visible_namespaces() {
            return Err(CANNOT_CONTINUE.to_owned());
        }
        match self.job.phase {
            Phase::Load if self.job.restore().is_some_and(Restore::holds_both_versions) => {
                tokio::select! {
                    result = self.dispatch() => result,
                    error = space::exhausted(Members(self.runtime)) => Err(error.to_string()),
                }
            }
            Phase::Load if self.job.restore().is_some_and(Restore::spares_writes) => {
                tokio::select! {
                    result = self.dispatch() => result,
                    error = client_writes::first(&self.runtime.backend, &self.runtime.ledger, self.job) => Err(error.to_string()),
                }
            }
            Phase::Upload | Phase::Load => self.dispatch().await,
            Phase::Clear => Err(CANNOT_CONTINUE.to_owned()),
            Phase::Verify => self.verify().await,
            Phase::Commit | Phase::Prune | Phase::Prepare | Phase::Finish => {
                let began = Instant::now();
                loop {
                    match self.run_alone().await {
                        Err(error) if error.code().retryable() && began.elapsed() < STALL_LIMIT => {
                            let problem = Some(error.to_string());
                            self.store(|job| job.progress.problem = problem.clone())
                                .await;
                            sleep(RETRY_PAUSE).await;
                        }
                        result => return result.map_err(|error| error.to_string()),
                    }
                }
            }
        }
    }

    /// Has the workers verify the backup, and removes its damage mark if it is intact.
    async fn verify(&self) -> Result<Job, String> {
        let job = self.dispatch().await?;
        if let Work::Verify { id, .. } = &job.work {
            let chain = (!job.covers_all_points).then(|| id.backup());
            let throttle = Throttle::new(job.rate);
            let replicas = self.replicas(&throttle);
            let verify = async || -> Result<()> {
                Ok(points::verify(&self.target()?, &replicas, chain.as_ref()).await?)
            };
            verify().await.map_err(|error| error.to_string())?;
        }
        // A verification that skips shared objects does not prove that the backup is intact.
        let whole = job.work.backup().filter(|_| job.verified.is_none());
        if let (Ok(target), Some(id)) = (self.target(), whole) {
            marks::record_intact(&target, id).await;
        }
        Ok(job)
    }

    fn target(&self) -> Result<Target> {
        open_target(&self.runtime.backend, &TargetUrl::parse(&self.job.url)?)
    }

    /// Waits until this node is not the leader, or the job has left this phase.
    async fn superseded(&self) {
        loop {
            sleep(TICK / 2).await;
            let Ok(known) = self.runtime.ledger.read().await else {
                return;
            };
            if !known.is_leader
                || known
                    .ledger
                    .job_in(self.job.number, self.job.phase)
                    .is_none()
            {
                return;
            }
        }
    }

    /// Records the end of the phase, and returns the number of the job.
    async fn conclude(&self, result: Result<Job, String>) -> Result<u64> {
        let (number, now) = (self.job.number, self.runtime.backend.node.now());
        let change = |ledger: &mut Ledger| {
            let job = self.current(ledger)?;
            match &result {
                Ok(done) => {
                    *job = done.clone();
                    job.progress.problem = None;
                    ledger.advance(now);
                }
                Err(cause) => drop(ledger.end(now, Outcome::Failed(cause.clone()))),
            }
            Ok(ledger.running().is_none())
        };
        let has_ended = self.runtime.update_and_release(change).await?;
        match result {
            Err(cause) => {
                tracing::error!(
                    job = number,
                    url = self.job.url,
                    cause,
                    "a backup job failed"
                );
                Backups::new(self.runtime).discard(self.job).await;
            }
            Ok(_) if has_ended => tracing::info!(job = number, "a backup job succeeded"),
            Ok(_) => {}
        }
        Ok(number)
    }

    fn current<'l>(&self, ledger: &'l mut Ledger) -> Result<&'l mut Job> {
        let job = ledger.job_in_mut(self.job.number, self.job.phase);
        job.ok_or_else(|| ServiceError::new(Code::ChangedMeanwhile, "the job has moved on"))
    }

    /// Stores intermediate results. A failure only loses progress, so it is ignored.
    async fn store(&self, change: impl Fn(&mut Job) + Sync) {
        let change = |ledger: &mut Ledger| self.current(ledger).map(&change);
        let _ = self.runtime.ledger.update(change).await;
    }

    /// Runs a phase that needs no other node.
    async fn run_alone(&self) -> Result<Job> {
        let (backend, mut job) = (&*self.runtime.backend, self.job.clone());
        let target = self.target()?;
        let (own, now) = (
            ClusterTag::of(backend.node.identity().ring),
            backend.node.now(),
        );
        match (job.phase, &mut job.work) {
            (Phase::Commit, Work::Backup { id, .. }) => {
                let settings = report::cluster_settings(backend).await;
                let mut namespaces = backend.node.namespace_admin().all();
                // ORDER: this update follows every undrop that the list shows.
                let read = |ledger: &mut Ledger| Ok(ledger.undropped().to_vec());
                let undropped = self.runtime.ledger.update(read).await?;
                let omitted = namespaces.extract_if(.., |one| undropped.contains(&one.id().get()));
                let omitted = Vec::from_iter(omitted.map(|one| one.name().to_owned()));
                let mut origin =
                    self.ledger
                        .origin(self.job, &catalog::list(&target).await?, &own, &namespaces);
                origin.undropped = omitted;
                origin.etcd_revisions = report::etcd_revisions(backend, &namespaces).await?;
                origin.highest_generation = report::highest_generation(backend);
                let manifest = catalog::commit_with_origin(
                    &target,
                    id,
                    origin,
                    &job.progress.cuts,
                    &namespaces,
                    settings,
                    now,
                )
                .await?;
                job.series = manifest.origin.series;
                job.restores_to = Some(manifest.finished_at);
                job.is_estimate = manifest.namespaces.iter().any(|one| one.is_estimate);
                job.scan_reason = report::scan_reason(&backend.node, &manifest.reading);
                self.record_missed(manifest.reading.missed_keys, now)
                    .await?;
                // The workers also counted the namespaces that were dropped in the meantime.
                job.progress.tally.keys = manifest.namespaces.iter().map(|one| one.keys).sum();
                job.progress.tally.bytes = manifest.namespaces.iter().map(|one| one.bytes).sum();
            }
            (_, Work::Backup { .. } | Work::Prune(_)) => {
                job.pruned = Some(self.prune(&target, &own).await?);
            }
            (phase, Work::Restore(restore)) => {
                let (plan, manifest) = catalog::find(&target, Some(&restore.id)).await?;
                let namespaces = RestoredNamespaces::new(backend, &plan, &manifest);
                namespaces
                    .run(&self.runtime.ledger, self.job, restore)
                    .await?;
                // A client that sees the restore succeed must be able to prune its backup.
                if let Some(hold) = self.job.hold().filter(|_| phase == Phase::Finish) {
                    hold.release(&target).await;
                }
            }
            (_, Work::Verify { .. }) => {}
        }
        Ok(job)
    }

    async fn record_missed(&self, keys: u64, now: u64) -> Result<()> {
        if keys == 0 {
            return Ok(());
        }
        report::warn_of_missed_changes(keys);
        let record = |ledger: &mut Ledger| {
            ledger.record_missed(keys, now);
            Ok(())
        };
        self.runtime.ledger.update(record).await
    }

    /// Removes old backups. A schedule has verified its new backup already.
    async fn prune(&self, target: &Target, own: &ClusterTag) -> Result<Pruned> {
        let backend = &*self.runtime.backend;
        let (mut retention, now) = (
            self.ledger.retention(self.job),
            backend.node.majority_time().confirmed,
        );
        let kept = self
            .ledger
            .kept_for_losses(&catalog::list(target).await?, own);
        retention.needed.extend(kept);
        if retention.verified.is_none() {
            let throttle = Throttle::new(self.job.rate);
            retention =
                verify_survivors(target, &self.replicas(&throttle), retention, own, now).await?;
        }
        let operation = format!(
            "Prune of backups in {} by job {}",
            self.job.url, self.job.number
        );
        let deletion = Guard::report(backend, &job_context(), operation);
        // A prune that fails may have removed backups, so its outcome stays unknown.
        let pruned = Ok(prune(target, &retention, own, now).await?);
        deletion.finish_if(&pruned, |pruned| pruned.backups > 0);
        pruned
    }

    fn replicas<'r>(&'r self, throttle: &'r Throttle) -> TaskReplicas<'r> {
        TaskReplicas {
            job: Some(self.job),
            ..TaskReplicas::without_job(&self.runtime.backend, &self.runtime.ledger, throttle)
        }
    }

    /// Has the workers run a phase, and stores its progress.
    async fn dispatch(&self) -> Result<Job, String> {
        let (latest, mut to_store) = tokio::sync::watch::channel(self.job.progress.clone());
        // This runs beside the dispatcher, so that a slow commit does not let the leases lapse.
        let store_progress = async {
            while to_store.changed().await.is_ok() {
                let progress = to_store.borrow_and_update().clone();
                self.store(|job| job.progress = progress.clone()).await;
            }
        };
        let (outcome, ()) = tokio::join!(self.assign_all(latest), store_progress);
        outcome.map(|()| Job {
            progress: to_store.borrow().clone(),
            ..self.job.clone()
        })
    }

    /// Drives the dispatcher until the phase ends, and publishes the progress in `latest`.
    async fn assign_all(
        &self,
        latest: tokio::sync::watch::Sender<ringwood_backup::Progress>,
    ) -> Result<(), String> {
        let backend = &*self.runtime.backend;
        let time = || backend.replication.time(Instant::now());
        let mut dispatcher = Dispatcher::new(self.job.progress.clone(), time());
        if self.job.phase == Phase::Upload {
            dispatcher.share_cuts(namespaces_to_share(&backend.node));
        }
        let throttle = Throttle::new(self.job.rate);
        let replicas = &self.replicas(&throttle);
        let (mut cutting, mut holding) = (FuturesUnordered::new(), FuturesUnordered::new());
        let mut hold_ticks = interval(HOLD_INTERVAL);
        let mut nodes = self.workers().await;
        let mut requests = FuturesUnordered::new();
        let mut ticks = interval_at(Instant::now() + TICK, PROGRESS_INTERVAL);
        loop {
            if let Some(outcome) = dispatcher.outcome(time()) {
                latest.send_replace(dispatcher.progress(time()));
                return outcome;
            }
            if let Some(id) = dispatcher.wanted_cut().filter(|_| cutting.is_empty()) {
                cutting.push(async move { (id, take_shared_cut(replicas, id).await) });
            }
            // Each node gets one task before any gets another, so that a few shards use several nodes.
            for &node in std::iter::repeat_n(&nodes, TASKS_PER_NODE).flatten() {
                let is_local = |partition| self.reads_locally(node, partition);
                if let Some(partition) = dispatcher.assign(time(), node, is_local) {
                    requests.push(self.request(node, partition, dispatcher.share(partition)));
                }
            }
            tokio::select! {
                Some((node, partition, response)) = requests.next() => match response {
                    Ok(report) => {
                        if dispatcher.on_report(time(), partition, report) {
                            requests.push(self.request(node, partition, dispatcher.share(partition)));
                        }
                    }
                    Err(cause) => dispatcher.on_silence(time(), partition, cause),
                },
                Some((namespace, result)) = cutting.next() => {
                    dispatcher.on_cut(time(), namespace, result);
                    latest.send_replace(dispatcher.progress(time()));
                }
                _ = hold_ticks.tick() => {
                    if let Some(cuts) = dispatcher.cuts_in_use().cloned() {
                        holding.push(async move { hold_cuts(replicas, &cuts).await });
                    }
                }
                Some(()) = holding.next() => {}
                _ = ticks.tick() => {
                    nodes = self.workers().await;
                    latest.send_replace(dispatcher.progress(time()));
                }
            }
        }
    }

    /// Returns the nodes that can run the tasks of this phase.
    async fn workers(&self) -> Vec<NodeId> {
        let node = &self.runtime.backend.node;
        let has_old_members = node
            .view()
            .is_some_and(|view| view.protocol() < VERIFYING_PROTOCOL);
        match has_old_members && self.job.is_scheduled() && self.job.phase == Phase::Verify {
            true => vec![node.identity().node],
            false => Members(self.runtime).healthy().await,
        }
    }

    /// Returns whether a task needs no network to read one of its replicas. For the phases that
    /// read the backup, all partitions are alike.
    fn reads_locally(&self, node: NodeId, partition: PartitionId) -> bool {
        let view = self.runtime.backend.node.view();
        let view = view.filter(|_| self.job.phase == Phase::Upload);
        view.is_none_or(|view| view.replicas(partition).contains(node))
    }

    /// Starts or renews a task. A cause of failure gets the name of the node.
    async fn request(
        &self,
        node: NodeId,
        partition: PartitionId,
        share: ShareId,
    ) -> (NodeId, PartitionId, Result<Report, String>) {
        let task = Task {
            job: self.job.number,
            phase: self.job.phase,
            partition,
        };
        let request = match share.is_empty() {
            true => Request::Work { task },
            false => Request::WorkOnShare { task, share },
        };
        let members = Members(self.runtime);
        let mut response = members.send(node, request, RESPONSE_TIMEOUT).await;
        if let Ok(Report::Failed { cause, .. }) = &mut response {
            *cause = members.attribute(node, &*cause);
        }
        if let Ok(Report::CutLost { cause, .. }) = &response {
            tracing::warn!(cause, "the backup reads a namespace again from a new cut");
        }
        let response = response.map_err(|failure| members.attribute(node, failure));
        (node, partition, response)
    }
}
