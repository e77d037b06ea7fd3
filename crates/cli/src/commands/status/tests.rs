//! Tests of the status page in every server state, at 80 and 120 columns.

mod audit;
mod backups;
mod cluster;
mod encryption;
mod tls;

use std::time::{Duration, Instant};

use ringwood_admin::findings::Samples;
use ringwood_api::json::{CheckpointState, ClusterReply, NodeReply, NodeRow, NodeState, Progress};
use ringwood_cli_core::ui::terminal::Style;

use super::reading::Cluster;
use super::*;

const NOW_MS: u64 = 1_767_225_600_000;

/// Metrics of a server under load.
const BUSY: &str = r#"
ringwood_http_requests_total{operation="raw_put",status="2xx"} 1203332
ringwood_http_requests_total{operation="put",status="2xx"} 8
ringwood_http_requests_total{operation="raw_get",status="2xx"} 22222222
ringwood_http_requests_total{operation="raw_get",status="4xx"} 40
ringwood_http_requests_total{operation="scan",status="2xx"} 12
ringwood_http_requests_total{operation="scan",status="5xx"} 3
ringwood_http_requests_total{operation="readyz",status="2xx"} 99
ringwood_http_request_duration_seconds_bucket{operation="raw_get",le="0.000064"} 20000000
ringwood_http_request_duration_seconds_bucket{operation="raw_get",le="0.000512"} 22222262
ringwood_http_request_duration_seconds_bucket{operation="raw_get",le="+Inf"} 22222262
ringwood_http_request_duration_seconds_bucket{operation="raw_put",le="0.001024"} 600000
ringwood_http_request_duration_seconds_bucket{operation="raw_put",le="0.008192"} 1203340
ringwood_http_request_duration_seconds_bucket{operation="raw_put",le="+Inf"} 1203340
ringwood_http_connections 41
ringwood_http_requests_at_work 3
ringwood_memory_bytes{consumer="memtables"} 41943040
ringwood_memory_bytes{consumer="open_tables"} 1048576
ringwood_memory_bytes{consumer="cache"} 157286400
ringwood_memory_budget_bytes 536870912
ringwood_cache_hits_total 982
ringwood_cache_misses_total 18
ringwood_disk_available_bytes 33285996544
ringwood_log_segments 3
ringwood_log_disk_bytes 201326592
ringwood_log_sync_duration_seconds_bucket{le="0.000400"} 500
ringwood_log_sync_duration_seconds_bucket{le="0.003200"} 1000
ringwood_log_sync_duration_seconds_bucket{le="+Inf"} 1000
ringwood_memtable_bytes{keyspace="data"} 11403776
ringwood_memtable_entries{keyspace="data"} 9000
ringwood_table_entries{keyspace="data"} 1194332
ringwood_compaction_debt_bytes{keyspace="data"} 125829120
ringwood_tables{keyspace="system",level="0"} 1
ringwood_tables{keyspace="data",level="0"} 2
ringwood_tables{keyspace="data",level="1"} 1
ringwood_tables{keyspace="data",level="2"} 0
ringwood_tables{keyspace="data",level="3"} 21
ringwood_table_bytes{keyspace="data",level="0"} 12582912
ringwood_table_bytes{keyspace="data",level="1"} 62914560
ringwood_table_bytes{keyspace="data",level="2"} 0
ringwood_table_bytes{keyspace="data",level="3"} 1342177280
"#;

fn reading(state: NodeState, metrics: &str) -> Reading {
    let mut reading = Reading {
        url: "http://127.0.0.1:7400".to_owned(),
        ready: true,
        node: NodeReply {
            node: "this".to_owned(),
            version: "0.1.0".to_owned(),
            data_dir: "/var/lib/ringwood".into(),
            state,
            state_since: NOW_MS - 11_520_000,
            failure: (state == NodeState::Failed).then(|| "write 000012.log: I/O error".to_owned()),
            started_at: NOW_MS - 99_000_000,
            ..NodeReply::default()
        },
        namespaces: ["default", "pets"].map(str::to_owned).to_vec(),
        cluster: Cluster::default(),
        members: Vec::new(),
        backups: None,
        trash: None,
        standbys: Vec::new(),
        findings: Vec::new(),
        metrics: Samples::default(),
        size: None,
        at: Instant::now(),
        unix_ms: NOW_MS,
    };
    reading.metrics.read(metrics);
    reading
}

fn page(now: &Reading, before: Option<&Reading>, width: usize) -> Vec<String> {
    let now = &mut now.clone();
    now.derive_findings();
    let figures = Figures::of(now, before);
    let lines = page::lines(now, &figures, &warnings::select(now, before), width);
    for line in &lines {
        assert!(
            line.width() <= width,
            "{} > {width}: {line:?}",
            line.width()
        );
        assert!(!line.render(false).contains('\x1b'), "{line:?}");
    }
    lines.iter().map(|line| line.render(false)).collect()
}

/// Renders the page as one unwrapped line.
fn text(now: &Reading, before: Option<&Reading>, width: usize) -> String {
    let lines = page(now, before, width);
    let words = lines.iter().flat_map(|line| line.split_whitespace());
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_busy_server_fits_80_columns() {
    let expected = "\
ready since 2025-12-31 20:48 UTC (3 h 12 min), nothing needs attention
ringwood 0.1.0 at http://127.0.0.1:7400, data in /var/lib/ringwood

requests     per second        p50        p99     failed          total
  get                 –      36 µs     467 µs          0     22,222,262
  put                 –     1.0 ms     8.0 ms          0      1,203,340
  scan                –          –          –          3             15

data        at most 1,203,332 keys, 1.3 GiB, in 2 namespaces: default, pets
disk        1.5 GiB used: 1.3 GiB of tables, 192 MiB of log, 31.0 GiB free
memory      [######----------] 191 MiB of 512 MiB: cache 150 MiB, memtables
                               40.0 MiB
cache       98.2 % hit rate
levels      L0 12.0 MiB in 2 tables, L1 60.0 MiB in 1 table, L3 1.2 GiB in 21
            tables; 120 MiB of compaction debt
log         192 MiB in 3 segments; sync p50 400 µs, p99 3.1 ms
clients     41 connections, 3 requests in flight

Latencies and hit rate are measured since the server started.";
    let found = page(&reading(NodeState::Ready, BUSY), None, 80).join("\n");
    assert_eq!(found, expected, "\n{found}");
}

#[test]
fn strong_keys_count_as_data_and_their_logs_only_as_disk_space() {
    let metrics = r#"
ringwood_http_requests_total{operation="txn",status="2xx"} 77
ringwood_table_entries{keyspace="strong"} 500
ringwood_table_entries{keyspace="strong-log"} 900
ringwood_tables{keyspace="strong",level="0"} 1
ringwood_tables{keyspace="strong-log",level="0"} 2
ringwood_table_bytes{keyspace="strong",level="0"} 1048576
ringwood_table_bytes{keyspace="strong-log",level="0"} 2097152
"#;
    let mut now = reading(NodeState::Ready, metrics);
    now.cluster.summary.shards.count = 7;
    let page = text(&now, None, 80);
    for expected in [
        "shards 7 strong shards",
        "txn – – – 0 77",
        "at most 500 keys, 1.0 MiB",
        "3.0 MiB of tables",
        "L0 3.0 MiB in 3 tables",
    ] {
        assert!(page.contains(expected), "{expected} is missing in {page}");
    }
}

#[test]
fn a_wide_terminal_is_used() {
    let lines = page(&reading(NodeState::Ready, BUSY), None, 120);
    assert!(
        lines.iter().any(|line| line.contains("p99.9")),
        "{lines:#?}"
    );
    assert!(lines.len() < page(&reading(NodeState::Ready, BUSY), None, 80).len());
}

#[test]
fn rates_and_latencies_lie_between_two_readings() {
    let before = reading(NodeState::Ready, BUSY);
    let later = BUSY
        .replace("status=\"2xx\"} 22222222", "status=\"2xx\"} 22222322")
        .replace("le=\"0.000512\"} 22222262", "le=\"0.000512\"} 22222362")
        .replace("le=\"+Inf\"} 22222262", "le=\"+Inf\"} 22222362");
    let mut now = reading(NodeState::Ready, &later);
    now.at = before.at + Duration::from_secs(2);
    let lines = page(&now, Some(&before), 80);
    let get = lines.iter().find(|line| line.starts_with("  get")).unwrap();
    let cells: Vec<_> = get.split_whitespace().collect();
    // All 100 new requests took between 64 µs and 512 µs.
    assert_eq!(
        cells,
        ["get", "50", "288", "µs", "508", "µs", "0", "22,222,362"]
    );
    let put = lines.iter().find(|line| line.starts_with("  put")).unwrap();
    assert!(
        put.split_whitespace()
            .eq(["put", "0", "–", "–", "0", "1,203,340"]),
        "{put}"
    );
    assert!(text(&now, Some(&before), 80).contains("over the last 2.0 s"));
    // A restart resets the counters.
    let mut other = before.clone();
    other.node.started_at -= 1;
    assert!(text(&now, Some(&other), 80).contains("since the server started"));
}

#[test]
fn missing_metrics_show_placeholders() {
    for metrics in ["", "ringwood_http_connections 1\n"] {
        for width in [80, 120] {
            let page = text(&reading(NodeState::Ready, metrics), None, width);
            for expected in [
                "no requests yet",
                "no keys yet",
                "no tables yet",
                "no table reads yet",
            ] {
                assert!(page.contains(expected), "{expected} is missing in {page}");
            }
            assert!(!page.contains("NaN") && !page.contains("inf"), "{page}");
        }
    }
}

#[test]
fn every_state_is_the_first_line_in_words() {
    for width in [80, 120] {
        for (state, first, action) in [
            (
                NodeState::Ready,
                "ready since 2025-12-31 20:48 UTC (3 h 12 min), nothing needs attention",
                "",
            ),
            (
                NodeState::DiskFull,
                "THE DISK IS FULL for 3 h 12 min: puts are rejected; reads and deletes still work",
                "Delete keys or free disk space",
            ),
            (
                NodeState::Failed,
                "THE STORE FAILED 3 h 12 min ago: writes are rejected; reads still work",
                "The store failed with a disk error: write 000012.log: I/O error. Check the disk",
            ),
            (
                NodeState::Waiting,
                "WAITING FOR OTHER MEMBERS for 3 h 12 min: this node serves once enough respond",
                "",
            ),
            (
                NodeState::Stopping,
                "stopping for 3 h 12 min: finishing the requests in flight",
                "",
            ),
            (NodeState::Unknown, "serving", ""),
        ] {
            let now = reading(state, BUSY);
            let lines = page(&now, None, width);
            assert!(lines[0].starts_with(first), "{}", lines[0]);
            assert!(text(&now, None, width).contains(action), "{lines:#?}");
        }
    }
    let url = "http://127.0.0.1:7400".to_owned();
    let error = format!("cannot reach {url}: connection refused");
    let lines = page::unreachable(&url, &error, 80);
    assert!(lines.iter().all(|line| line.width() <= 80));
    assert_eq!(
        lines[0].render(false),
        "NO RESPONSE from http://127.0.0.1:7400"
    );
}

#[test]
fn nearly_full_warning_scales_with_the_disk() {
    let with_free = |free: u64| {
        let more = format!("{BUSY}ringwood_disk_available_bytes {free}\n");
        text(&reading(NodeState::Ready, &more), None, 80).contains("nearly full")
    };
    // The store uses 1.5 GiB and reserves an eighth of its space, so puts fail below 0.2 GiB free.
    assert!(with_free(480 << 20));
    assert!(!with_free(520 << 20));
    // A small, nearly empty disk causes no warning, regardless of the memory budget.
    let small = "ringwood_memory_budget_bytes 536870912\nringwood_disk_available_bytes 18000000\n";
    let page = text(&reading(NodeState::Ready, small), None, 80);
    assert!(!page.contains("nearly full"), "{page}");
}

#[test]
fn warnings_include_an_action() {
    let before = reading(NodeState::Ready, BUSY);
    for (more, message, action) in [
        (
            "ringwood_damaged_tables 2\n",
            "is corrupt. Files affected: 2",
            "ringwood verify /var/lib/ringwood",
        ),
        (
            "ringwood_disk_available_bytes 1000\n",
            "nearly full: 1000 B",
            "Keep at least 386 MiB",
        ),
        (
            "ringwood_write_stalls_total 7\n",
            "7 writes were stalled",
            "storage.background_rate",
        ),
        (
            "ringwood_job_failures_total 1\n",
            "1 background jobs",
            "log for the cause",
        ),
        (
            "ringwood_http_errors_total{code=\"OVERLOADED\"} 4\n",
            "4 requests were rejected",
            "limits.requests",
        ),
        (
            "ringwood_clock_held_back_seconds 315360000.000\n",
            "clock jumped ahead by 3650 d",
            "Correct the clock",
        ),
        (
            "ringwood_clock_unconfirmed_seconds 315360000\n",
            "nothing had been written for 3650 d",
            "If the clock is wrong",
        ),
        (
            "ringwood_clock_behind_seconds 315360000.000\n",
            "clock is 3650 d",
            "ringwood reset-clock /var/lib/ringwood",
        ),
        (
            "ringwood_cluster_clock_behind_seconds 90.000\n",
            "clock is 1 min 30 s behind most peers",
            "NTP",
        ),
        (
            "ringwood_puts_over_quota_total 9\n",
            "9 requests were rejected",
            "ringwood namespace set",
        ),
    ] {
        let now = reading(NodeState::Ready, &format!("{BUSY}{more}"));
        for width in [80, 120] {
            let page = text(&now, Some(&before), width);
            assert!(page.contains(message) && page.contains(action), "{page}");
            assert!(!page.contains("nothing needs attention"), "{page}");
        }
    }
}

#[test]
fn long_names_break_and_metrics_are_cut() {
    let mut now = reading(NodeState::Ready, BUSY);
    now.node.data_dir = format!("/srv/{}", "漢字/".repeat(60)).into();
    now.namespaces = (0..50)
        .map(|n| format!("{}-{n}", "tenant".repeat(8)))
        .collect();
    now.node.checkpoint = Some(CheckpointState {
        bytes: 1 << 30,
        bytes_done: 1 << 29,
        ..CheckpointState::default()
    });
    for width in [20, 80, 120] {
        assert!(text(&now, None, width).contains("512 MiB of 1.0 GiB"));
        let metrics = page::metrics(&now, width);
        assert!(metrics.iter().all(|line| line.width() <= width));
        assert!(metrics.len() > 20, "only zero metrics are omitted");
    }
    let colours = Line::new().with(Style::Bad, "x").render(true);
    assert_eq!(colours, "\x1b[1;31mx\x1b[0m");
}

#[test]
fn unhealthy_nodes_are_listed_first() {
    let member = |name: &str, state: &str, why: &str| NodeRow {
        name: name.to_owned(),
        state: state.to_owned(),
        why: why.to_owned(),
        since: Some(NOW_MS - 42_000),
        partitions: 154,
        votes: name == "n1",
        ..NodeRow::default()
    };
    let mut now = reading(NodeState::Ready, BUSY);
    now.cluster.summary = ClusterReply {
        replicas: 3,
        partitions: 256,
        ..ClusterReply::default()
    };
    now.members = vec![
        member("n1", "healthy", "it answered a probe"),
        member("n2", "healthy", ""),
        member("n3", "removed", ""),
    ];
    let lines = page(&now, None, 80);
    let expected = [
        "cluster     2 nodes, all healthy, 3 replicas",
        "  n1        healthy     154 partitions  voter  for 42 s",
        "  n2        healthy     154 partitions         for 42 s",
    ];
    assert_eq!(lines[3..6], expected, "{lines:#?}");
    now.cluster.summary.partitions_under_replicated = 154;
    now.cluster.summary.moves = 7;
    now.members[1] = member("n2", "down", "silent for 35.0 s, says n1");
    let lines = page(&now, None, 120);
    let expected = [
        "cluster     1 of 2 nodes are healthy, 154 of 256 partitions have fewer than 3 replicas",
        "            7 to move",
        "  n2        down        154 partitions         for 42 s: silent for 35.0 s, says n1",
    ];
    let at = lines.iter().position(|line| line.starts_with("cluster"));
    assert_eq!(lines[at.unwrap()..][..3], expected, "{lines:#?}");
    page(&now, None, 80);
    assert!(!text(&now, None, 80).contains("accept-loss"));
    now.members[0].trouble = Some("its disk is full".to_owned());
    now.members[0].id = "another".to_owned();
    now.cluster.summary.keys_disputed = 2;
    now.cluster.progress = Some(Progress {
        bytes_left: Some(600 << 20),
        bytes_per_second: 20 << 20,
        seconds_left: Some(30),
        ..Progress::default()
    });
    let expected = text(&now, None, 120);
    for part in [
        "n1 is reachable, but its disk is full.",
        "n1 degraded",
        "cannot resolve: 2.",
        "MiB/s, about 600 MiB and 30 s left",
    ] {
        assert!(expected.contains(part), "{part}: {expected}");
    }
    now.cluster.summary.partitions_stuck = 49;
    let expected = text(&now, None, 80);
    assert!(
        expected.contains("49 of 256 partitions lost too many replicas")
            && expected.contains("`ringwood cluster accept-loss`"),
        "{expected}"
    );
}
