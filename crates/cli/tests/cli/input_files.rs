//! `import ndjson` and `batch` read JSON as people and their tools save it.

use std::fs;

use serde_json::json;

use crate::support::{Ran, Server, run};

/// Encodes text as Windows PowerShell saves it.
pub(crate) fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{text}");
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[track_caller]
pub(crate) fn assert_reports(ran: &Ran, code: i32, phrases: &[&str]) {
    assert_eq!(ran.code, code, "{ran:?}");
    for phrase in phrases {
        assert!(ran.err.contains(phrase), "{phrase}: {ran:?}");
    }
}

/// Each command that reads JSON items, and the field that its puts need.
const READERS: [(&[&str], &str); 2] = [(&["import", "ndjson"], ""), (&["batch"], r#""op":"put","#)];

#[test]
fn items_are_read_in_every_common_encoding_and_layout() {
    let (_directory, server) = Server::temporary();
    let forms: [fn(String) -> Vec<u8>; 5] = [
        |item| format!("\u{feff}{item}\n").into(),
        |item| utf16(&format!("{item}\r\n")),
        |item| format!("[\n  {item}\n]\n").into(),
        |item| item.replace(',', ",\r\n  ").into(),
        |item| item.replace("utf8", "utf-8").into(),
    ];
    for (command, op) in READERS {
        for (number, form) in forms.iter().enumerate() {
            let key = format!("{}/{number}", command[0]);
            let item = format!(r#"{{{op}"key":"{key}","value":"Zoë","encoding":"utf8"}}"#);
            let ran = server.run_with(command, &form(item));
            assert!(
                ran.code == 0 && !ran.err.contains("warning"),
                "{key}: {ran:?}"
            );
            assert_eq!(server.run(&["get", &key]).out, "Zoë", "{key}");
        }
    }
}

#[test]
fn assumed_base64_is_announced_once_and_can_be_overridden() {
    let (_directory, server) = Server::temporary();
    for (command, op) in READERS {
        let items = format!("{{{op}\"key\":\"k\",\"value\":\"ZG9uZQ==\"}}\n").repeat(2);
        for (flags, warnings, stored) in [
            (&[][..], 1, "done"),
            (&["--encoding", "utf8"], 0, "ZG9uZQ=="),
            (&["--encoding", "base64"], 0, "done"),
        ] {
            let ran = server.run_with(&[command, flags].concat(), items.as_bytes());
            let found = ran.err.matches("`--encoding utf8`").count();
            assert_eq!((ran.code, found), (0, warnings), "{ran:?}");
            assert_eq!(server.run(&["get", "k"]).out, stored);
        }
    }
    let exported = server.run(&["export", "ndjson"]).out;
    let imported = server.run_with(&["import", "ndjson"], exported.as_bytes());
    assert!(
        imported.code == 0 && !imported.err.contains("warning"),
        "{imported:?}"
    );
}

#[test]
fn value_that_is_not_a_string_is_stored_as_its_json_text() {
    let (_directory, server) = Server::temporary();
    let object = r#"{"z":1.50,"a":[123456789012345678901234567890,"x y"]}"#;
    for (command, op) in READERS {
        for value in [object, "7"] {
            let item = format!(r#"{{{op}"value":{},"key":"k"}}"#, value.replace(':', ": "));
            assert_reports(&server.run_with(command, item.as_bytes()), 0, &[]);
            let stored = server.run(&["-o", "json", "get", "k"]).json();
            assert_eq!(stored["value"], value);
            assert_eq!(stored["content_type"], "application/json");
        }
    }
}

#[test]
fn whole_number_may_be_quoted_or_have_a_point() {
    let (_directory, server) = Server::temporary();
    for (command, fields) in [
        (&["batch"][..], r#""op":"put","key":"a","ttl":"6000""#),
        (&["import", "ndjson"], r#""key":"b","ttl":6000.0"#),
        (
            &["import", "ndjson"],
            r#""key":"c","expires_at":4102444800000.0"#,
        ),
    ] {
        let item = format!(r#"{{{fields},"value":""}}"#);
        assert_reports(&server.run_with(command, item.as_bytes()), 0, &[]);
    }
    let exported = server.run(&["export", "ndjson"]).out;
    assert_eq!(exported.matches("expires_at").count(), 3, "{exported}");
}

#[test]
fn invalid_item_is_reported_with_its_line_and_cause() {
    let (_directory, server) = Server::temporary();
    for (bad, why) in [
        (
            &br#"{"key":"a","value":"","expires_at":"2030-01-01"}"#[..],
            "milliseconds",
        ),
        (b"{\"key\":\"caf\xe9\"}", "is not UTF-8"),
        (br#"{"key":"a","value":"two words"}"#, "--encoding utf8"),
        (br#"{"key":"a","value":null}"#, "`value` is missing"),
        (br#"{"value":""}"#, "`key` is missing"),
        (br#"{"key":"a","key64":"YQ","value":""}"#, "both set"),
        (br#"{"key":"a","value":"","encoding":"hex"}"#, "`hex`"),
        (br#"{"key":"a","value":{},"tll":5}"#, "unknown field `tll`"),
        (
            br#"{"key":"a","ttl":5,"values":[{"value":""}]}"#,
            "not beside it",
        ),
        (br#"["a",null,"YQ=="]"#, "expected a JSON object"),
    ] {
        let input = [&b"{\"key\":\"k\",\"value\":\"\"}\n\n"[..], bad].concat();
        let ran = server.run_with(&["import", "ndjson"], &input);
        assert_reports(&ran, 6, &["line 3: ", why, "1 item,"]);
    }
    let table = server.run_with(&["import", "ndjson"], b"key,value\na,b\n");
    assert_reports(&table, 6, &["\"key,value\"", "`ringwood import csv`"]);
    let compressed = server.run_with(&["import", "ndjson"], b"\x1f\x8b\x08\0");
    assert_reports(&compressed, 2, &["decompress"]);
}

#[test]
fn newest_sibling_wins_in_a_last_write_wins_namespace() {
    let (_directory, server) = Server::temporary();
    let item = br#"{"key":"k","values":[{"value":"Yg==","version":"2"},{"value":"YQ=="}]}"#;
    assert_reports(&server.run_with(&["import", "ndjson"], item), 0, &[]);
    assert_eq!(server.run(&["get", "k"]).out, "b");
}

#[test]
fn batch_refuses_fields_beside_its_items() {
    let (_directory, server) = Server::temporary();
    let body = br#"{"items":[{"op":"put","key":"a","value":"test"}],"ttl":60}"#;
    assert_reports(
        &server.run_with(&["batch"], body),
        2,
        &["unknown field `ttl`"],
    );
    assert_eq!(server.run(&["get", "a"]).code, 3);
}

#[test]
fn batch_runs_the_items_before_an_invalid_one_and_names_its_line() {
    let (_directory, server) = Server::temporary();
    let put = r#"{"op":"put","key":"a","value":""}"#;
    let bad = r#"{"op":"put","key":"b","value":"","tll":1}"#;
    for input in [
        format!("{put}\n{put}\n{bad}\n{put}\n"),
        format!("{{\"items\":\n[{put},{put},\n{bad},\n{put}]}}"),
    ] {
        let ran = server.run_with(&["batch"], input.as_bytes());
        assert_reports(&ran, 6, &["line 3: unknown field `tll`", "2 succeeded"]);
    }
}

#[test]
fn import_resumes_after_the_file_was_corrected_and_saved_in_another_encoding() {
    let (directory, server) = Server::temporary();
    let (file, journal) = (directory.path().join("a.json"), directory.path().join("j"));
    let import = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        let command = ["-o", "json", "import", "ndjson", "--journal"];
        run(server.command(&command).args([&journal, &file]))
    };
    let counts = |ran: Ran| json!([ran.code, ran.json()["done_before"], ran.json()["done"]]);
    let item = |key: &str| format!(r#"{{"key":"{key}","value":""}}"#);
    let (a, b, c) = (item("a"), item("b"), item("c"));
    let broken = utf16(&format!("[\r\n    {a},\r\n    {b},\r\n    oops]"));
    assert_eq!(counts(import(&broken)), json!([6, 0, 2]));
    assert_eq!(
        counts(import(format!("[{a},{b},{c}]").as_bytes())),
        json!([0, 2, 1])
    );

    assert_eq!(import(&broken).code, 6);
    let as_text = ["import", "ndjson", "--encoding", "utf8", "--journal"];
    let as_text = run(server.command(&as_text).args([&journal, &file]));
    assert_reports(&as_text, 1, &["another transfer"]);
    assert_reports(&import(a.as_bytes()), 1, &["fewer items than its journal"]);

    // A journal of release 0.3.0 counts lines, including the empty ones.
    let what = format!("import ndjson of {}", file.display());
    let old = json!({ "what": what, "offset": a.len() + 2, "last_key": null, "items": 2 });
    fs::write(&journal, old.to_string()).unwrap();
    let resumed = import(format!("{a}\n\n{b}\n{c}\n").as_bytes());
    assert_eq!(counts(resumed), json!([0, 2, 2]));
}
