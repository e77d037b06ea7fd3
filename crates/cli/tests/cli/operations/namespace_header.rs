//! The header `Ringwood-Namespace` with the scopes of tokens and the audit log.

use std::fs;

use ringwood_testkit::http;
use ureq::http::{Request, Response};

use crate::support::{Server, must, wait_for};
use crate::tokens::{guarded_with, issue};

const HEADER: &str = "Ringwood-Namespace";

/// Sends `request`, which consists of a method, a path and an optional body.
fn send(node: &Server, request: &str, headers: &[(&str, &str)]) -> Response<String> {
    let mut words = request.splitn(3, ' ');
    let [method, path, body] = [(); 3].map(|()| words.next().unwrap_or_default());
    let mut request = Request::builder()
        .method(method)
        .uri(format!("{}{path}", node.url));
    for &(name, value) in headers {
        request = request.header(name, value);
    }
    let response = match body {
        "" => http::agent().run(request.body(()).unwrap()),
        body => http::agent().run(request.body(body).unwrap()),
    };
    response
        .unwrap()
        .map(|mut body| body.read_to_string().unwrap())
}

#[test]
fn scopes_and_the_audit_log_follow_the_header() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("audit.log");
    let flags = [
        "--audit-log",
        log.to_str().unwrap(),
        "--audit-level",
        "writes",
    ];
    let (node, root) = guarded_with(directory.path(), &flags);
    for name in ["app", "other"] {
        must(
            &node,
            &format!("--token-file {} namespace create {name}", root.display()),
        );
    }
    let token = issue(&node, &root, "tenant", "--role writer -n app");
    let bearer = format!("Bearer {}", fs::read_to_string(token).unwrap().trim());
    for (name, statuses) in [
        ("app", [204, 200]),
        ("other", [403; 2]),
        ("missing", [403; 2]),
    ] {
        let headers = [(HEADER, name), ("Authorization", &bearer)];
        let status = |request| send(&node, request, &headers).status().as_u16();
        assert_eq!(["PUT /kv/k v", "GET /kv/k"].map(status), statuses, "{name}");
        let field = format!(r#""namespace":"{name}""#);
        let is_put = |line: &str| line.contains(r#""put""#) && line.contains(&field);
        wait_for(|| {
            fs::read_to_string(&log)
                .unwrap()
                .lines()
                .any(is_put)
                .then_some(())
        });
    }
}
