//! `export csv` and `import csv` copy any bytes exactly, in every dialect.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use crate::support::Server;

/// Returns the entries of a namespace without their expiry times, and those times.
fn entries(server: &Server, namespace: &str) -> (Vec<Value>, Vec<Option<u64>>) {
    let lines = server.run(&["-n", namespace, "export", "ndjson"]).out;
    let split = |line| {
        let mut entry: Value = serde_json::from_str(line).unwrap();
        let expiry = entry.as_object_mut().unwrap().remove("expires_at");
        (entry, expiry.and_then(|at| at.as_u64()))
    };
    lines.lines().map(split).unzip()
}

#[test]
fn export_imports_back_byte_for_byte() {
    let (_directory, server) = Server::temporary();
    let texts = [
        "007",
        "=1+1",
        "'",
        "''a",
        " a ",
        "a,b;c\td",
        "\"",
        "a\r\nb",
        "a\nb",
        "a;=1",
        "key",
        "\u{feff}é",
        "\0",
    ];
    let samples = texts
        .map(str::as_bytes)
        .into_iter()
        .chain([&b"\xfb\xff"[..]]);
    let item = |bytes| {
        let (key, value) = (URL_SAFE_NO_PAD.encode(bytes), STANDARD.encode(bytes));
        json!({ "key64": key, "value": value, "encoding": "base64" }).to_string()
    };
    let mut items: String = samples.map(item).collect();
    items += r#"{"key":"typed","value":"","ttl":5000,"content_type":"text/csv; header=\"a,b\""}"#;
    let imported = server.run_with(&["import", "ndjson"], items.as_bytes());
    imported.assert_exit(0, "15 items");
    let (expected, deadlines) = entries(&server, "default");
    for (namespace, flag) in [
        ("a", "--delimiter=comma"),
        ("b", "--delimiter=;"),
        ("c", "--delimiter=tab"),
        ("d", "--verbatim"),
    ] {
        let table = server.run(&["export", "csv", flag]).out;
        assert_eq!(server.run(&["namespace", "create", namespace]).code, 0);
        let imported = server.run_with(&["-n", namespace, "import", "csv"], table.as_bytes());
        imported.assert_ok();
        let (copied, copied_deadlines) = entries(&server, namespace);
        assert_eq!(copied, expected, "{table}");
        assert_eq!(copied_deadlines, deadlines, "{table}");
    }
}
