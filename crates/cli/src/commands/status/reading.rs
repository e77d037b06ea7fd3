//! Fetches a snapshot of a server's state and metrics, and provides queries over the Prometheus
//! samples.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::client::{Client, ClientError};

/// Maximum number of namespaces fetched, which bounds the cost of each refresh.
pub(super) const NAMESPACES_MAX: usize = 10_000;

/// A snapshot of a server. Its serialized form is the output of `status -o json`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Reading {
    pub(super) url: String,
    /// Whether the node serves data. A node with a full disk is ready but rejects puts.
    pub(super) ready: bool,
    #[serde(flatten)]
    pub(super) node: Node,
    pub(super) namespaces: Vec<String>,
    pub(super) cluster: Cluster,
    pub(super) members: Vec<Member>,
    /// Samples from `/metrics`, keyed by name and labels, without histogram buckets.
    pub(super) metrics: BTreeMap<String, f64>,
    /// The histogram buckets, keyed in the same way.
    #[serde(skip)]
    pub(super) buckets: BTreeMap<String, f64>,
    /// When the reading was taken.
    #[serde(skip)]
    pub(super) at: Instant,
    #[serde(skip)]
    pub(super) unix_ms: u64,
}

/// The response of `/v1/cluster/nodes/self`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Node {
    /// The node's id.
    pub(super) node: String,
    pub(super) version: String,
    pub(super) data_dir: String,
    pub(super) state: State,
    pub(super) state_since: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) failure: Option<String>,
    pub(super) started_at: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) checkpoint: Option<Checkpoint>,
}

/// The response of `/v1/cluster`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Cluster {
    /// The cluster's id, or `None` on a standalone node.
    pub(super) cluster: Option<String>,
    pub(super) epoch: u64,
    pub(super) partitions: u64,
    pub(super) replicas: u64,
    pub(super) partitions_under_replicated: u64,
    pub(super) partitions_stuck: u64,
    pub(super) moves: u64,
    pub(super) rebuilding: u64,
    pub(super) hints_waiting: u64,
    pub(super) hint_bytes: u64,
    pub(super) hint_age_seconds: Option<u64>,
    pub(super) hints_dropped: u64,
    pub(super) repair_age_seconds: Option<u64>,
    pub(super) audit_age_seconds: Option<u64>,
    pub(super) keys_disputed: u64,
    pub(super) leader: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) awaits: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) brake: Option<String>,
    /// From `/v1/cluster/moves`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) progress: Option<Progress>,
}

/// Progress of moves and rebuilds.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Progress {
    pub(super) bytes_left: Option<u64>,
    pub(super) bytes_per_second: u64,
    pub(super) seconds_left: Option<u64>,
}

/// An entry of `/v1/cluster/nodes`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Member {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) state: String,
    pub(super) why: String,
    pub(super) since: Option<u64>,
    pub(super) trouble: Option<String>,
    pub(super) leaving: bool,
    pub(super) votes: bool,
    pub(super) zone: String,
    pub(super) weight: u64,
    pub(super) partitions: u64,
    pub(super) client_address: String,
}

/// Progress of a checkpoint.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct Checkpoint {
    pub(super) bytes: u64,
    pub(super) bytes_done: u64,
}

/// The state of a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    Ready,
    DiskFull,
    Failed,
    Waiting,
    Stopping,
    /// A state that this version does not know.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A row of the request table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Kind {
    pub(super) name: &'static str,
    /// The values of the `operation` label that the row adds up.
    operations: &'static [&'static str],
}

/// The rows of the request table. Monitoring requests are not counted.
pub(super) const KINDS: [Kind; 6] = [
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
        name: "namespaces",
        operations: &[
            "namespace_create",
            "namespace_get",
            "namespace_set",
            "namespace_drop",
        ],
    },
];

/// A cumulative histogram: each bucket's upper bound in seconds, and its count.
pub(super) type Latencies = Vec<(f64, f64)>;

impl Reading {
    /// Fetches a reading from the server.
    pub(super) fn take(client: &Client) -> Result<Self, ClientError> {
        let node: Node = client.get_json("/v1/cluster/nodes/self")?;
        let namespaces = match client.namespaces(NAMESPACES_MAX) {
            Ok(listed) => names(&listed),
            // An overloaded server may reject the listing. The metrics show the overload.
            Err(ClientError::Rejected(_)) => Vec::new(),
            Err(error) => return Err(error),
        };
        let (cluster, members) = fetch_cluster(client)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let unix_ms = now.unwrap_or_default().as_millis();
        let mut reading = Self {
            url: client.base().to_owned(),
            ready: !matches!(node.state, State::Failed | State::Waiting | State::Stopping),
            node,
            namespaces,
            cluster,
            members,
            metrics: BTreeMap::new(),
            buckets: BTreeMap::new(),
            at: Instant::now(),
            unix_ms: u64::try_from(unix_ms).unwrap_or(u64::MAX),
        };
        reading.read_metrics(&client.get_text("/metrics")?);
        Ok(reading)
    }

    /// Parses the Prometheus text format.
    pub(super) fn read_metrics(&mut self, text: &str) {
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let Some((name, value)) = line.rsplit_once(' ') else {
                continue;
            };
            let Ok(value) = value.parse() else { continue };
            let is_bucket = name
                .split('{')
                .next()
                .is_some_and(|name| name.ends_with("_bucket"));
            let place = if is_bucket {
                &mut self.buckets
            } else {
                &mut self.metrics
            };
            place.insert(name.to_owned(), value);
        }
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
        self.metrics.get(name).copied().unwrap_or(0.0)
    }

    /// Like [`Self::value`], rounded to an integer.
    pub(super) fn integer(&self, name: &str) -> u64 {
        crate::ui::human::round(self.value(name))
    }

    /// Returns the samples of a metric that have the given label value.
    fn labelled(&self, name: &str, label: &str, value: &str) -> impl Iterator<Item = (&str, f64)> {
        let wanted = format!("{label}=\"{value}\"");
        samples(&self.metrics, name).filter(move |(labels, _)| has(labels, &wanted))
    }

    /// Returns a gauge of the `data` keyspace.
    pub(super) fn of_data(&self, name: &str) -> u64 {
        let found = self.labelled(name, "keyspace", "data").next();
        crate::ui::human::round(found.map_or(0.0, |(_, value)| value))
    }

    /// Returns the table count and size of each level of the `data` keyspace.
    pub(super) fn levels(&self) -> Vec<(u64, u64)> {
        let of = |name, level: usize| {
            let wanted = format!("level=\"{level}\"");
            self.labelled(name, "keyspace", "data")
                .find(|(labels, _)| has(labels, &wanted))
                .map(|(_, value)| crate::ui::human::round(value))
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
        samples(&self.metrics, "ringwood_memory_bytes")
            .filter_map(|(labels, value)| {
                let name = labels.strip_prefix("consumer=\"")?.strip_suffix('"')?;
                Some((name.replace('_', " "), crate::ui::human::round(value)))
            })
            .collect()
    }

    /// Returns the number of completed requests of a kind.
    pub(super) fn requests(&self, kind: Kind) -> f64 {
        self.count_requests(kind, |_| true)
    }

    /// Returns the number of requests of a kind that ended with a 5xx status.
    pub(super) fn failed(&self, kind: Kind) -> f64 {
        self.count_requests(kind, |labels| has(labels, "status=\"5xx\""))
    }

    fn count_requests(&self, kind: Kind, counts: impl Fn(&str) -> bool) -> f64 {
        let operations = kind.operations.iter();
        operations
            .flat_map(|operation| {
                self.labelled("ringwood_http_requests_total", "operation", operation)
            })
            .filter(|(labels, _)| counts(labels))
            .map(|(_, count)| count)
            .sum()
    }

    /// Returns the latency histogram of a kind of request.
    pub(super) fn latencies(&self, kind: Kind) -> Latencies {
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
        for (labels, count) in samples(&self.buckets, name) {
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

    /// Returns the number of error responses by code.
    pub(super) fn errors(&self) -> BTreeMap<&str, f64> {
        samples(&self.metrics, "ringwood_http_errors_total")
            .filter_map(|(labels, count)| {
                Some((labels.strip_prefix("code=\"")?.strip_suffix('"')?, count))
            })
            .collect()
    }
}

/// Fetches the cluster summary and members. Both are empty for a standalone node, and for an older
/// server without the cluster API.
fn fetch_cluster(client: &Client) -> Result<(Cluster, Vec<Member>), ClientError> {
    #[derive(Deserialize)]
    struct Members {
        nodes: Vec<Member>,
    }
    #[derive(Deserialize)]
    struct Moves {
        progress: Option<Progress>,
    }
    let response = client.get_json::<Cluster>("/v1/cluster");
    let mut cluster = match response {
        Ok(cluster) if cluster.cluster.is_some() => cluster,
        Ok(_) | Err(ClientError::Rejected(_)) => return Ok(Default::default()),
        Err(error) => return Err(error),
    };
    if cluster.moves + cluster.rebuilding > 0 {
        cluster.progress = client.get_json::<Moves>("/v1/cluster/moves")?.progress;
    }
    let Members { nodes } = client.get_json("/v1/cluster/nodes")?;
    Ok((cluster, nodes))
}

fn names(listed: &[Value]) -> Vec<String> {
    let all = listed.iter();
    all.filter_map(|one| one["name"].as_str().map(str::to_owned))
        .collect()
}

/// Returns the label string and value of each sample of a metric.
fn samples<'a>(
    all: &'a BTreeMap<String, f64>,
    name: &str,
) -> impl Iterator<Item = (&'a str, f64)> + use<'a> {
    let begin = format!("{name}{{");
    let from = all.range(begin.clone()..);
    from.map_while(move |(line, value)| {
        Some((line.strip_prefix(&begin)?.trim_end_matches('}'), *value))
    })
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
