//! Read-only reports on the cluster: a summary, the nodes, the partitions, the shards and the running
//! moves.

mod blocked;

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_api::json::{
    ClusterReply, LeadershipReply, MovesReply, NodeRow, NodesReply, PartitionRow, PartitionsReply,
    RegionsReply, RingReply, SettingsReply, ShardsReply, ShardsSummary, WhereReply,
};
use ringwood_control::topology::{self, AutoRebalance, Partition, majority};
use ringwood_node::{NodeReport, RepairBacklog};
use ringwood_protocol::swim::State;
use ringwood_service::admin::{ClusterSnapshot, ShardReports, is_departing};
use ringwood_service::auth::Role;
use ringwood_service::internals::Backend;
use ringwood_service::{RequestContext, Result};
use ringwood_types::{NodeId, PartitionId};

use super::{doubts, faults, locate, progress, regions, ring, settings, upgrade};
use crate::protections;

/// The operations that report the state of the cluster, as this node sees it.
///
/// Each of them fails with `UNAVAILABLE` if this node has not received the topology yet, or has
/// left the cluster.
#[derive(Clone, Copy)]
pub struct ClusterView<'a> {
    backend: &'a Backend,
}

#[allow(
    clippy::missing_errors_doc,
    reason = "the type documents the common error"
)]
impl<'a> ClusterView<'a> {
    pub(crate) fn new(backend: &'a Backend) -> Self {
        Self { backend }
    }

    /// Summarizes the cluster, with the hint and repair figures of all healthy nodes.
    pub async fn summary(self, context: &RequestContext<'_>) -> Result<ClusterReply> {
        let snapshot = ClusterSnapshot::take(self.backend).await?;
        Ok(self.survey(context, &snapshot).await.0)
    }

    /// Returns the summary and the nodes, from one round of reports.
    pub(crate) async fn survey(
        self,
        context: &RequestContext<'_>,
        snapshot: &ClusterSnapshot,
    ) -> (ClusterReply, Vec<NodeRow>) {
        let (reports, shipping, shards, mut faults, upgrade_blocked_by) = tokio::join!(
            snapshot.reports(self.backend),
            regions::shipping(self.backend, snapshot),
            ShardReports::collect(self.backend, snapshot),
            faults::collect(self.backend, snapshot),
            upgrade::blockers(self.backend, snapshot)
        );
        let blocked = Box::pin(blocked::find(
            self.backend,
            snapshot,
            &reports,
            &mut faults,
            &shards,
        ))
        .await;
        let backlogs = reports.values().map(|report| report.backlog);
        let backlog = backlogs
            .reduce(RepairBacklog::and)
            .unwrap_or(snapshot.backlog);
        let shows_keys = may_see_keys(context);
        let mut doubtful_ranges = doubts::rows(&snapshot.topology, shows_keys);
        // A standalone node is repaired offline.
        if snapshot.is_clustered {
            doubtful_ranges.extend(doubts::of_shards(&snapshot.topology, &shards, shows_keys));
        }
        let summary = ClusterReply {
            doubtful_ranges,
            partitions_unavailable: count_unavailable(self.backend, snapshot, &reports),
            regions: regions::rows(self.backend, snapshot, &reports, &shipping),
            shards: shards.summary(),
            blocked,
            faults,
            upgrade_blocked_by,
            ..summarize(snapshot, backlog, reports.len().max(1))
        };
        (summary, node_rows(snapshot, &reports))
    }

    /// Lists the nodes in name order.
    pub async fn nodes(self, _context: &RequestContext<'_>) -> Result<NodesReply> {
        let snapshot = ClusterSnapshot::take(self.backend).await?;
        let nodes = node_rows(&snapshot, &snapshot.reports(self.backend).await);
        Ok(NodesReply { nodes })
    }

    /// Lists the regions in name order, with their lag.
    pub async fn regions(self, _context: &RequestContext<'_>) -> Result<RegionsReply> {
        let (backend, snapshot) = (self.backend, ClusterSnapshot::take(self.backend).await?);
        let (reports, shipping) = tokio::join!(
            snapshot.reports(backend),
            regions::shipping(backend, &snapshot)
        );
        Ok(RegionsReply(regions::rows(
            backend, &snapshot, &reports, &shipping,
        )))
    }

    /// Lists the partitions with their replicas.
    pub async fn partitions(self, _context: &RequestContext<'_>) -> Result<PartitionsReply> {
        let snapshot = ClusterSnapshot::take(self.backend).await?;
        let rows = snapshot
            .partitions()
            .map(|(id, partition)| partition_row(&snapshot, id, partition));
        Ok(PartitionsReply {
            partitions: rows.collect(),
        })
    }

    /// Returns the routing table for clients.
    pub fn ring(self, _context: &RequestContext<'_>) -> Result<RingReply> {
        ring::describe(self.backend)
    }

    /// Lists the shards that this node leads.
    pub async fn leadership(self, _context: &RequestContext<'_>) -> LeadershipReply {
        ring::leadership(self.backend).await
    }

    /// Lists the shards of strong namespaces with their leaders and voters. Only an administrator of the
    /// whole cluster receives their bounds, which are parts of keys.
    pub async fn shards(self, context: &RequestContext<'_>) -> Result<ShardsReply> {
        let snapshot = ClusterSnapshot::take(self.backend).await?;
        let mut reply = ShardReports::collect(self.backend, &snapshot).await.list();
        if !may_see_keys(context) {
            reply.shards.iter_mut().for_each(|row| row.bounds = None);
        }
        Ok(reply)
    }

    /// Lists the running and planned moves with their progress.
    pub async fn moves(self, _context: &RequestContext<'_>) -> Result<MovesReply> {
        let snapshot = ClusterSnapshot::take(self.backend).await?;
        Ok(progress::moves(
            &snapshot,
            snapshot.reports(self.backend).await,
        ))
    }

    /// Returns the cluster-wide settings.
    pub async fn settings(self, _context: &RequestContext<'_>) -> Result<SettingsReply> {
        let snapshot = ClusterSnapshot::take(self.backend).await?;
        Ok(settings::describe(&snapshot.topology))
    }

    /// Returns the partition and replicas of a key. With `with_versions`, it also reads the key
    /// from each replica.
    pub async fn locate(
        self,
        context: &RequestContext<'_>,
        namespace: Option<&str>,
        key: Bytes,
        with_versions: bool,
    ) -> Result<WhereReply> {
        locate::locate(self.backend, context, namespace, key, with_versions).await
    }
}

fn may_see_keys(context: &RequestContext<'_>) -> bool {
    let principal = context.principal();
    principal.role() == Some(Role::Admin) && principal.scope().is_none()
}

/// Builds the summary from a `backlog` that covers `nodes_reporting` nodes. The unavailable
/// partitions, the shards, the faults, the blocked work, the regions and the members that block an
/// upgrade need the nodes' reports, and are left empty.
pub(crate) fn summarize(
    snapshot: &ClusterSnapshot,
    backlog: RepairBacklog,
    nodes_reporting: usize,
) -> ClusterReply {
    let topology = &snapshot.topology;
    let partitions = || topology.partitions().iter();
    let replicas = partitions().flat_map(|partition| &partition.replicas);
    let blocker = snapshot.startup_blocker.as_ref();
    ClusterReply {
        cluster: snapshot
            .is_clustered
            .then(|| topology.cluster().to_string()),
        epoch: topology.epoch().get(),
        nodes: count_by_state(snapshot),
        partitions: partitions().len(),
        replicas: topology.settings().replicas,
        partitions_under_replicated: partitions()
            .filter(|partition| snapshot.is_under_replicated(partition))
            .count(),
        partitions_in_maintenance: super::stopping::maintenance::excused_partitions(snapshot),
        partitions_stuck: partitions()
            .filter(|partition| topology.is_stuck(partition))
            .count(),
        partitions_unavailable: 0,
        doubtful_ranges: doubts::rows(topology, false),
        shards: ShardsSummary::default(),
        faults: Vec::new(),
        blocked: Vec::new(),
        regions: Vec::new(),
        moves: snapshot.moving_partitions().count(),
        rebalance_pending: topology.auto_rebalance() == AutoRebalance::Due,
        peer_protocol: topology.protocol(),
        upgrade_blocked_by: Vec::new(),
        upgrade_held: topology.is_upgrade_held(),
        protections: protections::describe(topology),
        rebuilding: replicas.filter(|replica| replica.rebuilding).count(),
        nodes_heard: nodes_reporting,
        hints_waiting: backlog.hints,
        hint_bytes: backlog.hint_len,
        hint_age_seconds: backlog.hint_age,
        hints_dropped: backlog.hints_dropped,
        repair_age_seconds: backlog.repair_age,
        scrub_age_seconds: backlog.scrub_age,
        audit_age_seconds: backlog.scrub_age,
        keys_disputed: backlog.keys_disputed,
        leader: snapshot.leader.map(|leader| snapshot.name(leader)),
        awaits: blocker.map(|blocker| snapshot.with_names(&blocker.to_string())),
        brake: snapshot.failure_guard.map(|guard| guard.to_string()),
    }
}

/// Counts the partitions that lack a read quorum of in-sync replicas on nodes that report serving.
/// Only the region that serves this node's requests counts.
fn count_unavailable(
    backend: &Backend,
    snapshot: &ClusterSnapshot,
    reports: &BTreeMap<NodeId, NodeReport>,
) -> usize {
    let serves = |node: NodeId| reports.get(&node).is_some_and(|one| one.epoch.is_some());
    let topology = &snapshot.topology;
    let own = topology.members().region_of(backend.node.identity().node);
    let region = topology.regions().serving_for(own);
    let lacks_quorum = |partition: &&Partition| {
        let readers = topology.members().in_region(region, partition.read_set());
        let in_sync = readers.iter().filter(|one| !one.rebuilding);
        in_sync.filter(|one| serves(one.node)).count() < majority(readers.len())
    };
    let partitions = snapshot.topology.partitions().iter();
    match snapshot.is_clustered {
        true => partitions.filter(lacks_quorum).count(),
        false => 0,
    }
}

fn count_by_state(snapshot: &ClusterSnapshot) -> BTreeMap<String, usize> {
    let count = |state| {
        snapshot
            .topology
            .nodes()
            .filter(|node| snapshot.state(node) == state)
            .count()
    };
    State::ALL
        .map(|state| (state.name().to_owned(), count(state)))
        .into()
}

/// The number of partitions of which a node is a replica, and of which it is the primary.
#[derive(Clone, Copy, Default)]
struct Load {
    partitions: usize,
    primary: usize,
}

fn loads(snapshot: &ClusterSnapshot) -> BTreeMap<NodeId, Load> {
    let mut loads = BTreeMap::<NodeId, Load>::new();
    for partition in snapshot.topology.partitions() {
        for (position, replica) in partition.replicas.iter().enumerate() {
            let load = loads.entry(replica.node).or_default();
            load.partitions += 1;
            load.primary += usize::from(position == 0);
        }
    }
    loads
}

fn node_rows(snapshot: &ClusterSnapshot, reports: &BTreeMap<NodeId, NodeReport>) -> Vec<NodeRow> {
    let loads = loads(snapshot);
    let row = |node: &topology::Node| {
        let load = loads.get(&node.id).copied().unwrap_or_default();
        node_row(snapshot, node, load, reports.get(&node.id))
    };
    let mut nodes: Vec<NodeRow> = snapshot.topology.nodes().map(row).collect();
    nodes.sort_by_cached_key(|one| one.name.clone());
    nodes
}

fn node_row(
    snapshot: &ClusterSnapshot,
    node: &topology::Node,
    load: Load,
    report: Option<&NodeReport>,
) -> NodeRow {
    let trouble = report.and_then(NodeReport::trouble);
    let liveness = snapshot.liveness.get(&node.id);
    let reason = liveness.map_or("committed by the metadata group", |liveness| {
        &liveness.reason
    });
    NodeRow {
        name: node.name.clone(),
        id: node.id.to_string(),
        state: snapshot.state(node).name().to_owned(),
        why: snapshot.with_names(reason),
        since: liveness.map(|liveness| liveness.since),
        trouble: trouble.map(|trouble| snapshot.with_names(trouble)),
        leaving: is_departing(node),
        maintenance_until: snapshot.topology.maintenance().get(&node.id).copied(),
        votes: snapshot.raft_members.has_voter(node.id),
        hints_waiting: report.map(|report| report.backlog.hints),
        zone: node.zone.clone(),
        region: regions::name(snapshot.topology.regions(), node.region),
        role: node.role().name().to_owned(),
        weight: node.weight,
        partitions: load.partitions,
        primary: load.primary,
        client_address: node.client_address.clone(),
        peer_address: node.peer_address.clone(),
    }
}

fn partition_row(
    snapshot: &ClusterSnapshot,
    id: PartitionId,
    partition: &Partition,
) -> PartitionRow {
    let replicas = partition.replicas.iter();
    let rebuilding = replicas.clone().filter(|replica| replica.rebuilding);
    PartitionRow {
        partition: id.get(),
        epoch: partition.epoch.get(),
        replicas: replicas
            .map(|replica| snapshot.name(replica.node))
            .collect(),
        rebuilding: rebuilding
            .map(|replica| snapshot.name(replica.node))
            .collect(),
        under_replicated: snapshot.is_under_replicated(partition),
    }
}
