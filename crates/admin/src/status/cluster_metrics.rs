//! Renders the Prometheus metrics for membership, request routing, replication lag, hinted handoff,
//! anti-entropy repair and scrub.
//!
//! The figures come from this node alone, so a scrape sends no requests to other nodes.

use std::collections::BTreeMap;

use ringwood_api::json::ClusterReply;
use ringwood_control::topology::{NodeState, Partition};
use ringwood_lsm::Statistics;
use ringwood_node::{HintBacklog, Node};
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::telemetry::{Page, label};

use crate::cluster::view::summarize;

pub(super) fn render(
    node: &Node,
    engine: &Statistics,
    snapshot: &ClusterSnapshot,
    page: &mut Page,
) {
    let summary = summarize(snapshot, snapshot.backlog, 1);
    render_topology(&summary, page);
    crate::cluster::stopping::maintenance::render_metrics(snapshot, page);
    render_share(node, engine, snapshot, page);
    render_lag(node, snapshot, page);
    render_hints(&summary, page);
    render_anti_entropy(snapshot, &summary, page);
}

pub(super) fn render_routing(node: &Node, page: &mut Page) {
    page.family(
        "ringwood_requests_routed_total",
        "counter",
        "Client requests for a key, counting each batch item. The route is `local` if this node is a replica of the key, and otherwise `forwarded`.",
    );
    let routed = node.requests_routed();
    page.sample("", "route=\"local\"", routed.local);
    page.sample("", "route=\"forwarded\"", routed.forwarded);
}

/// Renders this node's share of the data. Other nodes report their own, so there is no node label.
fn render_share(node: &Node, engine: &Statistics, snapshot: &ClusterSnapshot, page: &mut Page) {
    let keyspaces = engine.keyspaces.iter();
    let sizes = keyspaces
        .filter(|one| matches!(&*one.name, "data" | "strong"))
        .map(|one| {
            // The size of a level includes the live values in value logs.
            let tables: u64 = one.levels.iter().map(|level| level.bytes).sum();
            tables + one.value_log_garbage_bytes + one.memtable_bytes as u64
        });
    page.single(
        "ringwood_node_partitions",
        "gauge",
        "Partitions of which this node is a replica.",
        own_partitions(node, snapshot).count(),
    );
    page.single(
        "ringwood_node_data_bytes",
        "gauge",
        "Approximate size of the user data on this node. Overwritten and deleted values count until they are compacted.",
        sizes.sum::<u64>(),
    );
}

/// Renders the writes that this node knows each peer to lack, which are its hints for that peer.
///
/// A series for every pair of nodes would be a million series in a cluster of 1,000. A peer
/// therefore has samples only if it shares a partition with this node, or has a backlog here.
fn render_lag(node: &Node, snapshot: &ClusterSnapshot, page: &mut Page) {
    let mut backlogs: BTreeMap<_, HintBacklog> = node.hints().backlog_by_target();
    for replica in own_partitions(node, snapshot).flat_map(|partition| &partition.replicas) {
        if replica.node != node.identity().node {
            backlogs.entry(replica.node).or_default();
        }
    }
    // A removed node's name can be in use again, and a label value must be unique.
    let peers = backlogs.into_iter().filter_map(|(peer, backlog)| {
        let peer = snapshot
            .topology
            .node(peer)
            .filter(|peer| peer.state != NodeState::Removed)?;
        Some((label("peer", &peer.name), backlog))
    });
    let (peers, now): (Vec<_>, _) = (peers.collect(), node.now());
    let mut gauge = |name, help, value: &dyn Fn(&HintBacklog) -> u64| {
        page.family(name, "gauge", help);
        for (peer, backlog) in &peers {
            page.sample("", peer, value(backlog));
        }
    };
    gauge(
        "ringwood_replication_lag_seconds",
        "Upper bound on the age of the oldest hint that this node stores for a peer, or 0 if there is none.",
        &|backlog| backlog.age(now).map_or(0, |age| age.as_secs()),
    );
    gauge(
        "ringwood_replication_backlog_writes",
        "Writes that a peer has not acknowledged, and that this node stores as hints.",
        &|backlog| backlog.count,
    );
    gauge(
        "ringwood_replication_backlog_bytes",
        "Size of the hints that this node stores for a peer.",
        &|backlog| backlog.len,
    );
    gauge(
        "ringwood_replication_dropped_writes",
        "Writes whose hints for a peer were dropped. They count until the peer has been told to repair.",
        &|backlog| backlog.dropped,
    );
}

fn own_partitions<'a>(
    node: &Node,
    snapshot: &'a ClusterSnapshot,
) -> impl Iterator<Item = &'a Partition> + use<'a> {
    let me = node.identity().node;
    let partitions = snapshot.topology.partitions().iter();
    partitions.filter(move |partition| partition.replica(me).is_some())
}

fn render_topology(summary: &ClusterReply, page: &mut Page) {
    page.family(
        "ringwood_cluster_nodes",
        "gauge",
        "Cluster members by state, as seen by this node.",
    );
    for (state, count) in &summary.nodes {
        page.sample("", &format!("state=\"{state}\""), count);
    }
    page.single(
        "ringwood_cluster_epoch",
        "gauge",
        "Epoch of the latest topology change known to this node.",
        summary.epoch,
    );
    page.single(
        "ringwood_cluster_upgrade_held",
        "gauge",
        "1 while an upgrade is held, which keeps the features of later releases off.",
        u8::from(summary.upgrade_held),
    );
    for (name, help, value) in [
        (
            "ringwood_cluster_partitions_under_replicated",
            "Partitions with fewer in-sync replicas on reachable nodes than the replication factor.",
            summary.partitions_under_replicated,
        ),
        (
            "ringwood_cluster_partitions_stuck",
            "Partitions with too few in-sync replicas to rebuild from, until nodes return or an operator accepts the loss.",
            summary.partitions_stuck,
        ),
        (
            "ringwood_cluster_doubtful_ranges",
            "Key ranges in which damage may have destroyed acknowledged writes, until an operator accepts the loss.",
            summary.doubtful_ranges.len(),
        ),
        (
            "ringwood_cluster_moves",
            "Partitions that are moving or waiting to move.",
            summary.moves,
        ),
        (
            "ringwood_cluster_rebuilding",
            "Replicas that lost data and are being rebuilt.",
            summary.rebuilding,
        ),
        (
            "ringwood_cluster_has_leader",
            "1 if this node knows the leader of the metadata Raft group, otherwise 0.",
            usize::from(summary.leader.is_some()),
        ),
    ] {
        page.single(name, "gauge", help, value);
    }
}

fn render_hints(summary: &ClusterReply, page: &mut Page) {
    for (name, help, value) in [
        (
            "ringwood_cluster_hints_waiting",
            "Hints that this node stores for other replicas (hinted handoff).",
            summary.hints_waiting,
        ),
        (
            "ringwood_cluster_hint_bytes",
            "Size of the hints that this node stores.",
            summary.hint_bytes,
        ),
        (
            "ringwood_cluster_hint_age_seconds",
            "Age of the oldest hint on this node, or 0 if there are no hints.",
            summary.hint_age_seconds.unwrap_or(0),
        ),
        (
            "ringwood_cluster_hints_dropped",
            "Hints that were dropped and whose target replicas have not yet been told to repair.",
            summary.hints_dropped,
        ),
    ] {
        page.single(name, "gauge", help, value);
    }
}

fn render_anti_entropy(snapshot: &ClusterSnapshot, summary: &ClusterReply, page: &mut Page) {
    page.single(
        "ringwood_cluster_keys_disputed",
        "gauge",
        "Keys on which scrubs found replicas to differ, with no way to determine the correct version.",
        summary.keys_disputed,
    );
    page.single(
        "ringwood_cluster_keys_repaired_total",
        "counter",
        "Keys that this node received through anti-entropy repair, not counting hints.",
        snapshot.keys_repaired,
    );
    page.family(
        "ringwood_partition_repair_age_seconds",
        "gauge",
        "Time since the latest anti-entropy repair of each partition on this node.",
    );
    for (partition, age) in &snapshot.repair_ages {
        let labels = format!("partition=\"{}\"", partition.get());
        page.sample("", &labels, age.as_secs());
    }
    for (name, help, age) in [
        (
            "ringwood_cluster_scrub_age_seconds",
            "Longest time since any partition on this node completed a scrub.",
            summary.scrub_age_seconds,
        ),
        (
            "ringwood_cluster_repair_age_seconds",
            "Longest time since any partition on this node completed an anti-entropy repair.",
            summary.repair_age_seconds,
        ),
    ] {
        if let Some(age) = age {
            page.single(name, "gauge", help, age);
        }
    }
}
