//! [`Facts`]: the reports from which the findings follow.

use ringwood_api::human;
use ringwood_api::json::{BackupStatus, ClusterReply, Finding, NodeLoad, NodeReply, NodeRow};
use ringwood_service::telemetry::Page;

use super::samples::{Samples, family};

/// The metrics that the findings read. Rendering all metrics would cost more than the other reports.
const METRICS: &[&str] = &[
    "ringwood_audit_log_failing",
    "ringwood_audit_log_refusing",
    "ringwood_clock_behind_seconds",
    "ringwood_clock_held_back_seconds",
    "ringwood_clock_unconfirmed_seconds",
    "ringwood_cluster_clock_ahead_seconds",
    "ringwood_cluster_clock_behind_seconds",
    "ringwood_damage_recent",
    "ringwood_damaged_tables",
    "ringwood_disk_available_bytes",
    "ringwood_http_errors_total",
    "ringwood_intents_waiting",
    "ringwood_log_disk_bytes",
    "ringwood_region_unspread_shards",
    "ringwood_strong_shards_damaged",
    "ringwood_table_bytes",
    "ringwood_tls_ambiguous_tokens",
    "ringwood_tls_certificate_expiry_timestamp_seconds",
    "ringwood_tls_reload_failing",
    "ringwood_token_expiry_timestamp_seconds",
    "ringwood_tombstone_gc_delay_seconds",
    "ringwood_value_log_garbage_bytes",
];

/// One node's view of itself and of its cluster.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// The state of the node.
    pub node: &'a NodeReply,
    /// The summary of its cluster.
    pub cluster: &'a ClusterReply,
    /// The members. A standalone node has none.
    pub members: &'a [NodeRow],
    /// The latest load of the members that have reported it.
    pub loads: &'a [NodeLoad],
    /// The backup jobs and the schedule, if they are known.
    pub backups: Option<&'a BackupStatus>,
    /// The metrics of the node.
    pub metrics: &'a Samples,
    /// The findings that need more than these reports, such as those of the other nodes about themselves.
    pub collected: &'a [Finding],
    /// The time, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// Whether clients connect with TLS.
    pub uses_tls: bool,
    /// Whether the return of a permanently failed node starts a rebalance.
    pub rebalances_after_return: bool,
    /// Whether the cluster descends from `ringwood recover`, or `None` if the server does not report it.
    pub was_recovered: Option<bool>,
    /// Whether the node is configured to hold an upgrade that has already taken effect.
    pub is_hold_too_late: bool,
}

/// Returns an empty page that keeps only the metrics that the findings read.
#[must_use]
pub fn metrics_page() -> Page {
    Page::only(METRICS.iter().map(|&name| name.to_owned()).collect())
}

impl Facts<'_> {
    pub(super) fn metric(&self, name: &str) -> Option<f64> {
        debug_assert!(METRICS.contains(&family(name)), "METRICS lacks {name}");
        self.metrics.get(name)
    }

    /// Returns a rounded metric, or 0 if the node does not export it.
    pub(super) fn integer(&self, name: &str) -> u64 {
        self.metric(name).map_or(0, human::round)
    }

    /// Returns a metric that is exported in seconds as milliseconds, or 0 if the node does not export it.
    pub(super) fn millis(&self, name: &str) -> u64 {
        self.metric(name)
            .map_or(0, |seconds| human::round(seconds * 1000.0))
    }

    /// Returns whether a member that is not down yet fails to respond, for no known reason.
    pub(super) fn is_silent(&self, member: &NodeRow) -> bool {
        member.state == "suspicious"
            || member.is_unresponsive(self.members) && !member.has_fault(self.cluster)
    }

    /// Returns whether a majority of the metadata voters responds to this node.
    pub(super) fn reaches_majority(&self) -> bool {
        let voters = || self.members.iter().filter(|one| one.votes);
        let missing = voters()
            .filter(|one| one.state != "healthy" || self.is_silent(one))
            .count();
        missing == 0 || missing * 2 < voters().count()
    }
}
