//! Who the nodes are, how they are, and what each holds.

use std::collections::BTreeMap;

use hyper::StatusCode;
use ringwood_node::{Backlog, Fill, Filled, Report};
use ringwood_protocol::membership::State;
use ringwood_protocol::topology::{self, NodeState, Partition, Stage};
use ringwood_types::{NodeId, PartitionId};

use super::Picture;
use super::shapes::{
    ClusterReply, MoveRow, MovesReply, NodeRow, NodesReply, PartitionRow, PartitionsReply, Progress,
};
use crate::http::app::FullResponse;
use crate::http::handlers::call::Call;
use crate::http::response::json;
use crate::http::response::problem::Result;
use ringwood_service::telemetry::Page;

pub(crate) async fn summary(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let picture = Picture::take(call.app).await?;
    let reports = picture.reports(call.app).await;
    let all = reports.values().map(|one| one.backlog).reduce(Backlog::and);
    let summary = picture.summary(all.unwrap_or(picture.backlog), reports.len().max(1));
    Ok(json::respond(StatusCode::OK, &summary))
}

pub(crate) async fn nodes(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let picture = Picture::take(call.app).await?;
    let (loads, reports) = (picture.loads(), picture.reports(call.app).await);
    let nodes = picture.topology.nodes();
    let rows = nodes.map(|node| picture.node_row(node, &loads, reports.get(&node.id)));
    let mut nodes: Vec<NodeRow> = rows.collect();
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(json::respond(StatusCode::OK, &NodesReply { nodes }))
}

pub(crate) async fn partitions(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let picture = Picture::take(call.app).await?;
    let rows = picture.partitions();
    let partitions = rows.map(|(id, one)| picture.partition_row(id, one));
    let reply = PartitionsReply {
        partitions: partitions.collect(),
    };
    Ok(json::respond(StatusCode::OK, &reply))
}

pub(crate) async fn moves(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let picture = Picture::take(call.app).await?;
    let reports = picture.reports(call.app).await;
    let sum = |of: fn(Filled) -> u64| {
        reports
            .values()
            .map(|one| of(one.filled))
            .fold(0, u64::saturating_add)
    };
    let filled = Filled {
        partitions: sum(|one| one.partitions),
        len: sum(|one| one.len),
        rate: sum(|one| one.rate),
    };
    let fills: Vec<Fill> = reports
        .into_values()
        .flat_map(|report| report.fills)
        .collect();
    let moving = picture
        .partitions()
        .filter(|(_, one)| picture.is_moving(one));
    let moves = moving.map(|(id, one)| picture.move_row(id, one, &fills));
    let reply = MovesReply {
        moves: moves.collect(),
        progress: Progress::of(filled, &fills, picture.replicas_to_begin()),
    };
    Ok(json::respond(StatusCode::OK, &reply))
}

/// Whether somebody has had it leave, or removed it, and it is not gone yet. One that was given up may come back.
const fn goes(state: NodeState) -> bool {
    matches!(state, NodeState::Leaving | NodeState::Removing)
}

/// What a node holds.
#[derive(Clone, Copy, Default)]
struct Held {
    partitions: usize,
    primary: usize,
}

impl Picture {
    pub(super) fn partitions(&self) -> impl Iterator<Item = (PartitionId, &Partition)> {
        let ids = self.topology.ring().partitions().iter();
        ids.zip(self.topology.partitions())
    }

    /// Partitions that are not where they are to be.
    pub(super) fn moving(&self) -> usize {
        let partitions = self.topology.partitions().iter();
        partitions.filter(|one| self.is_moving(one)).count()
    }

    /// Whether a partition moves or is to. What a node has that goes is to move from the moment that is decided, also
    /// before anybody has planned where to.
    fn is_moving(&self, partition: &Partition) -> bool {
        let goes = |node| self.topology.node(node).is_some_and(|one| goes(one.state));
        partition.transition.is_some()
            || !partition.wanted.is_empty()
            || partition.replicas.iter().any(|one| goes(one.node))
    }

    /// With the `backlog` of so many nodes.
    fn summary(&self, backlog: Backlog, nodes_heard: usize) -> ClusterReply {
        let partitions = self.topology.partitions();
        let replicas = partitions.iter().flat_map(|one| &one.replicas);
        let short = partitions
            .iter()
            .filter(|one| self.is_under_replicated(one));
        let stuck = partitions.iter().filter(|one| self.topology.is_stuck(one));
        ClusterReply {
            cluster: self
                .is_clustered()
                .then(|| self.topology.cluster().to_string()),
            epoch: self.topology.epoch().get(),
            nodes: self.count_by_state(),
            partitions: partitions.len(),
            replicas: self.topology.settings().replicas,
            partitions_under_replicated: short.count(),
            partitions_stuck: stuck.count(),
            moves: self.moving(),
            rebuilding: replicas.filter(|one| one.rebuilding).count(),
            nodes_heard,
            hints_waiting: backlog.hints,
            hint_bytes: backlog.hint_len,
            hint_age_seconds: backlog.hint_age,
            hints_dropped: backlog.hints_dropped,
            repair_age_seconds: backlog.repair_age,
            audit_age_seconds: backlog.audit_age,
            keys_disputed: backlog.keys_disputed,
            leader: self.leader.map(|leader| self.name(leader)),
            awaits: (self.awaits.as_ref()).map(|awaits| self.named(&awaits.to_string())),
            brake: self.brake.map(|brake| brake.to_string()),
        }
    }

    fn count_by_state(&self) -> BTreeMap<&'static str, usize> {
        let mut counts: BTreeMap<_, _> = State::ALL.map(|state| (state.name(), 0)).into();
        for node in self.topology.nodes() {
            *counts.entry(self.state(node).name()).or_default() += 1;
        }
        counts
    }

    fn loads(&self) -> BTreeMap<NodeId, Held> {
        let mut loads = BTreeMap::<NodeId, Held>::new();
        for partition in self.topology.partitions() {
            for (place, replica) in partition.replicas.iter().enumerate() {
                let held = loads.entry(replica.node).or_default();
                held.partitions += 1;
                held.primary += usize::from(place == 0);
            }
        }
        loads
    }

    fn node_row(
        &self,
        node: &topology::Node,
        loads: &BTreeMap<NodeId, Held>,
        report: Option<&Report>,
    ) -> NodeRow {
        let trouble = report.and_then(|report| report.trouble.as_ref());
        let seen = self.seen(node.id);
        let held = loads.get(&node.id).copied().unwrap_or_default();
        let why = seen.map_or("the cluster agreed on it", |seen| &seen.why);
        NodeRow {
            name: node.name.clone(),
            id: node.id.to_string(),
            state: self.state(node).name(),
            why: self.named(why),
            since: seen.map(|seen| seen.since),
            trouble: trouble.map(|trouble| self.named(trouble)),
            leaving: goes(node.state),
            votes: self.group.has_voter(node.id),
            hints_waiting: report.map(|report| report.backlog.hints),
            zone: node.zone.clone(),
            weight: node.weight,
            partitions: held.partitions,
            primary: held.primary,
            client_address: node.client_address.clone(),
            peer_address: node.peer_address.clone(),
        }
    }

    fn partition_row(&self, id: PartitionId, partition: &Partition) -> PartitionRow {
        let replicas = partition.replicas.iter();
        let rebuilding = replicas.clone().filter(|one| one.rebuilding);
        PartitionRow {
            partition: id.get(),
            epoch: partition.epoch.get(),
            replicas: replicas.map(|one| self.name(one.node)).collect(),
            rebuilding: rebuilding.map(|one| self.name(one.node)).collect(),
            under_replicated: self.is_under_replicated(partition),
        }
    }

    /// Replicas that are planned, and wait for their turn.
    fn replicas_to_begin(&self) -> usize {
        let of = |at: &Partition| {
            let is_new = |node: &&NodeId| at.members().all(|one| one.node != **node);
            at.wanted.iter().filter(is_new).count()
        };
        self.topology.partitions().iter().map(of).sum()
    }

    fn move_row(&self, id: PartitionId, partition: &Partition, fills: &[Fill]) -> MoveRow {
        let fills: Vec<Fill> = fills
            .iter()
            .filter(|one| one.partition == id)
            .copied()
            .collect();
        let filled = Filled {
            rate: fills
                .iter()
                .map(|one| one.rate)
                .fold(0, u64::saturating_add),
            ..Filled::default()
        };
        let moves = partition.transition.as_ref();
        let joins = moves.and_then(|moves| moves.joins);
        let leaves = moves.and_then(|moves| moves.leaves);
        let wanted = partition.intended().into_iter();
        MoveRow {
            partition: id.get(),
            from: leaves.map(|node| self.name(node)),
            to: joins.map(|replica| self.name(replica.node)),
            stage: match moves.map(|moves| moves.stage) {
                None => "waiting",
                Some(Stage::Join) => "copying",
                Some(Stage::Streamed) => "copied",
                Some(Stage::ReadNew) => "reading_new",
                Some(Stage::Cleanup) => "cleaning_up",
                Some(Stage::Back) => "going_back",
            },
            progress: Progress::of(filled, &fills, 0),
            wanted: wanted.map(|node| self.name(node)).collect(),
        }
    }

    /// Writes the cluster's numbers for Prometheus.
    pub(crate) fn render(&self, page: &mut Page) {
        let summary = self.summary(self.backlog, 1);
        page.family(
            "ringwood_cluster_nodes",
            "gauge",
            "Nodes as this one sees them, by state.",
        );
        for (state, count) in &summary.nodes {
            page.sample("", &format!("state=\"{state}\""), count);
        }
        let count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        for (name, help, value) in [
            (
                "ringwood_cluster_epoch",
                "Of the last change of who the nodes are and what each holds, as known here.",
                summary.epoch,
            ),
            (
                "ringwood_cluster_partitions_under_replicated",
                "Partitions with fewer whole replicas on nodes that answer than they should have.",
                count(summary.partitions_under_replicated),
            ),
            (
                "ringwood_cluster_partitions_stuck",
                "Partitions with too few whole replicas to be made whole from, unless the loss is accepted.",
                count(summary.partitions_stuck),
            ),
            (
                "ringwood_cluster_moves",
                "Partitions that are not on the nodes where they are to be.",
                count(summary.moves),
            ),
            (
                "ringwood_cluster_rebuilding",
                "Replicas that lost something, and are being filled again.",
                count(summary.rebuilding),
            ),
            (
                "ringwood_cluster_hints_waiting",
                "Writes that this node keeps for replicas that did not take them.",
                summary.hints_waiting,
            ),
            (
                "ringwood_cluster_hint_bytes",
                "Their bytes.",
                summary.hint_bytes,
            ),
            (
                "ringwood_cluster_hint_age_seconds",
                "How long the one is kept that has waited longest; 0 where none waits.",
                summary.hint_age_seconds.unwrap_or(0),
            ),
            (
                "ringwood_cluster_hints_dropped",
                "Writes that were not kept, or not any longer, and whose replicas have not been told yet to ask others.",
                summary.hints_dropped,
            ),
            (
                "ringwood_cluster_keys_disputed",
                "Keys in which audits found replicas to differ, with nothing that says who is right.",
                summary.keys_disputed,
            ),
            (
                "ringwood_cluster_has_leader",
                "1: this node knows who orders the cluster's changes.",
                u64::from(summary.leader.is_some()),
            ),
        ] {
            page.single(name, "gauge", help, value);
        }
        page.single(
            "ringwood_cluster_keys_repaired_total",
            "counter",
            "Keys that this node lacked and has got from others, hints not among them.",
            self.keys_repaired,
        );
        self.render_ages(&summary, page);
    }

    fn render_ages(&self, summary: &ClusterReply, page: &mut Page) {
        page.family(
            "ringwood_partition_repair_age_seconds",
            "gauge",
            "How long ago a partition of this node was compared with its other replicas.",
        );
        for (partition, age) in &self.repair_ages {
            let labels = format!("partition=\"{}\"", partition.get());
            page.sample("", &labels, age.as_secs());
        }
        if let Some(age) = summary.audit_age_seconds {
            page.single(
                "ringwood_cluster_scrub_age_seconds",
                "gauge",
                "Time since the least recently scrubbed partition of this node was scrubbed. Absent until all of them have been scrubbed since the node started.",
                age,
            );
            page.single(
                "ringwood_cluster_audit_age_seconds",
                "gauge",
                "Deprecated: use ringwood_cluster_scrub_age_seconds, which has the same value.",
                age,
            );
        }
        if let Some(age) = summary.repair_age_seconds {
            page.single(
                "ringwood_cluster_repair_age_seconds",
                "gauge",
                "How long ago the partition of this node was compared with its other replicas that has waited longest.",
                age,
            );
        }
    }
}
