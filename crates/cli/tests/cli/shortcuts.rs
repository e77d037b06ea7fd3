//! The convenience commands, such as deleting by prefix.

mod everyday;

use serde_json::json;

use crate::client::proxy::{JSON, Proxy, response};
use crate::support::{Server, at_terminal, run};

/// Limits that make a few keys span several pages and batches.
const SMALL_PAGES: &[&str] = &[
    "--set",
    "limits.page_items=10",
    "--set",
    "limits.batch_items=4",
];

/// Stores `count` keys under `a/`, the last of which is not UTF-8, and the key `b`.
fn fill(server: &Server, namespace: &str, count: usize) {
    let put = |field: &str, key: &str| json!({ "op": "put", field: key, "value": "" }).to_string();
    let mut items: String = (1..count).map(|n| put("key", &format!("a/{n}"))).collect();
    items += &(put("key64", "YS__") + &put("key", "b"));
    let ran = server.run_with(&["-n", namespace, "batch"], items.as_bytes());
    assert_eq!(ran.code, 0, "{ran:?}");
}

#[test]
fn delete_by_prefix_needs_confirmation_and_reports_the_count() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_with(directory.path(), SMALL_PAGES);
    fill(&server, "default", 25);
    for refused in [
        &["delete"][..],
        &["delete", "--prefix", "a/"],
        &["delete", "--all"],
        &["delete", "--prefix", "", "--yes"],
        &["delete", "b", "--prefix", "a/", "--yes"],
    ] {
        assert_eq!(server.run(refused).code, 2, "{refused:?}");
    }
    let delete = |answer| at_terminal(server.command(&["delete", "--prefix", "a/"]), answer);
    let (code, screen) = delete("n\n");
    assert_eq!(code, 1, "{screen}");
    assert!(screen.contains("delete 25 keys with the"), "{screen}");
    assert_eq!(server.run(&["count"]).out, "26\n");
    let (code, screen) = delete("y\n");
    assert_eq!(code, 0, "{screen}");
    assert!(screen.contains("deleted 25 keys"), "{screen}");
    assert_eq!(server.run(&["keys"]).out, "b\n");
    let all = server.run(&["delete", "--all", "--yes", "-o", "json"]);
    assert_eq!(all.json()["deleted"], 1);
    assert_eq!(server.run(&["count", "-o", "json"]).json()["count"], 0);
}

#[test]
fn delete_by_prefix_separates_acknowledged_from_unknown_deletes() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_with(directory.path(), SMALL_PAGES);
    fill(&server, "default", 25);
    let (url, mut batches) = (server.url.clone(), 0);
    let proxy = Proxy::start(move |request| {
        batches += u32::from(!request.is_read());
        match batches {
            ..=2 => request.forward(&url),
            _ => Vec::new(),
        }
    });
    let delete = ["delete", "--prefix", "a/", "--yes", "-o", "json"];
    let ran = run(server.command(&delete).args(["--url", &proxy.url]));
    assert_eq!(ran.code, 6, "{ran:?}");
    let expected = json!({ "prefix": "a/", "deleted": 8, "unknown": 2 });
    assert_eq!(ran.json(), expected);
    assert_eq!(server.run(&delete).json()["deleted"], 17);
}

#[test]
fn delete_by_prefix_retries_deletes_that_a_busy_server_did_not_apply() {
    let (_directory, server) = Server::temporary();
    fill(&server, "default", 1);
    let failed = json!({
        "status": "failed", "code": "UNPROCESSED", "retryable": true, "outcome": "not_applied",
    });
    let report = json!({ "results": [failed, failed], "succeeded": 0, "failed": 2 });
    let mut busy = Some(response(200, JSON, &report.to_string()));
    let url = server.url.clone();
    let proxy = Proxy::start(move |request| {
        let busy = busy.take_if(|_| !request.is_read());
        busy.unwrap_or_else(|| request.forward(&url))
    });
    let ran = server.run(&["delete", "--all", "--yes", "--url", &proxy.url]);
    assert_eq!(ran.out, "deleted 2 keys in namespace default\n", "{ran:?}");
    assert_eq!(server.run(&["count"]).out, "0\n");
}
