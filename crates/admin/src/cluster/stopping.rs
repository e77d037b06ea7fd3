//! The operations around a planned stop: whether nodes can stop, maintenance windows, and the probe
//! that reports when a restarted node has caught up.
//!
//! All of them rest on one [`Survey`] of the nodes. `quorums` judges it, `maintenance` commits windows,
//! and `probe` judges the responding node alone.

pub(crate) mod maintenance;
mod probe;
mod quorums;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_api::json::{CanStopReply, FaultRow, MaintenanceBody, MaintenanceReply, NodeState};
use ringwood_control::topology::ShardState;
use ringwood_node::{GroupSurvey, NodeReport};
use ringwood_service::admin::{ClusterSnapshot, ShardReports};
use ringwood_service::internals::Backend;
use ringwood_service::runtime::{CatchUpReport, Member};
use ringwood_service::{RequestContext, Result, ServiceError};
use ringwood_types::NodeId;
use tokio::time::{Instant, sleep};

use super::faults;

pub(crate) use probe::SyncProbe;

/// How long a survey waits for a topology that another node has already applied.
const TOPOLOGY_PATIENCE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The operations around a planned stop. Nodes are identified by name or id.
#[derive(Clone, Copy)]
pub struct Stopping<'a> {
    pub(crate) backend: &'a Backend,
    pub(crate) probe: &'a SyncProbe,
}

impl Stopping<'_> {
    /// Checks whether the nodes in the comma-separated list `names` can stop together.
    ///
    /// # Errors
    /// `NODE_ALONE`, `NODE_NOT_FOUND`, or `UNAVAILABLE` if this node lacks the current topology.
    pub async fn can_stop(
        self,
        _context: &RequestContext<'_>,
        names: &str,
    ) -> Result<CanStopReply> {
        let (snapshot, reports) = collect(self.backend).await?;
        let find = |name: &str| snapshot.find(name.trim()).map(|node| node.id);
        let nodes: BTreeSet<NodeId> = names.split(',').map(find).collect::<Result<_>>()?;
        let shards = ShardReports::collect(self.backend, &snapshot).await;
        let risks = Survey::new(&snapshot, &reports, shards.surveys()).risks(&nodes);
        let nodes = BTreeSet::from_iter(nodes.into_iter().map(|node| snapshot.name(node)));
        Ok(CanStopReply {
            can_stop: risks.is_empty(),
            nodes: nodes.into_iter().collect(),
            risks,
        })
    }

    /// Starts, extends or ends the maintenance of a node.
    ///
    /// # Errors
    /// `NODE_ALONE`, `NODE_NOT_FOUND`, `NODE_FAILED`, `PARAMETER_INVALID`, `UPGRADE_REQUIRED`,
    /// `CLUSTER_UNDECIDED`, or `CLUSTER_REFUSED` if the node cannot stop.
    pub async fn set_maintenance(
        self,
        context: &RequestContext<'_>,
        body: &MaintenanceBody,
    ) -> Result<MaintenanceReply> {
        maintenance::set(self.backend, context, body).await
    }

    /// Checks that the replicas of this node, which is ready in the given `state`, have caught up since
    /// it started.
    pub(crate) async fn check_in_sync(self, state: NodeState) -> Result<NodeState> {
        // A node with a full disk cannot catch up, and must receive the deletes that free its disk.
        if state == NodeState::Ready && self.backend.member().is_some() {
            self.probe.check(self.backend).await?;
        }
        Ok(state)
    }
}

/// The responses of the healthy nodes.
#[derive(Default)]
struct Reports {
    nodes: BTreeMap<NodeId, NodeReport>,
    catch_up: BTreeMap<NodeId, CatchUpReport>,
    faults: Vec<FaultRow>,
}

/// Everything that is known about the replicas of the cluster.
struct Survey<'a> {
    snapshot: &'a ClusterSnapshot,
    reports: &'a Reports,
    /// The shards that serve keys.
    shards: Vec<GroupSurvey<'a>>,
}

impl<'a> Survey<'a> {
    fn new(
        snapshot: &'a ClusterSnapshot,
        reports: &'a Reports,
        mut shards: Vec<GroupSurvey<'a>>,
    ) -> Self {
        let topology = &snapshot.topology;
        shards.retain(|shard| {
            let id = shard.group.id;
            let state = topology.groups().state(id);
            state.is_some_and(ShardState::serves)
                && !topology.namespaces().is_in_trash(id.namespace)
        });
        Self {
            snapshot,
            reports,
            shards,
        }
    }
}

/// Asks the healthy nodes, and returns their reports with a topology that is as new as any of theirs.
async fn collect(backend: &Backend) -> Result<(ClusterSnapshot, Reports)> {
    let member = member_of(backend)?;
    let before = ClusterSnapshot::take(backend).await?;
    let me = backend.node.identity().node;
    let peers = Vec::from_iter(before.healthy_nodes().filter(|&node| node != me));
    let (nodes, mut catch_up, own, faults) = tokio::join!(
        before.reports(backend),
        member.catch_up_reports(&peers),
        CatchUpReport::of(&backend.node, &backend.replication),
        faults::collect(backend, &before)
    );
    catch_up.insert(me, own);
    // ORDER: a node with a new disk reports that it serves, and only its topology lists the rebuild.
    let newest = nodes.values().filter_map(|report| report.epoch).max();
    let until = Instant::now() + TOPOLOGY_PATIENCE;
    loop {
        let snapshot = ClusterSnapshot::take(backend).await?;
        if Some(snapshot.topology.epoch()) >= newest {
            let reports = Reports {
                nodes,
                catch_up,
                faults,
            };
            return Ok((snapshot, reports));
        }
        if Instant::now() >= until {
            let detail = "this node has an outdated topology; retry, or ask another node";
            return Err(ServiceError::new(Code::Unavailable, detail));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn member_of(backend: &Backend) -> Result<&Member> {
    backend.member().ok_or_else(|| {
        let detail =
            "this node is standalone, so no other node serves its data while it is stopped";
        ServiceError::new(Code::NodeAlone, detail)
    })
}
