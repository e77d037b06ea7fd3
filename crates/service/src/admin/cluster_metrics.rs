//! Renders the Prometheus metrics for membership, hinted handoff, anti-entropy repair and scrub.
//!
//! The figures come from this node alone, so a scrape sends no requests to other nodes.

use ringwood_api::json::ClusterReply;

use super::snapshot::ClusterSnapshot;
use super::view::summarize;
use crate::telemetry::Page;

pub(super) fn render(snapshot: &ClusterSnapshot, page: &mut Page) {
    let summary = summarize(snapshot, snapshot.backlog, 1);
    render_topology(&summary, page);
    render_hints(&summary, page);
    render_anti_entropy(snapshot, &summary, page);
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
            "ringwood_cluster_audit_age_seconds",
            "Deprecated: use ringwood_cluster_scrub_age_seconds, which has the same value.",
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
