//! Runs the tasks that a job's leader assigns to this node.
//!
//! The first request for a task starts it. Later requests renew its lease and collect its result.
//! A task whose lease lapses is dropped, wherever it is waiting.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use ringwood_api::error::Code;
use ringwood_backup::ledger::{Job, Ledger, Phase, Restore, Work};
use ringwood_backup::{
    Error, Manifest, Occupancy, Plan, PointState, PointTask, Report, Request, ShareId, Tally, Task,
    catalog, marks, restore_partition, upload_partition, verify_changes, verify_partition,
    verify_restorable,
};
use ringwood_control::topology::{Feature, StagingRefusal};
use ringwood_node::Namespace;
use ringwood_service::backup::{LedgerRegister, job_context};
use ringwood_service::internals::{Backend, spawn};
use ringwood_service::{Result, ServiceError};
use ringwood_types::NamespaceId;
use tokio::time::{sleep, timeout};

use super::assignment::{Assignment, TaskReplicas, Throttle};
use super::points::pack::Packer;
use super::target::{Target, TargetUrl, promptly};
use super::{keys, open_target};

/// How long a request waits for the end of its task before it reports progress.
const RESPONSE_DELAY: Duration = Duration::from_secs(1);
/// How often a new task checks whether this node has applied its job.
const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(10);

type Assignments = BTreeMap<TaskId, Arc<Assignment>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TaskId {
    /// The task of an earlier cut may still run when its partition is assigned again.
    Job(Task, ShareId),
    /// An attempt to take a recovery point.
    Point(u64),
}

/// The tasks of this node.
pub(super) struct Worker {
    backend: Arc<Backend>,
    ledger: Arc<LedgerRegister>,
    assignments: Mutex<Assignments>,
    session: tokio::sync::Mutex<Option<Arc<Session>>>,
    /// A task takes it, and returns it only after a success.
    packer: Mutex<Packer>,
    points: Mutex<PointState>,
}

/// The state that the tasks of one phase share.
struct Session {
    job: u64,
    phase: Phase,
    target: Target,
    plan: Plan,
    /// `None` while the backup is being taken.
    manifest: Option<Manifest>,
    /// The backup whose objects a verification may skip.
    verified: Option<Manifest>,
    throttle: Throttle,
    occupancy: Occupancy,
}

impl Worker {
    pub(super) fn new(backend: Arc<Backend>, ledger: Arc<LedgerRegister>) -> Self {
        Self {
            backend,
            ledger,
            assignments: Mutex::default(),
            session: tokio::sync::Mutex::default(),
            packer: Mutex::default(),
            points: Mutex::default(),
        }
    }

    /// Returns the state of the recovery points, as this node has last seen it.
    pub(super) fn point_state(&self) -> MutexGuard<'_, PointState> {
        self.points.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has this node keep the deletes that the next backup or recovery point must find.
    pub(super) fn hold_deletes(&self, ledger: &Ledger) {
        let node = &self.backend.node;
        node.hold_changes(ledger.hold_of_deletes(node.now()));
    }

    /// Serves the requests of other nodes. A standalone node gets none.
    pub(super) async fn serve_peers(self: &Arc<Self>) {
        while let Some(member) = self.backend.member()
            && let Some((request, answer)) = member.next_backup_request().await
        {
            let worker = Arc::clone(self);
            // The leader may have stopped waiting.
            spawn(async move { answer.send(worker.handle(request).await) });
        }
    }

    pub(super) async fn handle(self: &Arc<Self>, request: Request) -> Report {
        match request {
            Request::Probe { url, backup } => report(self.probe(&url, backup).await),
            Request::Work { task } => self.poll_job(task, ShareId::default()).await,
            Request::WorkOnShare { task, share } => self.poll_job(task, share).await,
            Request::Pack { task } => {
                let id = TaskId::Point(task.attempt);
                let work = |worker: Arc<Self>, assignment: Arc<Assignment>| {
                    async move { worker.pack(&task, &assignment).await }.boxed()
                };
                self.poll(id, work).await
            }
            Request::Points {} => Report::Points {
                state: Box::new(self.point_state().clone()),
            },
            Request::CheckSpace { bytes } => {
                report(self.check_space(bytes).await.map(|()| Tally::default()))
            }
            Request::CheckUnencrypted {} => {
                report(keys::check_unencrypted(&self.backend).map(|()| Tally::default()))
            }
            Request::CheckKey { key } => {
                report(keys::check(&self.backend, key.as_deref()).map(|()| Tally::default()))
            }
        }
    }

    async fn probe(&self, url: &str, backup: Option<String>) -> Result<Tally> {
        let target = Target::open(&TargetUrl::parse(url)?, &[self.backend.node.data_dir()])?;
        match backup.and_then(|id| id.parse().ok()) {
            Some(id) => match promptly(target.shared_plan(&id)).await {
                // A damaged or encrypted plan is visible too, and a prune may be about to remove it.
                Err(error)
                    if matches!(
                        error.code(),
                        Code::BackupUnreadable | Code::BackupKeyMismatch
                    ) => {}
                plan => drop(plan?),
            },
            None => drop(promptly(catalog::ids(&target)).await?),
        }
        Ok(Tally::default())
    }

    /// Checks that this node can store its share of `bytes`, and then still accept writes for a while.
    async fn check_space(&self, bytes: u64) -> Result<()> {
        let (node, view) = (self.backend.node.clone(), self.backend.node.view());
        let (me, partitions) = (node.identity().node, node.identity().ring.partitions());
        let hosted = partitions
            .iter()
            .filter(|&one| {
                view.as_ref()
                    .is_none_or(|view| view.replicas(one).contains(me))
            })
            .count() as u64;
        let (deadline, read) = (job_context().deadline, move || {
            Ok(node.engine().statistics())
        });
        // A busy disk is no reason to fail the restore, and the leader asks again.
        let Ok(engine) = self.backend.run_blocking(&deadline, read).await else {
            return Ok(());
        };
        // The engine refuses writes at its headroom. Another quarter covers the time until the next check.
        let reserved = engine.disk_headroom + engine.disk_headroom / 4;
        let needed = (bytes / u64::from(partitions.get()) * hosted).saturating_add(reserved);
        let free = engine.disk_available.unwrap_or(u64::MAX);
        if hosted == 0 || free >= needed {
            return Ok(());
        }
        // The trash gives way as the restore fills the disk.
        let node = self.backend.node.clone();
        let measure = move || {
            let in_trash = node.trash_space().map_or(0, |space| space.total());
            Ok(in_trash + node.engine().statistics().disk_available.unwrap_or(0))
        };
        let measured = self.backend.run_blocking(&deadline, measure).await;
        let Some(free) = measured.ok().filter(|&free| free < needed) else {
            return Ok(());
        };
        let detail = format!(
            "the disk cannot hold both the current and the new data: {} MiB are free, and at least {} MiB are needed",
            free >> 20,
            needed.div_ceil(1 << 20)
        );
        Err(ServiceError::new(Code::DiskFull, detail))
    }

    async fn poll_job(self: &Arc<Self>, task: Task, share: ShareId) -> Report {
        let work = |worker: Arc<Self>, assignment: Arc<Assignment>| {
            async move { worker.work(task, share, &assignment).await }.boxed()
        };
        self.poll(TaskId::Job(task, share), work).await
    }

    /// Starts or renews a task, and waits briefly for its result.
    async fn poll(
        self: &Arc<Self>,
        id: TaskId,
        work: impl FnOnce(Arc<Self>, Arc<Assignment>) -> BoxFuture<'static, Result<Report>>,
    ) -> Report {
        let assignment = {
            let mut assignments = self.assignments();
            assignments.retain(|_, assignment| !assignment.has_lapsed());
            let assignment = assignments.entry(id).or_insert_with(|| {
                let assignment = Arc::new(Assignment::new());
                let work = work(Arc::clone(self), Arc::clone(&assignment));
                spawn(under_lease(work, Arc::clone(&assignment)));
                assignment
            });
            assignment.renew();
            Arc::clone(assignment)
        };
        let mut result = assignment.result.subscribe();
        let _ = timeout(RESPONSE_DELAY, result.wait_for(Option::is_some)).await;
        let result = result.borrow().clone();
        if result.is_some() {
            self.assignments().remove(&id);
        }
        result.unwrap_or_else(|| Report::Running {
            bytes: assignment.bytes(),
        })
    }

    fn assignments(&self) -> MutexGuard<'_, Assignments> {
        self.assignments
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    async fn pack(&self, task: &PointTask, assignment: &Assignment) -> Result<Report> {
        let slot = || self.packer.lock().unwrap_or_else(PoisonError::into_inner);
        let mut packer = std::mem::take(&mut *slot());
        let packed = packer.run(&self.backend, &self.ledger, task, assignment);
        let contribution = packed.await?;
        *slot() = packer;
        Ok(Report::Packed { contribution })
    }

    async fn work(&self, task: Task, share: ShareId, assignment: &Assignment) -> Result<Report> {
        let job = timeout(RESPONSE_DELAY * 2, self.applied_job(task, share)).await;
        let job = job.map_err(|_| {
            ServiceError::new(Code::Unavailable, "the node has not received the job yet")
        })??;
        if u32::from(task.partition.get()) >= job.progress.partitions {
            return Err(Error::Revoked.into());
        }
        let session = self.session(&job).await?;
        let replicas = TaskReplicas {
            backend: &self.backend,
            ledger: &self.ledger,
            job: Some(&job),
            share: &job.progress.share(task.partition),
            assignment: Some(assignment),
            throttle: &session.throttle,
            occupancy: Some(&session.occupancy),
        };
        let (target, partition) = (&session.target, task.partition);
        let result = match (task.phase, &session.manifest, &job.work) {
            (Phase::Upload, ..) => {
                upload_partition(target, &replicas, &session.plan, partition).await
            }
            (Phase::Verify, Some(manifest), Work::Restore(restore)) => {
                let mut limits = BTreeMap::new();
                for entry in &manifest.namespaces {
                    if restore.targets.iter().any(|one| one.source == entry.id) {
                        limits.insert(
                            entry.id,
                            entry.node_value_len(self.backend.admission.limits.value_len),
                        );
                    }
                }
                let limit = |id: u32| limits.get(&id).copied().unwrap_or(usize::MAX);
                verify_restorable(target, &replicas, manifest, partition, limit).await
            }
            (Phase::Verify, Some(manifest), Work::Backup { .. }) => {
                let verified = session.verified.as_ref();
                verify_changes(target, &replicas, manifest, partition, verified).await
            }
            (Phase::Verify, Some(manifest), _) => {
                verify_partition(target, &replicas, manifest, partition).await
            }
            (Phase::Load, Some(manifest), Work::Restore(restore)) => {
                let (into, token) = (self.destinations(restore)?, restore.token);
                restore_partition(target, &replicas, manifest, partition, &into, token).await
            }
            _ => Err(Error::Revoked),
        };
        if let (Err(error), Some(manifest)) = (&result, &session.manifest) {
            marks::record_damage(target, manifest, partition, error).await;
        }
        match result {
            Err(error @ Error::CutLost { namespace, .. }) if !share.is_empty() => {
                Ok(Report::CutLost {
                    namespace,
                    cause: error.to_string(),
                })
            }
            Ok(tally @ Tally { expired: 1.., .. })
                if self.backend.node.supports(Feature::ExpiredKeyCounts) =>
            {
                let expired = tally.expired;
                Ok(Report::Restored { tally, expired })
            }
            result => Ok(Report::Done { tally: result? }),
        }
    }

    /// Waits until this node has applied the topology in which the job is in the task's phase, and its
    /// partition has this share.
    ///
    /// INVARIANT backup-1: the node then knows every namespace that existed when the job began, and
    /// every namespace of the share.
    async fn applied_job(&self, task: Task, share: ShareId) -> Result<Job> {
        let (job, epoch) = loop {
            let known = self.ledger.read().await?;
            match known.ledger.job_in(task.job, task.phase) {
                Some(job) if job.progress.share(task.partition).id() == share => {
                    // The hold must precede the first read.
                    self.hold_deletes(&known.ledger);
                    break (job.clone(), known.epoch);
                }
                _ => sleep(APPLY_POLL_INTERVAL).await,
            }
        };
        self.backend.wait_for_epoch(epoch).await;
        Ok(job)
    }

    /// Returns the session of a job's phase, and opens it for the first task.
    async fn session(&self, job: &Job) -> Result<Arc<Session>> {
        let mut current = self.session.lock().await;
        if let Some(session) = current
            .as_ref()
            .filter(|one| (one.job, one.phase) == (job.number, job.phase))
        {
            return Ok(Arc::clone(session));
        }
        let url = TargetUrl::parse(&job.url)?;
        let target = open_target(&self.backend, &url)?;
        let id = job.work.backup().ok_or(Error::Revoked)?;
        let plan = target.shared_plan(id).await?;
        let manifest = match job.phase {
            Phase::Upload => None,
            _ => Some(catalog::find(&target, Some(id)).await?.1),
        };
        // If that backup cannot be read, everything is verified.
        let verified = match job.verified.as_ref().filter(|_| job.phase == Phase::Verify) {
            Some(id) => catalog::find(&target, Some(id)).await.ok(),
            None => None,
        };
        let session = Session {
            job: job.number,
            phase: job.phase,
            target,
            plan,
            manifest,
            verified: verified.map(|(_, manifest)| manifest),
            throttle: Throttle::new(job.rate),
            occupancy: Occupancy::default(),
        };
        Ok(Arc::clone(current.insert(Arc::new(session))))
    }

    /// Returns the namespaces that receive the keys, by their ids in the backup.
    fn destinations(&self, restore: &Restore) -> Result<BTreeMap<u32, Arc<Namespace>>> {
        let destinations = restore.targets.iter().map(|target| {
            let admin = self.backend.node.namespace_admin();
            let namespace = target.id.and_then(|id| admin.by_id(NamespaceId::new(id)));
            let namespace = namespace.filter(|one| !one.has_been_in_trash());
            let namespace = namespace.ok_or_else(|| {
                let detail = match restore.is_staged() {
                    true => StagingRefusal::NotStaged.to_string(),
                    false => format!("namespace {:?} was dropped during the restore", target.name),
                };
                ServiceError::new(Code::NamespaceNotFound, detail)
            })?;
            // The backup of a namespace that was loading is restored as such.
            let namespace = match namespace.policy().is_loading() {
                true => Arc::new(namespace.for_maintenance()),
                false => namespace,
            };
            Ok((target.source, namespace))
        });
        destinations.collect()
    }
}

/// Runs a task until it ends or its lease lapses, and publishes its result.
async fn under_lease(work: BoxFuture<'static, Result<Report>>, assignment: Arc<Assignment>) {
    let result = tokio::select! {
        result = work => result,
        () = assignment.lapse() => Err(Error::Revoked.into()),
    };
    let report = result.unwrap_or_else(|error| report(Err(error)));
    assignment.result.send_replace(Some(report));
}

fn report(result: Result<Tally>) -> Report {
    match result {
        Ok(tally) => Report::Done { tally },
        Err(error) => Report::Failed {
            is_transient: error.code().retryable(),
            cause: error.to_string(),
        },
    }
}
