//! Results of `bench/cluster`: builds of Ringwood beside etcd and Valkey.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use crate::summary::Comparison;
use crate::{Results, median, number};

/// The name of the build under test.
pub const RINGWOOD: &str = "Ringwood";
/// The name of the system against which clusters are measured.
pub const ETCD: &str = "etcd";
/// The name of the first system against which the Redis protocol is measured.
pub const VALKEY: &str = "Valkey";
/// The name of the second such system.
pub const KVROCKS: &str = "Kvrocks";

/// One round of one load on one cluster.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Sample {
    /// Successful operations per second. Each key of a batch is one operation.
    pub per_second: f64,
    /// CPU time of all servers per successful operation, in microseconds.
    pub cpu_us: f64,
    /// The part of `cpu_us` that the engines' commit threads used, if it was measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit_thread_us: Option<f64>,
    /// Median latency of a request, in milliseconds.
    pub p50_ms: f64,
    /// 99th percentile of the latency of a request, in milliseconds.
    pub p99_ms: f64,
    /// The number of requests that failed.
    pub failed: u64,
}

/// All rounds of one load on one cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct Row {
    pub load: String,
    pub system: String,
    pub nodes: usize,
    pub rounds: Vec<Sample>,
}

/// Selects one figure of a sample.
type Figure = fn(&Sample) -> f64;

const RATE: Figure = |sample| sample.per_second;
const CPU: Figure = |sample| sample.cpu_us;
const P50: Figure = |sample| sample.p50_ms;
const P99: Figure = |sample| sample.p99_ms;

impl Row {
    fn median(&self, figure: Figure) -> f64 {
        median(self.rounds.iter().map(figure).collect())
    }
}

/// Everything that one run measured.
#[derive(Debug, Serialize, Deserialize)]
pub struct Run {
    /// See [`crate::commit`].
    pub commit: String,
    pub machine: String,
    /// The name and version of each program.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<String>,
    pub rounds: usize,
    pub seconds: u64,
    pub connections: usize,
    pub keys: u64,
    pub rows: Vec<Row>,
}

impl Results for Run {
    const NAME: &'static str = "cluster";

    fn page(&self) -> String {
        self.page_of("Clusters")
    }
}

/// The loads of a run that use strong namespaces, including those of the Redis protocol.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StrongRun(pub Run);

impl Results for StrongRun {
    const NAME: &'static str = "strong";

    fn page(&self) -> String {
        self.0.page_of("Strong namespaces")
    }
}

/// A run that compares client protocols.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClientsRun(pub Run);

impl Results for ClientsRun {
    const NAME: &'static str = "clients";

    fn page(&self) -> String {
        self.0.page_of("Client protocols")
    }
}

/// A run that compares security features.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecurityRun(pub Run);

impl Results for SecurityRun {
    const NAME: &'static str = "security";

    fn page(&self) -> String {
        self.0.page_of("Security features")
    }
}

impl Run {
    /// Compares the rate of a load with that of `peer`, on the same number of nodes.
    pub(crate) fn compare(&self, load: &str, peer: &str) -> Option<Comparison<'_>> {
        let rows = || self.rows.iter().filter(|row| row.load == load);
        let theirs = rows().find(|row| row.system == peer)?;
        let ours = rows().find(|row| row.system == RINGWOOD && row.nodes == theirs.nodes)?;
        let version = self.versions.iter().find(|one| one.starts_with(peer));
        let unit = if ours.nodes == 1 { "node" } else { "nodes" };
        Some(Comparison {
            label: format!("{} {unit}, {load}", ours.nodes),
            peer: version.unwrap_or(&theirs.system),
            ours: ours.median(RATE),
            theirs: theirs.median(RATE),
            more_is_better: true,
            commit: &self.commit,
            machine: &self.machine,
        })
    }

    /// Compares the rate of every load that also ran on another system.
    pub(crate) fn comparisons(&self) -> Vec<Comparison<'_>> {
        let is_peer = |row: &&Row| [ETCD, VALKEY, KVROCKS].contains(&row.system.as_str());
        let compare = |row: &Row| self.compare(&row.load, &row.system);
        self.rows
            .iter()
            .filter(is_peer)
            .filter_map(compare)
            .collect()
    }

    fn page_of(&self, title: &str) -> String {
        let mut text = format!(
            "# {title}\n\nMedians of {} rounds of {} s, with {} connections and {} keys, unless the \
             [method](../benchmarks.md#clusters) says otherwise; {}; {}.\n\n\
             | Load | System | Nodes | Per second | CPU µs each | p50 ms | p99 ms |\n\
             |---|---|--:|--:|--:|--:|--:|\n",
            self.rounds, self.seconds, self.connections, self.keys, self.machine, self.commit
        );
        let mut notes = String::new();
        for row in &self.rows {
            let (load, system, nodes) = (&row.load, &row.system, row.nodes);
            let figures = [RATE, CPU, P50, P99].map(|figure| number(row.median(figure)));
            let figures = figures.join(" | ");
            let _ = writeln!(text, "| {load} | {system} | {nodes} | {figures} |");
            let subject = format!("\n- `{load}` on {system} × {nodes}:");
            let failed: u64 = row.rounds.iter().map(|sample| sample.failed).sum();
            if failed > 0 {
                let _ = write!(notes, "{subject} **{failed} requests failed.**");
            }
            let serial = row.rounds.iter().map(|sample| sample.commit_thread_us);
            if let Some(serial) = serial.collect::<Option<_>>().map(median) {
                let share = 100.0 * serial / row.median(CPU);
                let _ = write!(
                    notes,
                    "{subject} commit threads use {serial:.1} µs per request, {share:.0} % of the CPU time."
                );
            }
        }
        if !self.versions.is_empty() {
            let _ = write!(notes, "\n- Versions: {}.", self.versions.join(", "));
        }
        text + &notes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(load: &str, system: &str, nodes: usize, cpu_us: &[f64]) -> Row {
        let sample = |&cpu_us| Sample {
            per_second: 1e6 / cpu_us,
            cpu_us,
            commit_thread_us: Some(cpu_us / 10.0),
            p50_ms: 1.0,
            p99_ms: 2.0,
            failed: 1,
        };
        Row {
            load: load.into(),
            system: system.into(),
            nodes,
            rounds: cpu_us.iter().map(sample).collect(),
        }
    }

    #[test]
    fn figures_are_medians_and_comparisons_use_clusters_of_equal_size() {
        let run = Run {
            machine: "a machine".into(),
            rounds: 3,
            seconds: 1,
            connections: 60,
            keys: 1000,
            commit: "measured at 0123abcd".into(),
            versions: Vec::new(),
            rows: vec![
                row("put", RINGWOOD, 1, &[40.0]),
                row("put", RINGWOOD, 3, &[900.0, 100.0, 90.0]),
                row("put", ETCD, 3, &[400.0]),
            ],
        };
        let page = run.page();
        for line in [
            "a machine; measured at 0123abcd",
            "| put | Ringwood | 3 | 10.0k | 100 | 1.00 | 2.00 |",
            "Ringwood × 3: **3 requests failed.**",
            "Ringwood × 3: commit threads use 10.0 µs per request, 10 %",
        ] {
            assert!(page.contains(line), "{line} is not in {page}");
        }
        let puts = run.compare("put", ETCD).unwrap();
        assert_eq!((puts.ours, puts.theirs), (10_000.0, 2500.0));
        assert!(run.compare("put", VALKEY).is_none());
    }
}
