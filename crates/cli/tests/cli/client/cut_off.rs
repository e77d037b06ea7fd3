//! Commands that retry leave a node that responds, but cannot reach its peers.

use ringwood_api::error::Code;
use serde_json::{Value, json};

use super::proxy::{JSON, Proxy, Request, response};
use super::{run_at, write_inputs};
use crate::support::Server;

/// Fails each scan with `code`, and each item of a batch. The server at `url` gets the other requests.
fn cut_off(request: &Request, code: Code, url: &str) -> Vec<u8> {
    let error = json!({ "code": code.as_str(), "detail": "cut off", "retryable": true });
    let with = |field: &str, value: Value| {
        let mut error = error.clone();
        error[field] = value;
        error
    };
    let line = request.head.lines().next().unwrap();
    if line.contains("/batch") {
        let body: Value = serde_json::from_slice(&request.body).unwrap();
        let count = body["items"].as_array().unwrap().len();
        let results = vec![with("status", "failed".into()); count];
        let report = json!({ "results": results, "succeeded": 0, "failed": count });
        response(200, JSON, &report.to_string())
    } else if line.contains("/kv?") {
        let headers = "content-type: application/problem+json\r\nx-request-id: 1\r\n";
        let problem = with("status", code.status().into());
        response(code.status(), headers, &problem.to_string())
    } else {
        request.forward(url)
    }
}

#[test]
fn retries_go_to_the_next_address() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    write_inputs(directory);
    let live = Server::start(&directory.join("data"));
    for code in [Code::InsufficientReplicas, Code::NoLeader] {
        let url = live.url.clone();
        let first = Proxy::start(move |request| cut_off(request, code, &url));
        let urls = format!("{},{}", first.url, live.url);
        for (command, path) in [
            ("import ndjson keys.ndjson".to_owned(), "/batch"),
            (format!("export ndjson {}.ndjson", code.as_str()), "/kv?"),
        ] {
            let ran = run_at(&urls, directory, &format!("{command} --give-up-after 10s"));
            assert_eq!(ran.code, 0, "{command}: {ran:?}");
            let requests = first.take_requests();
            assert!(requests.iter().any(|one| one.head.contains(path)));
        }
    }
}
