//! Renders the Prometheus metrics that show a wrong system clock.

use std::time::Duration;

use ringwood_lsm::Statistics;
use ringwood_node::Node;

use super::page::Page;

/// Writes each metric in seconds.
pub(super) fn render(node: &Node, engine: &Statistics, page: &mut Page) {
    page.single(
        "ringwood_clock_unconfirmed_seconds",
        "gauge",
        "Downtime before the start, by the system clock, that is not confirmed yet, otherwise 0. Data that has expired in that span is hidden, but not deleted.",
        node.engine().clock().unconfirmed().as_secs(),
    );
    for (name, help, time) in [
        (
            "ringwood_clock_silence_seconds",
            "Wall-clock gap between the last write and the start of the node if it exceeds 30 days, otherwise 0. A large gap may indicate a wrong clock.",
            node.engine().open_report().silence,
        ),
        (
            "ringwood_clock_held_back_seconds",
            "Size of a forward jump of the system clock that the storage engine is not following, otherwise 0.",
            Duration::from_millis(engine.clock_held_back_ms),
        ),
        (
            "ringwood_clock_behind_seconds",
            "How far the system clock is behind the time of the storage engine, which pauses until the clock catches up.",
            Duration::from_millis(engine.clock_behind_ms),
        ),
        (
            "ringwood_cluster_clock_ahead_seconds",
            "How far this node's clock is ahead of most other nodes. Above 0.5, other replicas assign the versions of writes.",
            node.clock_lead(),
        ),
        (
            "ringwood_cluster_clock_behind_seconds",
            "How far this node's clock is behind most other nodes.",
            node.clock_lag(),
        ),
    ] {
        let ms = time.as_millis();
        let seconds = format!("{}.{:03}", ms / 1000, ms % 1000);
        page.single(name, "gauge", help, seconds);
    }
}
