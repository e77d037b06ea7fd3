//! Merges, prunes and slowly verifies the recovery points, beside the attempts that add new ones.

use std::sync::Arc;
use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_backup::ledger::Job;
use ringwood_backup::points::{self, MergedRun, Point};
use ringwood_backup::{BackupId, ClusterTag, UpkeepActivity, catalog};
use ringwood_service::Result;
use ringwood_service::backup::job_context;
use ringwood_service::internals::Guard;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::Tenure;
use crate::backup::TargetCache;
use crate::backup::assignment::{TaskReplicas, Throttle};
use crate::backup::target::Target;

/// The pause after a step of the slow verification. It is at least `SCRUB_PAUSE_FACTOR` times the
/// duration of the step, so that a large backup is downloaded rarely.
const SCRUB_PAUSE: Duration = Duration::from_secs(60);
const SCRUB_PAUSE_FACTOR: u32 = 50;
/// How long damage stays reported, although the later steps succeed.
const DAMAGE_PERIOD: Duration = Duration::from_secs(24 * 3600);

type MergeRequest = (Arc<Point>, oneshot::Sender<MergedRun>);

/// Runs one merge at a time in the background.
pub(super) struct Merger {
    requests: mpsc::Sender<MergeRequest>,
    running: Option<oneshot::Receiver<MergedRun>>,
}

impl Merger {
    /// Returns the handle, and the future that does the work.
    pub(super) fn new<'a>(tenure: &'a Tenure<'a>) -> (Self, impl Future<Output = ()> + Send + 'a) {
        let (requests, mut queue) = mpsc::channel::<MergeRequest>(1);
        let work = async move {
            let mut upkeep = Upkeep::new(tenure);
            while let Some((head, result)) = queue.recv().await {
                let merged = Box::pin(upkeep.merge(&head)).await;
                upkeep.report(UpkeepActivity::Merge, &merged);
                match merged {
                    // The chain may have been replaced meanwhile.
                    Ok(Some(merged)) => drop(result.send(merged)),
                    Ok(None) => {}
                    Err(_) => sleep(tenure.settings.check_interval()).await,
                }
            }
        };
        let running = None;
        (Self { requests, running }, work)
    }

    /// Starts to merge the runs of `head`, unless an earlier merge is running or has not been collected.
    pub(super) fn request(&mut self, head: Arc<Point>) {
        let (result, running) = oneshot::channel();
        if self.running.is_none() && self.requests.try_send((head, result)).is_ok() {
            self.running = Some(running);
        }
    }

    /// Collects the result of a merge that has ended.
    pub(super) fn result(&mut self) -> Option<MergedRun> {
        let result = self.running.as_mut()?.try_recv();
        if !matches!(result, Err(oneshot::error::TryRecvError::Empty)) {
            self.running = None;
        }
        result.ok()
    }

    /// Ignores the running merge.
    pub(super) fn discard(&mut self) {
        self.running = None;
    }
}

/// Prunes and verifies until the future is dropped.
pub(super) async fn run(tenure: &Tenure<'_>) {
    let prunes = async {
        let mut upkeep = Upkeep::new(tenure);
        loop {
            sleep(tenure.settings.check_interval()).await;
            let pruned = Box::pin(upkeep.prune()).await;
            upkeep.report(UpkeepActivity::Prune, &pruned);
        }
    };
    let verification = async {
        let mut upkeep = Upkeep::new(tenure);
        let mut damaged_at = None;
        let mut pause = SCRUB_PAUSE;
        loop {
            sleep(pause).await;
            let began = Instant::now();
            let result = Box::pin(upkeep.scrub()).await;
            pause = SCRUB_PAUSE;
            match &result {
                Ok(()) => pause = pause.max(began.elapsed() * SCRUB_PAUSE_FACTOR),
                Err(error) if error.code() == Code::BackupUnreadable => damaged_at = Some(began),
                Err(_) => {}
            }
            if damaged_at.is_none_or(|at| at == began || at.elapsed() > DAMAGE_PERIOD) {
                upkeep.report(UpkeepActivity::Verification, &result);
            }
        }
    };
    tokio::join!(prunes, verification);
}

/// The access of one activity to the target.
struct Upkeep<'a> {
    tenure: &'a Tenure<'a>,
    targets: TargetCache,
    throttle: Throttle,
}

impl<'a> Upkeep<'a> {
    fn new(tenure: &'a Tenure<'a>) -> Self {
        Self {
            tenure,
            targets: TargetCache::default(),
            throttle: Throttle::new(tenure.settings.rate),
        }
    }

    async fn merge(&mut self, head: &Point) -> Result<Option<MergedRun>> {
        let target = self.target(head.id()).await?;
        Ok(points::merge(&*target, &self.replicas(), head).await?)
    }

    /// Removes the chains that have left the window.
    async fn prune(&mut self) -> Result<()> {
        let (runtime, settings) = (self.tenure.runtime, &self.tenure.settings);
        let known = runtime.ledger.read().await?;
        let ledger = &*known.ledger;
        // An operator may have changed the schedule to save an old point.
        let is_current = super::Settings::of(&known).as_ref() == Some(settings);
        let Some(chain) = ledger.chain().filter(|_| is_current) else {
            return Ok(());
        };
        let (target, own) = (self.target(&chain.newest).await?, self.own());
        let running = ledger.running().and_then(|job: &Job| job.work.backup());
        let restores = ledger.unfinished_restores().map(|one| &one.id);
        let mut needed = Vec::from_iter(restores.chain(running).chain([&chain.newest]).cloned());
        if ledger.has_losses() {
            needed.extend(ledger.kept_for_losses(&catalog::list(&*target).await?, &own));
        }
        let now = runtime.backend.node.majority_time().confirmed;
        let pruned = points::prune(&*target, &own, settings.keep_for, needed, now).await?;
        if pruned.backups > 0 {
            let operation = format!("Prune of recovery points in {}", settings.url);
            let deletion = Guard::report(&runtime.backend, &job_context(), operation);
            deletion.finish_if(&Ok(pruned), |_| true);
        }
        Ok(())
    }

    /// Verifies the next few old objects.
    async fn scrub(&mut self) -> Result<()> {
        let ledger = self.tenure.runtime.ledger.read().await?.ledger;
        let Some(chain) = ledger.chain() else {
            return Ok(());
        };
        let target = self.target(&chain.newest).await?;
        let mut cursor = self.tenure.scrub().clone();
        let result = points::scrub(&*target, &self.replicas(), &self.own(), &mut cursor).await;
        *self.tenure.scrub() = cursor;
        Ok(result?)
    }

    /// Records the result of an activity, and logs the first failure in a row.
    fn report<T>(&mut self, activity: UpkeepActivity, result: &Result<T>) {
        let problem = result.as_ref().err().map(ToString::to_string);
        if problem.is_some() {
            self.targets.clear();
        }
        self.tenure.report(|state| {
            let previous = state.upkeep_problems.of(activity);
            if let (Some(error), None) = (&problem, &previous) {
                tracing::warn!(
                    ?activity,
                    error,
                    "the upkeep of the recovery points has failed"
                );
            }
            *previous = problem;
        });
    }

    async fn target(&mut self, point: &BackupId) -> Result<Arc<Target>> {
        let (backend, url) = (&self.tenure.runtime.backend, &self.tenure.settings.url);
        self.targets.open(backend, url, point).await
    }

    fn own(&self) -> ClusterTag {
        ClusterTag::of(self.tenure.runtime.backend.node.identity().ring)
    }

    fn replicas(&self) -> TaskReplicas<'_> {
        let runtime = self.tenure.runtime;
        TaskReplicas::without_job(&runtime.backend, &runtime.ledger, &self.throttle)
    }
}
