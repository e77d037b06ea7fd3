//! Commits maintenance windows, and reports the outages that they explain.
//!
//! A window starts only if its node can stop, and the nodes in maintenance count as stopped. The commit
//! fails if the windows have changed since that check, so two operators cannot both get the last spare node.

use std::collections::BTreeSet;
use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_api::json::{MaintenanceBody, MaintenanceReply};
use ringwood_control::topology::{Node, Partition, Refused};
use ringwood_protocol::swim::State;
use ringwood_service::admin::{ClusterSnapshot, ShardReports, commit, wait_for_peers};
use ringwood_service::internals::Backend;
use ringwood_service::telemetry::{Page, label};
use ringwood_service::{RequestContext, Result, ServiceError};
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, Reports, Survey, collect};

/// A forgotten window must not hide a lost node for ever.
const WINDOW_MAX: Duration = Duration::from_hours(7 * 24);

pub(super) async fn set(
    backend: &Backend,
    context: &RequestContext<'_>,
    body: &MaintenanceBody,
) -> Result<MaintenanceReply> {
    if body.seconds > WINDOW_MAX.as_secs() {
        let detail = "a maintenance window lasts at most 7 days; extend it later if necessary";
        return Err(ServiceError::new(Code::ParameterInvalid, detail));
    }
    loop {
        let (snapshot, reports) = collect(backend).await?;
        let node = snapshot.find(&body.node)?;
        let mut windows = snapshot.topology.maintenance();
        let is_new = windows.remove(&node.id).is_none() && body.seconds > 0;
        if is_new {
            check_start(backend, &snapshot, &reports, node, body.force).await?;
        }
        let until = (body.seconds > 0).then(|| backend.node.expiry_time() + body.seconds * 1000);
        windows.extend(until.map(|until| (node.id, until)));
        let command = snapshot.topology.maintenance_command(windows);
        match commit(backend, context, command).await? {
            Ok(applied) => {
                wait_for_peers(backend, applied.epoch).await;
                let node = node.name.clone();
                return Ok(MaintenanceReply { node, until });
            }
            Err(Refused::RegisterChanged)
                if Instant::now() + POLL_INTERVAL < context.deadline.expires_at() =>
            {
                sleep(POLL_INTERVAL).await;
            }
            Err(refused) => return Err(snapshot.rejection(&refused)),
        }
    }
}

async fn check_start(
    backend: &Backend,
    snapshot: &ClusterSnapshot,
    reports: &Reports,
    node: &Node,
    is_forced: bool,
) -> Result<()> {
    let name = &node.name;
    if !node.state.is_active() {
        let detail = format!("{name} has failed permanently, so its re-replication has begun");
        return Err(ServiceError::new(Code::NodeFailed, detail));
    }
    let windows = snapshot.topology.maintenance();
    let mut others = snapshot.topology.nodes().filter(|one| one.id != node.id);
    if !others.any(|one| one.accepts_replicas() && !windows.contains_key(&one.id)) {
        let detail = format!("no other data node could take over the clients of {name}");
        return Err(ServiceError::new(Code::ClusterRefused, detail));
    }
    if is_forced {
        return Ok(());
    }
    let shards = ShardReports::collect(backend, snapshot).await;
    let risks = Survey::new(snapshot, reports, shards.surveys()).risks(&BTreeSet::from([node.id]));
    risks.first().map_or(Ok(()), |risk| {
        let detail = format!(
            "{name} cannot stop. {} Wait with `ringwood cluster can-stop {name} --wait`, or pass --force",
            risk.message
        );
        Err(ServiceError::new(Code::ClusterRefused, detail))
    })
}

/// Counts the partitions that are under-replicated only because nodes in maintenance are down.
pub(crate) fn excused_partitions(snapshot: &ClusterSnapshot) -> usize {
    let topology = &snapshot.topology;
    let windows = topology.maintenance();
    if windows.is_empty() {
        return 0;
    }
    let is_expected = |id| {
        windows.contains_key(&id)
            || (topology.node(id)).is_some_and(|node| snapshot.state(node) < State::Down)
    };
    let is_excused = |partition: &&Partition| {
        let replicas = partition.replicas.iter();
        let expected = replicas.filter(|one| !one.rebuilding && is_expected(one.node));
        snapshot.is_under_replicated(partition)
            && expected.count() >= usize::from(topology.settings().replicas)
    };
    topology.partitions().iter().filter(is_excused).count()
}

/// Renders the metrics with which the alert rules skip the nodes in maintenance.
pub(crate) fn render_metrics(snapshot: &ClusterSnapshot, page: &mut Page) {
    let windows = snapshot.topology.maintenance();
    page.family(
        "ringwood_cluster_maintenance_end_timestamp_seconds",
        "gauge",
        "End of the window of each node in maintenance, in seconds since the Unix epoch.",
    );
    for (&node, until) in &windows {
        page.sample("", &label("peer", &snapshot.name(node)), until / 1000);
    }
    let nodes = windows.keys().filter_map(|&id| snapshot.topology.node(id));
    page.single(
        "ringwood_cluster_maintenance_nodes_down",
        "gauge",
        "Nodes that are in maintenance and down.",
        nodes
            .filter(|node| snapshot.state(node) == State::Down)
            .count(),
    );
    page.single(
        "ringwood_cluster_maintenance_partitions",
        "gauge",
        "Partitions that are under-replicated only because nodes in maintenance are down.",
        excused_partitions(snapshot),
    );
}
