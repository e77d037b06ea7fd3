//! Renders the Prometheus metrics of large values.

use ringwood_node::Node;

use super::page::Page;

pub(super) fn render(node: &Node, page: &mut Page) {
    let large = node.large_statistics();
    for (name, kind, help, value) in [
        (
            "ringwood_large_uploads_active",
            "gauge",
            "Large values that this node is receiving.",
            large.uploads_active,
        ),
        (
            "ringwood_large_chunks_written_total",
            "counter",
            "Chunks of large values that this node has written as a coordinator.",
            large.chunks_written,
        ),
        (
            "ringwood_large_chunks_read_total",
            "counter",
            "Chunks of large values that this node has read as a coordinator.",
            large.chunks_read,
        ),
        (
            "ringwood_large_chunks_deleted_total",
            "counter",
            "Deletes of chunks that this node has sent. For an unfinished upload, some name chunks that were never written.",
            large.chunks_deleted,
        ),
        (
            "ringwood_large_values_reclaimed_total",
            "counter",
            "Replaced, deleted and expired large values whose chunks this node has deleted.",
            large.values_reclaimed,
        ),
        (
            "ringwood_large_uploads_reclaimed_total",
            "counter",
            "Unfinished uploads whose chunks this node has deleted.",
            large.uploads_reclaimed,
        ),
        (
            "ringwood_large_reclaims_pending",
            "gauge",
            "Unused large values and uploads that this node cannot reclaim yet. They wait for the reclaim delay, an absent replica or a running backup.",
            large.reclaims_pending,
        ),
    ] {
        page.single(name, kind, help, value);
    }
}
