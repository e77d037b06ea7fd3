//! Results of `bench/cluster`: builds of Ringwood beside etcd and Valkey, and the targets that
//! are computed from them.

pub mod security;

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use crate::{Results, median, number};

/// The name of the build under test.
pub const RINGWOOD: &str = "Ringwood";
/// The name of the system against which throughput targets are set.
pub const ETCD: &str = "etcd";
/// The name of the first system against which the Redis protocol is measured.
pub const VALKEY: &str = "Valkey";
/// The name of the second such system.
pub const KVROCKS: &str = "Kvrocks";

/// The heading of the targets of a cluster.
const THREE_NODES: &str = "On 3 nodes, unless stated";

/// One round of one load on one cluster.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Sample {
    /// Successful operations per second. Each key of a batch is one operation.
    pub per_second: f64,
    /// CPU time of all servers per successful operation, in microseconds.
    pub cpu_us: f64,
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
    pub machine: String,
    pub rounds: usize,
    pub seconds: u64,
    pub connections: usize,
    pub keys: u64,
    /// The names of the Ringwood builds: first the build under test, then the baselines.
    pub builds: Vec<String>,
    pub rows: Vec<Row>,
}

/// A line of the table of targets: its name, its goal, and the figure that one build reached.
type Target = (&'static str, &'static str, Option<f64>);

/// Computes the lines of one table of targets for a build.
type Targets = fn(&Run, &str) -> Vec<Target>;

fn ratio(over: Option<f64>, under: Option<f64>) -> Option<f64> {
    Some(over? / under?)
}

impl Run {
    /// Computes the targets for one build. A figure is missing if one of its loads did not run.
    fn targets(&self, build: &str) -> Vec<Target> {
        let own = |load, nodes, figure| self.median(build, nodes, load, figure);
        let etcd = |load| self.median(ETCD, 3, load, RATE);
        let baseline = |load| self.median(self.builds.get(1)?, 3, load, CPU);
        let put = |nodes| own("put", nodes, CPU);
        let cpu = |load| own(load, 3, CPU);
        let against_etcd = |load| ratio(own(load, 3, RATE), etcd(load));
        vec![
            (
                "CPU of a put, 3 nodes / 1 node",
                "≤ 3",
                ratio(put(3), put(1)),
            ),
            (
                "CPU of a put, 6 nodes / 3 nodes",
                "≤ 1.5",
                ratio(put(6), put(3)),
            ),
            ("Puts per second / etcd", "≥ 3.5", against_etcd("put")),
            ("Gets per second / etcd", "≥ 4.5", against_etcd("get")),
            (
                "CPU per key of a batch / baseline",
                "≤ 0.5",
                ratio(cpu("batch"), baseline("batch")),
            ),
            (
                "CPU of a page / baseline",
                "≤ 0.5",
                ratio(cpu("page"), baseline("page")),
            ),
            (
                "CPU of a page in one group / baseline's page of a namespace",
                "≤ 0.1",
                ratio(cpu("group-page"), baseline("page")),
            ),
            (
                "Get at half load, p50 in ms",
                "< 1",
                own("half-get", 3, P50),
            ),
            (
                "Get at half load, p99 in ms",
                "< 10",
                own("half-get", 3, P99),
            ),
            (
                "Put at half load, p50 in ms",
                "< 5",
                own("half-put", 3, P50),
            ),
            (
                "Put at half load, p99 in ms",
                "< 10",
                own("half-put", 3, P99),
            ),
        ]
    }

    /// Computes the targets of strong namespaces for one build.
    fn strong_targets(&self, build: &str) -> Vec<Target> {
        let own = |load, nodes, figure| self.median(build, nodes, load, figure);
        let against =
            |load, figure| ratio(own(load, 3, figure), self.median(ETCD, 3, load, figure));
        let against_etcd = |load| against(load, RATE);
        let p99_against_etcd = |load| against(load, P99);
        vec![
            (
                "Strong puts per second / etcd",
                "≥ 3",
                against_etcd("strong-put"),
            ),
            (
                "Strong put, p99 / etcd",
                "< 1",
                p99_against_etcd("strong-put"),
            ),
            (
                "Linearizable gets per second / etcd",
                "≥ 4",
                against_etcd("strong-get"),
            ),
            (
                "Linearizable get, p99 / etcd",
                "< 1",
                p99_against_etcd("strong-get"),
            ),
            (
                "Compare-and-sets per second / etcd",
                "≥ 3",
                against_etcd("compare-and-set"),
            ),
            (
                "Compare-and-set, p99 / etcd",
                "< 1",
                p99_against_etcd("compare-and-set"),
            ),
            (
                "Strong puts / eventual puts per second, 1 node",
                "≥ 0.8",
                ratio(own("strong-put", 1, RATE), own("put", 1, RATE)),
            ),
        ]
    }

    /// Computes the targets of the client protocols for one build.
    fn client_targets(&self, build: &str) -> Vec<Target> {
        let rate = |system, nodes, load| self.median(system, nodes, load, RATE);
        let redis = |load, peer| ratio(rate(build, 1, load), rate(peer, 1, load));
        let own = |nodes, over, under| ratio(rate(build, nodes, over), rate(build, nodes, under));
        vec![
            ("GET / Valkey", "≥ 0.9", redis("redis-get", VALKEY)),
            ("SET / Valkey", "≥ 1.1", redis("redis-set", VALKEY)),
            ("SET / Kvrocks", "≥ 3", redis("redis-set", KVROCKS)),
            (
                "GET in pipelines of 16 / Valkey",
                "≥ 1",
                redis("redis-get-16", VALKEY),
            ),
            (
                "SET in pipelines of 16 / Valkey",
                "≥ 1.5",
                redis("redis-set-16", VALKEY),
            ),
            (
                "gRPC gets / HTTP gets",
                "≥ 0.8",
                own(1, "grpc-get", "http-get"),
            ),
            (
                "gRPC puts / HTTP puts",
                "≥ 0.8",
                own(1, "grpc-put", "http-put"),
            ),
            (
                "SDK gets on 6 nodes, routed by the ring / to any node",
                "≥ 1.25",
                own(6, "routed-get", "unrouted-get"),
            ),
            (
                "SDK puts on 6 nodes, routed by the ring / to any node",
                "≥ 1.25",
                own(6, "routed-put", "unrouted-put"),
            ),
            (
                "The same for gets at level `one`",
                "",
                own(6, "routed-get-one", "unrouted-get-one"),
            ),
        ]
    }

    fn median(&self, system: &str, nodes: usize, load: &str, figure: Figure) -> Option<f64> {
        let mut rows = self.rows.iter();
        let row = rows.find(|row| row.system == system && row.nodes == nodes && row.load == load);
        row.map(|row| row.median(figure))
    }

    /// Renders the targets for which the run has figures. Returns nothing if there are none.
    fn table_of_targets(&self, heading: &str, targets: Targets) -> String {
        let columns: Vec<_> = self
            .builds
            .iter()
            .map(|build| targets(self, build))
            .collect();
        let mut lines = String::new();
        for (line, (name, goal, reached)) in columns.first().into_iter().flatten().enumerate() {
            if reached.is_some() {
                let cells = columns.iter().map(|column| column[line].2.map(number));
                let cells: Vec<_> = cells.map(Option::unwrap_or_default).collect();
                let _ = writeln!(lines, "| {name} | {goal} | {} |", cells.join(" | "));
            }
        }
        if lines.is_empty() {
            return lines;
        }
        format!(
            "| {heading} | Target | {} |\n|---|---|{}\n{lines}\n",
            self.builds.join(" | "),
            "---|".repeat(self.builds.len())
        )
    }
}

impl Results for Run {
    const NAME: &'static str = "cluster";

    fn page(&self) -> String {
        self.page_of("Clusters", THREE_NODES, Self::targets)
    }
}

/// A run with loads on strong namespaces. It is recorded separately, so that either run can be
/// repeated without the other.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StrongRun(pub Run);

impl Results for StrongRun {
    const NAME: &'static str = "strong";

    fn page(&self) -> String {
        self.0
            .page_of("Strong namespaces", THREE_NODES, Run::strong_targets)
    }
}

/// A run that compares client protocols.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClientsRun(pub Run);

impl Results for ClientsRun {
    const NAME: &'static str = "clients";

    fn page(&self) -> String {
        let heading = "Requests per second on 1 node, unless stated";
        self.0
            .page_of("Client protocols", heading, Run::client_targets)
    }
}

impl Run {
    fn page_of(&self, title: &str, heading: &str, targets: Targets) -> String {
        let mut text = format!(
            "# {title}\n\nMedians of {} rounds of {} s, with {} connections and {} keys; {}.\n\n{}\
             | Load | System | Nodes | Per second | CPU µs each | p50 ms | p99 ms | Failed |\n\
             |---|---|---|---|---|---|---|---|\n",
            self.rounds,
            self.seconds,
            self.connections,
            self.keys,
            self.machine,
            self.table_of_targets(heading, targets)
        );
        for row in &self.rows {
            let figures = [RATE, CPU, P50, P99].map(|figure| number(row.median(figure)));
            let failed: u64 = row.rounds.iter().map(|sample| sample.failed).sum();
            let _ = writeln!(
                text,
                "| {} | {} | {} | {} | {failed} |",
                row.load,
                row.system,
                row.nodes,
                figures.join(" | ")
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(load: &str, system: &str, nodes: usize, cpu_us: &[f64]) -> Row {
        let sample = |&cpu_us| Sample {
            per_second: 1e6 / cpu_us,
            cpu_us,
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
    fn targets_are_ratios_of_medians_and_omit_loads_that_did_not_run() {
        let run = Run {
            machine: "a machine".into(),
            rounds: 3,
            seconds: 1,
            connections: 60,
            keys: 1000,
            builds: vec!["new".into(), "old".into()],
            rows: vec![
                row("put", "new", 1, &[40.0]),
                row("put", "new", 3, &[900.0, 100.0, 90.0]),
                row("put", ETCD, 3, &[400.0]),
                row("page", "old", 3, &[3000.0]),
                row("group-page", "new", 3, &[300.0]),
            ],
        };
        let page = run.page();
        for line in [
            "| CPU of a put, 3 nodes / 1 node | ≤ 3 | 2.50 |  |",
            "| Puts per second / etcd | ≥ 3.5 | 4.00 |  |",
            "page of a namespace | ≤ 0.1 | 0.10 |  |",
            "| put | new | 3 | 10.0k | 100 | 1.00 | 2.00 | 3 |",
        ] {
            assert!(page.contains(line), "{line} is not in {page}");
        }
        assert!(!page.contains("6 nodes"), "{page}");
    }
}
