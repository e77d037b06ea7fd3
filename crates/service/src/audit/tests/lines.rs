//! The fields of a line, their encoding, and the levels.

use ring::digest::{SHA256, digest};
use ringwood_api::error::{Code, Outcome};
use serde_json::{Value, json};

use super::{Folder, put, request};
use crate::ServiceError;
use crate::audit::chain::LINE_LEN_MAX;
use crate::audit::{Class, Entry, Level, Request};

/// Returns the line of an operation of `class` that `fill` completes.
fn line_of(class: Class, fill: impl FnOnce(Entry)) -> Value {
    let folder = Folder::new();
    let log = folder.open();
    fill(log.begin(&request(class)).unwrap().unwrap());
    log.close();
    let text = folder.text();
    assert!((text.bytes()).all(|byte| matches!(byte, b' '..=b'~' | b'\n')));
    assert_eq!(folder.verify().unwrap().last.seq, 3);
    folder.lines().swap_remove(1)
}

#[test]
fn line_has_the_documented_fields_and_hash() {
    let folder = Folder::new();
    folder.run(&["a"]);
    let (text, lines) = (folder.text(), folder.lines());
    let mut previous = "0".repeat(64);
    for (text, line) in text.lines().zip(&lines) {
        let (body, _) = text.rsplit_once(",\"hash\":").unwrap();
        let hash = digest(&SHA256, format!("{previous}{body}").as_bytes());
        previous = (hash.as_ref().iter().map(|byte| format!("{byte:02x}"))).collect();
        assert_eq!(line["hash"], previous);
        humantime::parse_rfc3339(line["time"].as_str().unwrap()).unwrap();
    }
    let expected = json!({
        "seq": 2, "time": lines[1]["time"], "principal": "app", "address": "192.0.2.7",
        "protocol": "http", "request_id": "r1", "operation": "put", "namespace": "default",
        "keys": ["a"], "outcome": "ok", "hash": lines[1]["hash"],
    });
    assert_eq!(lines[1], expected);
}

#[test]
fn audit_1_any_key_stays_printable_and_can_be_decoded() {
    let keys = [
        "a\n{\"seq\":3}\r\n",
        "\x1b[2J\x07\0\x7f",
        "\u{9b}31m\u{2028}\u{202e}é😀",
        "\\\",\"hash\":\"[",
        "",
    ];
    let line = line_of(Class::Read, |mut entry| {
        entry.key(b"\xff\n");
        keys.iter().for_each(|key| entry.key(key.as_bytes()));
        entry.key(b"\xfe");
        entry.range(Some(b"a\n"), Some(b"\xff"));
        entry.range(None, None);
        entry.prefix(b"p/");
        entry.target("\x1b]0;x\x07");
    });
    assert_eq!(line["keys"], json!(keys));
    assert_eq!(line["keys64"], json!(["_wo", "_g"]));
    let ranges = json!([{"start": "a\n", "end64": "_w"}, {}, {"prefix": "p/"}]);
    assert_eq!(line["ranges"], ranges);
    assert_eq!(line["target"], "\x1b]0;x\x07");
}

#[test]
fn audit_1_line_is_bounded_and_counts_omitted_keys() {
    let folder = Folder::new();
    let (log, huge) = (folder.open(), "\0é".repeat(1 << 18));
    let mut entry = log.begin_refusal(&Request {
        namespace: Some(&huge),
        ..request(Class::Write)
    });
    let largest_key = [1; ringwood_node::KEY_LEN_MAX];
    for key in [&largest_key, &largest_key, huge.as_bytes(), b"last"] {
        entry.key(key);
    }
    entry.prefix(huge.as_bytes());
    entry.target(&huge);
    drop((entry, log));
    assert!(folder.text().len() < LINE_LEN_MAX);
    let line = &folder.lines()[1];
    assert_eq!(line["keys"][0].as_str().unwrap().as_bytes(), largest_key);
    assert_eq!(line["keys"][1], "last");
    assert_eq!(line["keys_omitted"], 3);
    folder.verify().unwrap();
}

#[test]
fn outcome_is_true_and_omits_the_error_message() {
    use {Class::*, Outcome::*};
    for (class, code, outcome, expected) in [
        (Write, Code::DiskFull, NotApplied, "failed"),
        (Write, Code::DeadlineExceeded, Unknown, "unknown"),
        (Admin, Code::Internal, Applied, "applied"),
        (Read, Code::DeadlineExceeded, Unknown, "failed"),
        (Write, Code::Unauthorized, NotApplied, "denied"),
        (Write, Code::Unauthorized, Unknown, "unknown"),
    ] {
        let error = ServiceError::new(code, "quotes a value").with_outcome(outcome);
        let line = line_of(class, |entry| entry.finish(Some(&error)));
        assert_eq!(line["outcome"], expected);
        assert_eq!(line["code"], code.as_str());
        assert!(!line.to_string().contains("quotes"));
    }
    assert_eq!(line_of(Write, drop)["outcome"], "unknown");
    let line = line_of(Write, |mut entry| {
        entry.failed_items(2);
        entry.finish(None);
    });
    assert_eq!(line["outcome"], "partial");
    assert_eq!(line["failed_items"], 2);
}

#[test]
fn level_selects_classes_and_keeps_refusals() {
    let classes = [Class::Monitoring, Class::Read, Class::Write, Class::Admin];
    for (level, first) in [(Level::All, 0), (Level::Writes, 2), (Level::Admin, 3)] {
        let mut folder = Folder::new();
        folder.config.level = level;
        let log = folder.open();
        let is_logged = |class: &Class| log.begin(&request(*class)).unwrap().is_some();
        let logged: Vec<_> = classes.into_iter().filter(is_logged).collect();
        assert_eq!(logged, classes[first..]);
        drop(log.begin_refusal(&request(Class::Read)));
        log.begin_refusal(&request(Class::Read)).discard();
        log.close();
        assert_eq!(folder.lines().len(), logged.len() + 3);
    }
}

#[test]
fn audit_3_concurrent_entries_are_each_written_once() {
    let folder = Folder::new();
    let log = folder.open();
    std::thread::scope(|scope| {
        for thread in 0..4 {
            let log = &log;
            scope.spawn(move || (0..500).for_each(|n| put(log, &(thread * 500 + n).to_string())));
        }
    });
    log.close();
    let lines = folder.lines();
    let keys = lines.iter().filter_map(|line| line["keys"][0].as_str());
    let mut numbers: Vec<u32> = keys.map(|key| key.parse().unwrap()).collect();
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..2000));
    folder.verify().unwrap();
}
