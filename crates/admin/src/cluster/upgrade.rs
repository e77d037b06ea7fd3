//! Holds and finishes an upgrade, and finds the members that delay one.
//!
//! In a cluster, both operations only change the [`UpgradeState`]. The metadata leader records the new
//! protocol once no hold is left, because only the leader can rule out a concurrent rollback of a member.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::UpgradeReply;
use ringwood_control::topology::{self, NodeState, Refused, Release, Topology, UpgradeState};
use ringwood_node::{Node, NodeError, VersionReport};
use ringwood_service::admin::{ClusterSnapshot, commit, wait_for_peers};
use ringwood_service::internals::{Backend, spawn_blocking};
use ringwood_service::runtime::Member;
use ringwood_service::{RequestContext, Result, ServiceError};
use ringwood_types::NodeId;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

type Reports = BTreeMap<NodeId, VersionReport>;

/// Sets the hold. The reply has the protocol that is really kept, even if a raise was committed first.
pub(super) async fn hold(backend: &Backend, context: &RequestContext<'_>) -> Result<UpgradeReply> {
    if backend.member().is_none() {
        return change_locally(backend, Node::hold_upgrade_locally).await;
    }
    let topology = ClusterSnapshot::take(backend).await?.topology;
    let protocol = topology.protocol();
    set_state(backend, context, UpgradeState::Held { protocol }).await?;
    let pending = "the hold was committed, but this node does not show it";
    wait_until(backend, context, Topology::is_upgrade_held, pending).await
}

/// Lifts the hold, and waits until the protocol of this release is recorded.
pub(super) async fn finish(
    backend: &Backend,
    context: &RequestContext<'_>,
) -> Result<UpgradeReply> {
    let Some(member) = backend.member() else {
        return change_locally(backend, Node::finish_upgrade_locally).await;
    };
    let snapshot = ClusterSnapshot::take(backend).await?;
    // This node may be the one that is behind, so the goal is the newest protocol of any member.
    let reports = reports(member, &snapshot).await;
    let newest = reports.values().map(|report| report.newest);
    let goal = newest.fold(Release::NEWEST.protocol, u16::max);
    let names = members_below(goal, &snapshot.topology, &reports);
    if !names.is_empty() {
        let detail = format!(
            "the upgrade was not finished, because these members run an earlier release or do not \
             respond: {}. Upgrade, restart or remove them, and retry",
            names.join(", ")
        );
        return Err(ServiceError::new(Code::UpgradeRequired, detail));
    }
    set_state(backend, context, UpgradeState::FINISHED).await?;
    let is_finished =
        |now: &Topology| now.protocol() >= Release::NEWEST.protocol && !now.is_upgrade_held();
    let pending = "the hold was lifted, and the cluster records the new protocol as soon as every \
                   member responds";
    wait_until(backend, context, is_finished, pending).await
}

/// Returns the names of the members that keep the recorded protocol version below this node's.
pub(crate) async fn blockers(backend: &Backend, snapshot: &ClusterSnapshot) -> Vec<String> {
    let recorded = snapshot.topology.protocol();
    let is_behind = recorded < Release::NEWEST.protocol;
    let Some(member) = backend.member().filter(|_| is_behind) else {
        return Vec::new();
    };
    members_below(
        recorded + 1,
        &snapshot.topology,
        &reports(member, snapshot).await,
    )
}

async fn reports(member: &Member, snapshot: &ClusterSnapshot) -> Reports {
    let healthy: Vec<NodeId> = snapshot.healthy_nodes().collect();
    member.versions(&healthy).await
}

/// Returns the names of the members that have not reported at least `protocol`.
fn members_below(protocol: u16, topology: &Topology, reports: &Reports) -> Vec<String> {
    let blocks = |node: &&topology::Node| {
        let report = reports.get(&node.id);
        node.state != NodeState::Removed
            && !report.is_some_and(|report| report.allows_raise(node, protocol - 1))
    };
    let blockers = topology.nodes().filter(blocks);
    let mut names: Vec<String> = blockers.map(|node| node.name.clone()).collect();
    names.sort();
    names
}

async fn change_locally(
    backend: &Backend,
    change: fn(&Node) -> Result<(), NodeError>,
) -> Result<UpgradeReply> {
    let node = backend.node.clone();
    spawn_blocking(move || change(&node)).await.map_err(|_| {
        let detail = "the state of the upgrade could not be stored; see the server log";
        ServiceError::new(Code::Internal, detail).with_outcome(Outcome::Unknown)
    })??;
    Ok(describe(&ClusterSnapshot::take(backend).await?.topology))
}

/// Commits `state` even if this node's topology already has it, because that topology may be stale.
async fn set_state(
    backend: &Backend,
    context: &RequestContext<'_>,
    state: UpgradeState,
) -> Result<()> {
    loop {
        let topology = ClusterSnapshot::take(backend).await?.topology;
        match commit(backend, context, topology.upgrade_command(state)).await? {
            Ok(_) => return Ok(()),
            Err(Refused::RegisterChanged) if has_time(context) => sleep(POLL_INTERVAL).await,
            Err(refused) => return Err(refused.into()),
        }
    }
}

/// Waits until the topology satisfies `is_done`. `pending` describes the state after a timeout.
async fn wait_until(
    backend: &Backend,
    context: &RequestContext<'_>,
    is_done: fn(&Topology) -> bool,
    pending: &str,
) -> Result<UpgradeReply> {
    loop {
        match ClusterSnapshot::take(backend).await {
            Ok(snapshot) if is_done(&snapshot.topology) => {
                wait_for_peers(backend, snapshot.topology.epoch()).await;
                return Ok(describe(&snapshot.topology));
            }
            _ if has_time(context) => sleep(POLL_INTERVAL).await,
            _ => {
                let detail = format!("{pending}; check `ringwood status`");
                let error = ServiceError::new(Code::ClusterUndecided, detail);
                return Err(error.with_outcome(Outcome::Unknown));
            }
        }
    }
}

fn has_time(context: &RequestContext<'_>) -> bool {
    Instant::now() + POLL_INTERVAL < context.deadline.expires_at()
}

fn describe(topology: &Topology) -> UpgradeReply {
    UpgradeReply {
        held: topology.is_upgrade_held(),
        peer_protocol: topology.protocol(),
        release: Release::of(topology.protocol()).version.to_owned(),
    }
}
