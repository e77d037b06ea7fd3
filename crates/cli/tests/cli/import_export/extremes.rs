//! Data at the limits, and text that is dangerous in a spreadsheet, survives an export and an import.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use crate::cluster::{is_replicated, start_nodes, wait_until};
use crate::support::Server;

pub(super) fn succeed(server: &Server, line: &str, input: &str) -> String {
    let ran = server.run_with(&Vec::from_iter(line.split(' ')), input.as_bytes());
    assert_eq!(ran.code, 0, "{line}: {:.2000}", ran.err);
    ran.out
}

/// Stores `items`, copies them to another namespace through a file of `format`, and returns the file.
fn round_trip(settings: &[&str], mode: &str, format: &str, items: &Value) -> String {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_with(&directory.path().join("data"), settings);
    let run = |line: &str, input: &str| succeed(&server, line, input);
    for name in ["a", "b"] {
        run(&format!("namespace create {name} --mode {mode}"), "");
    }
    run("-n a import ndjson --encoding utf8", &items.to_string());
    let file = run(&format!("-n a export {format}"), "");
    run(&format!("-n b import {format}"), &file);
    assert!(run("-n a export ndjson", "") == run("-n b export ndjson", ""));
    file
}

fn count_elements(file: &str) -> usize {
    file.matches(r#""value":"#).count()
}

#[test]
#[ignore = "slow"]
fn list_of_1000_elements_of_10_kb_is_copied() {
    let part = |offset: usize| {
        let elements = (offset..offset + 50).map(|at| json!({"value": format!("{at:010000}")}));
        json!({"key": "k", "type": "list", "offset": offset, "elements": Value::from_iter(elements)})
    };
    let parts = (0..1000).step_by(50).map(part).collect();
    assert_eq!(
        count_elements(&round_trip(&[], "strong", "ndjson", &parts)),
        1000
    );
}

#[test]
#[ignore = "slow"]
fn parts_and_elements_above_the_size_of_a_batch_are_copied() {
    let text = |at: usize| (at % 5).to_string().repeat(100_000);
    let of_type = |kind: &str, element: &dyn Fn(usize) -> Value| {
        let elements = Value::from_iter((0..8).map(element));
        json!({"key": kind, "type": kind, "elements": elements})
    };
    let items = json!([
        of_type("hash", &|at| json!({"field": text(at), "value": text(at)})),
        of_type("set", &|at| json!({"value": text(at)})),
        of_type("zset", &|at| json!({"value": text(at), "score": "5e-324"})),
    ]);
    let settings = [
        "--set=limits.value_len=100000",
        "--set=limits.batch_len=200000",
    ];
    assert_eq!(
        count_elements(&round_trip(&settings, "strong", "ndjson", &items)),
        15
    );
}

#[test]
#[ignore = "slow"]
fn element_above_the_results_of_a_transaction_is_copied() {
    let items = json!({"key": "k", "type": "list", "elements": [{"value": "x".repeat(8 << 20)}]});
    let settings = [
        "--set=limits.value_len=8MiB",
        "--set=storage.log_segment_len=40MiB",
    ];
    assert_eq!(
        count_elements(&round_trip(&settings, "strong", "ndjson", &items)),
        1
    );
}

#[test]
#[ignore = "slow"]
fn longest_keys_are_copied_with_values_of_every_kind() {
    let key = |byte: u8| URL_SAFE_NO_PAD.encode(vec![byte; 64 << 10]);
    let items = [
        json!({"key64": key(0), "value": ""}),
        json!({"key64": key(0xfe), "value": "x".repeat(2 << 20)}),
        json!({"key64": key(0xff), "type": "set", "elements": [{"value": ""}]}),
    ];
    // Every page ends with a cursor that contains its key.
    let settings = ["--set=limits.page_items=1"];
    for (mode, items, lines) in [("eventual", &items[..2], 4), ("strong", &items[..], 5)] {
        assert_eq!(
            round_trip(&settings, mode, "ndjson", &json!(items))
                .lines()
                .count(),
            lines
        );
    }
}

#[test]
fn csv_has_no_formula_after_a_line_break_or_in_a_content_type() {
    let items = json!([
        {"key": "note", "value": "Sum:\n=1+1\nend"},
        {"key": "a\n=1", "value": "x", "content_type": "text/%41"},
        {"key": "padded", "value": "x", "content_type": " a "},
        {"key": "typed", "value": "=1", "content_type": "text/plain;=1+1;%41"},
    ]);
    let file = round_trip(&[], "eventual", "csv", &items);
    assert!(
        !file
            .split([',', ';', '\n'])
            .any(|cell| cell.starts_with('=')),
        "{file}"
    );
}

#[test]
#[ignore = "slow"]
fn expiry_beyond_the_longest_ttl_is_copied() {
    let (year_9999, latest) = (253_402_300_799_000_u64, i64::MAX);
    let long = "v".repeat(70_000);
    let items = [
        json!({"key": "licence", "value": "v", "expires_at": year_9999}),
        json!({"key": "latest", "value": "v", "expires_at": latest}),
        json!({"key": "large", "value": long, "expires_at": year_9999}),
        json!({"key": "set", "type": "set", "elements": [{"value": "v"}], "expires_at": latest}),
    ];
    let settings = [
        "--set=limits.value_len=65536",
        "--set=limits.object_len=16MiB",
    ];
    for (mode, format, count) in [
        ("eventual", "csv", 2),
        ("eventual", "ndjson", 3),
        ("strong", "ndjson", 4),
    ] {
        let file = round_trip(&settings, mode, format, &json!(items[..count]));
        assert!(file.contains(&year_9999.to_string()) && file.contains(&latest.to_string()));
    }

    let (directory, server) = Server::temporary();
    let run = |line: &str| succeed(&server, line, "");
    run("namespace create a --mode strong");
    let words = ["-n", "a", "import", "ndjson", "--encoding", "utf8"];
    let imported = server.run_with(&words, json!(items).to_string().as_bytes());
    imported.assert_exit(0, "after the year 9999");
    let file = directory.path().join("dump.rdb");
    run(&format!("-n a export rdb {}", file.display()));
    run(&format!("import rdb {}", file.display()));
    assert!(run("-n a export ndjson") == run("-n redis export ndjson"));
}

#[test]
#[ignore = "slow"]
fn export_reads_one_replica_only_on_request() {
    let directory = tempfile::tempdir().unwrap();
    let [first, mut second, mut third] = start_nodes(directory.path(), "8", &[]);
    wait_until("all nodes have replicas", || is_replicated(&first));
    succeed(&first, "namespace set default --read-consistency one", "");
    second.kill();
    third.kill();
    succeed(&first, "--consistency one export ndjson", "");
    assert_eq!(
        first
            .run(&["export", "ndjson", "--give-up-after", "1s"])
            .code,
        5
    );
}
