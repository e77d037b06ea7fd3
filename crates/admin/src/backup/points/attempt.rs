//! Takes one *recovery point*, a small backup of the changes since the previous point.
//!
//! The leader first takes a *cut* of the strong namespaces, which is a consistent snapshot of their
//! shards. Each node then uploads the changes of some partitions as a *pack*, and the leader
//! commits the point.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use ringwood_api::error::Code;
use ringwood_backup::points::{Chain, Committed, Contribution, NewPoint};
use ringwood_backup::{
    Cuts, HOLD_INTERVAL, PointTask, Report, Request, STALL_LIMIT, divide_partitions, hold_cuts,
    lasting_namespaces, renew_cuts,
};
use ringwood_env::{Random, SystemRandom, UnixMillis};
use ringwood_service::{Result, ServiceError};
use ringwood_types::{Epoch, NodeId};
use tokio::time::{Instant, sleep, timeout};

use super::Tenure;
use crate::backup::assignment::{TaskReplicas, Throttle};
use crate::backup::members::{Members, RESPONSE_TIMEOUT};
use crate::backup::report;
use crate::backup::target::{Target, patiently};

/// A task fails if it processes no data for this long, which releases its cuts.
const TASK_STALL_LIMIT: Duration = Duration::from_secs(120);
/// How long a node gets no task after a failure, so that one broken node does not stop the points.
const NODE_PAUSE: Duration = Duration::from_secs(60);

/// A successful attempt.
pub(super) struct Taken {
    pub(super) cut: UnixMillis,
    pub(super) committed: Committed,
}

/// The state that one attempt passes to the next.
pub(super) struct Attempts<'a> {
    tenure: &'a Tenure<'a>,
    /// The cuts of the previous attempt, if it has succeeded.
    cuts: Cuts,
    /// The time of each node's latest failure.
    failed_nodes: BTreeMap<NodeId, Instant>,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(tenure: &'a Tenure<'a>) -> Self {
        Self {
            tenure,
            cuts: Cuts::default(),
            failed_nodes: BTreeMap::new(),
        }
    }

    /// Makes the next attempt take new cuts, because it has another parent.
    pub(super) fn forget_cuts(&mut self) {
        self.cuts = Cuts::default();
    }

    /// Adds a point to `chain`. It fails with `DEADLINE_EXCEEDED` if the changes are too many for a point.
    pub(super) async fn take(&mut self, target: &Target, chain: &mut Chain) -> Result<Taken> {
        let runtime = self.tenure.runtime;
        let (backend, node) = (&*runtime.backend, &runtime.backend.node);
        // If this node's clock is behind, its time would label the point as earlier than its writes.
        let now = || node.now().max(node.majority_time().reached);
        let cut = now();
        // INVARIANT backup-1: the nodes wait for this epoch, so they know every namespace of the cut.
        let earlier = runtime.ledger.read().await?;
        backend.wait_for_epoch(earlier.epoch).await;
        let at_cut = node.namespace_admin().all();
        let task = PointTask {
            attempt: SystemRandom.next_u64(),
            epoch: earlier.epoch.map_or(0, Epoch::get),
            parent: chain.newest().clone(),
            cut,
            cuts: std::mem::take(&mut self.cuts),
            partitions: Vec::new(),
        };
        let (cuts, parts) = timeout(STALL_LIMIT, self.read(task)).await.map_err(|_| {
            let minutes = STALL_LIMIT.as_secs() / 60;
            let detail = format!("the point was not complete after {minutes} minutes");
            ServiceError::new(Code::DeadlineExceeded, detail)
        })??;
        // ORDER: a node reads no keys of a namespace whose drop it has applied, so this one must apply it too.
        let later = runtime.ledger.read().await?;
        backend.wait_for_epoch(later.epoch).await;
        let namespaces = lasting_namespaces(&at_cut, node.namespace_admin().all());
        let namespaces = namespaces.map_err(|name| {
            let detail = format!("namespace {name:?} was replaced meanwhile");
            ServiceError::new(Code::ChangedMeanwhile, detail)
        })?;
        // A restore that began or ended during the reads counts too.
        let mut origin = later.ledger.origin_of_point(&namespaces);
        let half_restored = earlier.ledger.origin_of_point(&namespaces).half_restored;
        origin.half_restored.extend(half_restored);
        origin.half_restored.sort_unstable();
        origin.half_restored.dedup();
        origin.etcd_revisions = report::etcd_revisions(backend, &namespaces).await?;
        origin.highest_generation = report::highest_generation(backend);
        let settings = report::cluster_settings(backend).await;
        // The directory may have been unmounted during the reads.
        self.tenure.check_mount(target).await?;
        let point = NewPoint {
            cut,
            time: now(),
            cuts: &cuts,
            namespaces: &namespaces,
            settings,
            origin,
        };
        let committed = patiently(chain.commit(target, parts, point)).await?;
        self.cuts = cuts;
        Ok(Taken { cut, committed })
    }

    /// Renews the cuts of `task`, and has the nodes store the changes.
    async fn read(&mut self, mut task: PointTask) -> Result<(Cuts, Vec<Contribution>)> {
        let runtime = self.tenure.runtime;
        let throttle = Throttle::new(self.tenure.settings.rate);
        let replicas = TaskReplicas::without_job(&runtime.backend, &runtime.ledger, &throttle);
        task.cuts = renew_cuts(&replicas, &task.cuts).await?;
        let members = Members(runtime);
        let packs = self.divide().await.into_iter().map(|(node, partitions)| {
            let task = PointTask {
                partitions,
                ..task.clone()
            };
            async move {
                pack(members, node, task)
                    .await
                    .map_err(|cause| (node, cause))
            }
        });
        let hold = async {
            loop {
                sleep(HOLD_INTERVAL).await;
                hold_cuts(&replicas, &task.cuts).await;
            }
        };
        let packed = tokio::select! {
            packed = try_join_all(packs) => packed,
            never = hold => never,
        };
        let parts = packed.map_err(|(node, cause)| {
            self.failed_nodes.insert(node, Instant::now());
            ServiceError::new(Code::Unavailable, members.attribute(node, cause))
        })?;
        Ok((task.cuts, parts))
    }

    /// Divides the partitions among the healthy nodes that have not failed recently.
    async fn divide(&mut self) -> Vec<(NodeId, Vec<u16>)> {
        let runtime = self.tenure.runtime;
        let mut nodes = Members(runtime).healthy().await;
        self.failed_nodes.retain(|_, at| at.elapsed() < NODE_PAUSE);
        if nodes.iter().all(|one| self.failed_nodes.contains_key(one)) {
            self.failed_nodes.clear();
        }
        nodes.retain(|node| !self.failed_nodes.contains_key(node));
        let view = runtime.backend.node.view();
        let is_local = |node, partition| {
            (view.as_ref()).is_none_or(|view| view.replicas(partition).contains(node))
        };
        let count = runtime.backend.node.identity().ring.partitions().get();
        divide_partitions(count, &nodes, is_local)
    }
}

/// Runs a task on a node, and renews its lease until it ends.
async fn pack(members: Members<'_>, node: NodeId, task: PointTask) -> Result<Contribution, String> {
    let mut progress = (0, Instant::now());
    loop {
        let task = Box::new(task.clone());
        let report = members.send(node, Request::Pack { task }, RESPONSE_TIMEOUT);
        match report.await.map_err(|failure| failure.to_string())? {
            Report::Packed { contribution } => return Ok(contribution),
            Report::Running { bytes } if bytes > progress.0 => progress = (bytes, Instant::now()),
            Report::Running { .. } if progress.1.elapsed() < TASK_STALL_LIMIT => {}
            Report::Failed { cause, .. } => return Err(cause),
            _ => return Err(format!("no progress for {TASK_STALL_LIMIT:?}")),
        }
    }
}
