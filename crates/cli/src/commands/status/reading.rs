//! Fetches a snapshot of a server's state and metrics, and provides queries over the Prometheus
//! samples.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ringwood_admin::findings::{self, DATA_SPACES, Facts, Samples};
use ringwood_api::json::{
    BackupStatus, ClusterReply, Finding, NamespaceReply, NamespaceRole, NodeReply, NodeRow,
    NodeState, Progress, TrashReply,
};
use ringwood_cli_core::client::{Client, ClientError, Probe};
use ringwood_client::ErrorKind;
use ringwood_client::blocking::Wait;
use serde::Serialize;

/// Maximum number of namespaces fetched, which bounds the cost of each refresh.
pub(super) const NAMESPACES_MAX: usize = 10_000;

/// The page matters most during an outage, so it does not wait long for the sizes of namespaces.
const SIZES_TIMEOUT: Duration = Duration::from_secs(2);
/// The keys are counted only for this many namespaces, which is one page of sizes.
const COUNTED_NAMESPACES_MAX: usize = 100;

/// The engine's keyspaces with the keys of eventual namespaces and of strong ones.
const KEY_SPACES: [&str; 2] = ["data", "strong"];

/// A snapshot of a server. Its serialized form is the output of `status -o json`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Reading {
    pub(super) url: String,
    /// Whether the node serves data. A node with a full disk is ready but rejects puts.
    pub(super) ready: bool,
    #[serde(flatten)]
    pub(super) node: NodeReply,
    pub(super) namespaces: Vec<String>,
    /// The namespaces that are not primaries.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) standbys: Vec<NamespaceReply>,
    pub(super) cluster: Cluster,
    pub(super) members: Vec<NodeRow>,
    /// The backup jobs and the schedule, if the server reports them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) backups: Option<BackupStatus>,
    /// The trash, if it has entries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) trash: Option<TrashReply>,
    /// The conditions that need an operator, the severe ones first.
    pub(super) findings: Vec<Finding>,
    pub(super) metrics: Samples,
    /// The estimated keys and bytes of all namespaces, if they are known.
    #[serde(skip)]
    pub(super) size: Option<(u64, u64)>,
    /// When the reading was taken.
    #[serde(skip)]
    pub(super) at: Instant,
    #[serde(skip)]
    pub(super) unix_ms: u64,
}

/// The cluster summary, with the progress of its moves and rebuilds.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Cluster {
    #[serde(flatten)]
    pub(super) summary: ClusterReply,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) progress: Option<Progress>,
    /// The reason why the server did not report on its cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
}

/// A row of the request table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Kind {
    pub(super) name: &'static str,
    /// The values of the `operation` label that the row adds up.
    operations: &'static [&'static str],
}

/// The row of Redis commands, which have their own metrics.
const REDIS: Kind = Kind {
    name: "redis",
    operations: &[],
};

/// The rows of the request table. Monitoring requests are not counted.
pub(super) const KINDS: [Kind; 12] = [
    Kind {
        name: "get",
        operations: &["raw_get", "get"],
    },
    Kind {
        name: "put",
        operations: &["raw_put", "put"],
    },
    Kind {
        name: "delete",
        operations: &["raw_delete", "delete"],
    },
    Kind {
        name: "scan",
        operations: &["scan"],
    },
    Kind {
        name: "batch",
        operations: &["batch"],
    },
    Kind {
        name: "counter",
        operations: &["counter_get", "counter_count", "counter_delete"],
    },
    Kind {
        name: "set",
        operations: &["set_get", "set_change", "set_delete"],
    },
    Kind {
        name: "txn",
        operations: &["txn"],
    },
    Kind {
        name: "lease",
        operations: &[
            "lease_grant",
            "lease_get",
            "lease_keep_alive",
            "lease_revoke",
        ],
    },
    Kind {
        name: "lock",
        operations: &["lock_acquire", "lock_release"],
    },
    REDIS,
    Kind {
        name: "namespaces",
        operations: &[
            "namespace_create",
            "namespace_get",
            "namespace_set",
            "namespace_home",
            "namespace_split",
            "namespace_drop",
            "namespace_undrop",
            "namespace_purge",
        ],
    },
];

/// A cumulative histogram: each bucket's upper bound in seconds, and its count.
pub(super) type Latencies = Vec<(f64, f64)>;

impl Reading {
    /// Fetches a reading from the server.
    pub(super) fn take(client: &Client) -> Result<Self, ClientError> {
        let node = client.admin().node().wait()?;
        let listed = match client.namespaces(NAMESPACES_MAX) {
            Ok(listed) => listed,
            // An overloaded server may reject the listing. The metrics show the overload.
            Err(error) if error.kind() == ErrorKind::Rejected => Vec::new(),
            Err(error) => return Err(error),
        };
        let admin = client.admin();
        let (findings, summary, nodes) = match admin.findings().wait() {
            Ok(reply) => (Some(reply.findings), Ok(reply.cluster), Ok(reply.nodes)),
            Err(error) => (None, Err(error), Ok(Vec::new())),
        };
        let (cluster, members) = complete_cluster(client, summary, nodes)?;
        let backups = match client.admin().backup_status().wait() {
            // A joining node has no record of jobs yet.
            Err(error) if error.kind() == ErrorKind::Rejected => None,
            backups => Some(backups?),
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let unix_ms = now.unwrap_or_default().as_millis();
        let mut reading = Self {
            url: client.base().to_owned(),
            ready: !matches!(
                node.state,
                NodeState::DiskHung | NodeState::Failed | NodeState::Waiting | NodeState::Stopping
            ),
            node,
            namespaces: listed.iter().map(|one| one.name.clone()).collect(),
            standbys: (listed
                .iter()
                .filter(|one| one.role != NamespaceRole::Primary))
            .map(|one| NamespaceReply::clone(one))
            .collect(),
            cluster,
            members,
            backups,
            trash: None,
            findings: Vec::new(),
            metrics: Samples::default(),
            size: None,
            at: Instant::now(),
            unix_ms: u64::try_from(unix_ms).unwrap_or(u64::MAX),
        };
        reading
            .metrics
            .read(&client.admin().probe(Probe::Metrics).wait()?);
        if reading.integer("ringwood_trash_namespaces") > 0 {
            reading.trash = client
                .with_timeout(SIZES_TIMEOUT)
                .admin()
                .trash()
                .wait()
                .ok();
        }
        match findings {
            Some(findings) => reading.findings = findings,
            None => reading.derive_findings(),
        }
        Ok(reading)
    }

    /// Asks for the [`size`](Self::size). The nodes read a bounded sample of each eventual namespace.
    pub(super) fn estimate_size(&self, client: &Client) -> Option<(u64, u64)> {
        let is_delayed = (self.members.iter()).any(|one| one.is_unresponsive(&self.members));
        if is_delayed || !(1..=COUNTED_NAMESPACES_MAX).contains(&self.namespaces.len()) {
            return None;
        }
        let sizes = client.with_timeout(SIZES_TIMEOUT).sizes().ok()?;
        let keys = sizes.iter().map(|one| one.keys).sum();
        let bytes = sizes.iter().map(|one| one.bytes).sum();
        (sizes.len() == self.namespaces.len()).then_some((keys, bytes))
    }

    /// Updates the metrics. A whole new reading would wait for a frozen member again.
    pub(super) fn refresh_metrics(&mut self, client: &Client) -> Result<(), ClientError> {
        self.at = Instant::now();
        self.metrics
            .read(&client.admin().probe(Probe::Metrics).wait()?);
        let node = client.admin().node().wait()?;
        // After a restart or a failover, the metrics do not belong to this reading.
        if node.started_at != self.node.started_at {
            *self = Self::take(client)?;
        }
        Ok(())
    }

    /// Derives the findings for a server that reports none, because it does not know its cluster.
    pub(super) fn derive_findings(&mut self) {
        self.findings = findings::detect(&Facts {
            node: &self.node,
            cluster: &self.cluster.summary,
            members: &self.members,
            loads: &[],
            backups: self.backups.as_ref(),
            metrics: &self.metrics,
            collected: &[],
            unix_ms: self.unix_ms,
            uses_tls: self.url.starts_with("https://"),
            rebalances_after_return: false,
            was_recovered: None,
            is_hold_too_late: false,
        });
        self.findings
            .extend(self.cluster.error.iter().map(|error| Finding {
                message: format!("The state of the cluster is unknown: {error}."),
                action:
                    "Run `ringwood status` again, or with the --url of another node.".to_owned(),
                ..Finding::of_kind("cluster_unknown")
            }));
    }

    pub(super) fn is_ready(&self) -> bool {
        self.ready
    }

    /// Returns whether the server has handled any data request.
    pub(super) fn has_requests(&self) -> bool {
        KINDS.iter().any(|kind| self.requests(*kind) > 0.0)
    }

    /// Returns how long the server has been in its current state.
    pub(super) fn elapsed(&self) -> Duration {
        Duration::from_millis(self.unix_ms.saturating_sub(self.node.state_since))
    }

    /// Returns a metric without labels, or 0 if the server does not export it.
    pub(super) fn value(&self, name: &str) -> f64 {
        self.metrics.get(name).unwrap_or(0.0)
    }

    /// Like [`Self::value`], rounded to an integer.
    pub(super) fn integer(&self, name: &str) -> u64 {
        ringwood_cli_core::ui::human::round(self.value(name))
    }

    /// Sums a gauge over the keyspaces that hold the users' keys.
    pub(super) fn of_keys(&self, name: &str) -> u64 {
        (self
            .metrics
            .of_keyspaces(name, &KEY_SPACES)
            .map(|(_, value)| value))
        .sum()
    }

    /// Returns the table count and size of each level, summed over the keyspaces with users' data.
    pub(super) fn levels(&self) -> Vec<(u64, u64)> {
        let of = |name, level: usize| {
            let wanted = format!("level=\"{level}\"");
            self.metrics
                .of_keyspaces(name, &DATA_SPACES)
                .filter_map(|(labels, value)| has(labels, &wanted).then_some(value))
                .reduce(|sum, value| sum + value)
        };
        (0..)
            .map_while(|level| {
                Some((
                    of("ringwood_tables", level)?,
                    of("ringwood_table_bytes", level)?,
                ))
            })
            .collect()
    }

    /// Returns the bytes that each consumer uses of the memory budget.
    pub(super) fn memory(&self) -> Vec<(String, u64)> {
        self.metrics
            .of("ringwood_memory_bytes")
            .filter_map(|(labels, value)| {
                let name = labels.strip_prefix("consumer=\"")?.strip_suffix('"')?;
                Some((
                    name.replace('_', " "),
                    ringwood_cli_core::ui::human::round(value),
                ))
            })
            .collect()
    }

    /// Returns the number of completed requests of a kind.
    pub(super) fn requests(&self, kind: Kind) -> f64 {
        match kind == REDIS {
            true => self.value("ringwood_resp_commands_total"),
            false => self.count_requests(kind, |_| true),
        }
    }

    /// Returns the number of requests of a kind that ended with a 5xx status.
    pub(super) fn failed(&self, kind: Kind) -> f64 {
        if kind == REDIS {
            let failed =
                (self.metrics).labelled("ringwood_namespace_requests_total", "result", "failed");
            let failed = failed.filter(|(labels, _)| has(labels, "protocol=\"redis\""));
            return failed.map(|(_, count)| count).sum();
        }
        self.count_requests(kind, |labels| has(labels, "status=\"5xx\""))
    }

    fn count_requests(&self, kind: Kind, counts: impl Fn(&str) -> bool) -> f64 {
        let operations = kind.operations.iter();
        operations
            .flat_map(|operation| {
                self.metrics
                    .labelled("ringwood_http_requests_total", "operation", operation)
            })
            .filter(|(labels, _)| counts(labels))
            .map(|(_, count)| count)
            .sum()
    }

    /// Returns the latency histogram of a kind of request.
    pub(super) fn latencies(&self, kind: Kind) -> Latencies {
        if kind == REDIS {
            let name = "ringwood_resp_batch_duration_seconds_bucket";
            return self.histogram(name, |labels| has(labels, "kind=\"data\""));
        }
        let name = "ringwood_http_request_duration_seconds_bucket";
        let wanted: Vec<_> = kind
            .operations
            .iter()
            .map(|operation| format!("operation=\"{operation}\""))
            .collect();
        self.histogram(name, |labels| wanted.iter().any(|one| has(labels, one)))
    }

    /// Returns the latency histogram of WAL writes and syncs.
    pub(super) fn sync_latencies(&self) -> Latencies {
        self.histogram("ringwood_log_sync_duration_seconds_bucket", |_| true)
    }

    /// Sums the histograms whose labels match.
    fn histogram(&self, name: &str, counts: impl Fn(&str) -> bool) -> Latencies {
        let mut sums: Latencies = Vec::new();
        for (labels, count) in self.metrics.of(name) {
            let bound = labels.rsplit("le=\"").next().unwrap_or_default();
            let bound = match bound.trim_end_matches('"') {
                "+Inf" => f64::INFINITY,
                bound => bound.parse().unwrap_or(f64::INFINITY),
            };
            if counts(labels) {
                match sums.iter_mut().find(|(known, _)| *known == bound) {
                    Some((_, sum)) => *sum += count,
                    None => sums.push((bound, count)),
                }
            }
        }
        sums.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        sums
    }
}

/// Completes the cluster summary and members. A standalone node has only its shards, faults, blocked work,
/// protections and upgrade hold.
fn complete_cluster(
    client: &Client,
    summary: Result<ClusterReply, ClientError>,
    nodes: Result<Vec<NodeRow>, ClientError>,
) -> Result<(Cluster, Vec<NodeRow>), ClientError> {
    let summary = match summary {
        Ok(summary) if summary.cluster.is_some() => summary,
        Ok(standalone) => {
            let mut cluster = Cluster::default();
            cluster.summary.shards = standalone.shards;
            cluster.summary.faults = standalone.faults;
            cluster.summary.blocked = standalone.blocked;
            cluster.summary.peer_protocol = standalone.peer_protocol;
            cluster.summary.upgrade_held = standalone.upgrade_held;
            cluster.summary.protections = standalone.protections;
            return Ok((cluster, Vec::new()));
        }
        Err(error) if error.kind() == ErrorKind::Rejected => {
            let cluster = Cluster {
                error: Some(error.detail().to_owned()),
                ..Cluster::default()
            };
            return Ok((cluster, Vec::new()));
        }
        Err(error) => return Err(error),
    };
    let progress = match summary.moves + summary.rebuilding {
        0 => None,
        _ => client.admin().moves().wait()?.progress,
    };
    let cluster = Cluster {
        summary,
        progress,
        error: None,
    };
    Ok((cluster, nodes?))
}

/// Returns whether the label string contains `wanted`.
fn has(labels: &str, wanted: &str) -> bool {
    labels.split(',').any(|label| label == wanted)
}

/// Estimates a quantile by linear interpolation in its bucket. Returns `None` for an empty
/// histogram.
pub(super) fn quantile(latencies: &Latencies, share: f64) -> Option<f64> {
    let total = latencies.last()?.1;
    let wanted = total * share;
    let mut below = (0.0, 0.0);
    for &(bound, count) in latencies {
        if count >= wanted && count > below.1 {
            if bound.is_infinite() {
                return Some(below.0);
            }
            return Some(below.0 + (bound - below.0) * (wanted - below.1) / (count - below.1));
        }
        below = (bound, count);
    }
    None
}

/// Subtracts an earlier histogram from a later one.
pub(super) fn since(now: &Latencies, before: &Latencies) -> Latencies {
    let count_before = |bound| {
        let found = before.iter().find(|(known, _)| *known == bound);
        found.map_or(0.0, |(_, count)| *count)
    };
    now.iter()
        .map(|&(bound, count)| (bound, count - count_before(bound)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_lie_in_their_buckets() {
        let all = vec![
            (1.0, 0.0),
            (2.0, 50.0),
            (4.0, 100.0),
            (f64::INFINITY, 100.0),
        ];
        assert_eq!(quantile(&all, 0.5), Some(2.0));
        assert_eq!(quantile(&all, 0.75), Some(3.0));
        assert_eq!(quantile(&all, 1.0), Some(4.0));
        assert_eq!(
            quantile(&vec![(1.0, 0.0), (f64::INFINITY, 3.0)], 0.5),
            Some(1.0)
        );
        assert_eq!(quantile(&vec![(1.0, 0.0)], 0.5), None);
        assert_eq!(quantile(&Vec::new(), 0.5), None);
        let later = vec![(1.0, 0.0), (2.0, 60.0), (4.0, 110.0)];
        assert_eq!(since(&later, &all), [(1.0, 0.0), (2.0, 10.0), (4.0, 10.0)]);
    }
}
