//! The header `Ringwood-Namespace` on a real server: routes, caches, tokens and the audit log.

use std::fs;

use ringwood_testkit::http;
use serde_json::Value;
use ureq::http::{Request, Response};

use crate::support::{Server, must, wait_for};
use crate::tokens::{guarded_with, issue};

const HEADER: &str = "Ringwood-Namespace";
const APP: (&str, &str) = (HEADER, "app");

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

#[track_caller]
fn json(node: &Server, request: &str, headers: &[(&str, &str)]) -> Value {
    let response = send(node, request, headers);
    assert_eq!(response.status(), 200, "{request}: {response:?}");
    serde_json::from_str(response.body()).unwrap()
}

#[test]
fn header_selects_the_namespace_of_every_data_route() {
    let (_directory, node) = Server::temporary();
    must(&node, "namespace create app --mode strong");
    must(&node, "namespace create tags --conflicts or-set");
    for path in ["/kv/a", "/v1/kv/b", "/api/v1/kv/c", "/api/v1/keys/d"] {
        let create = || {
            send(
                &node,
                &format!("PUT {path} v"),
                &[APP, ("If-None-Match", "*")],
            )
            .status()
        };
        assert!(create().is_success(), "{path}");
        assert_eq!(create(), 412);
        assert_eq!(send(&node, &format!("GET {path}"), &[APP]).status(), 200);
    }
    let deleted = json(&node, "DELETE /api/v1/kv/c", &[APP]);
    assert_eq!(deleted["tombstone_version"], deleted["version"]);
    json(
        &node,
        r#"POST /v1/batch {"items":[{"op":"delete","key":"d"}]}"#,
        &[APP],
    );
    json(&node, "POST /v1/counters/n {}", &[APP]);
    json(
        &node,
        r#"POST /v1/sets/s {"add":["x"]}"#,
        &[(HEADER, "tags")],
    );
    assert_eq!(json(&node, "GET /api/v1/kv/range", &[APP])["total"], 3);
    assert_eq!(must(&node, "-n app keys").out, "a\nb\nn\n");
    assert!(
        send(&node, "GET /v1/namespaces/tags/sets/s", &[APP])
            .body()
            .contains(r#""x""#)
    );

    let large = "x".repeat(2 << 20);
    send(&node, &format!("PUT /kv/large {large}"), &[APP]);
    assert_eq!(
        send(&node, "GET /kv/large", &[APP]).body().len(),
        large.len()
    );

    for (headers, code) in [
        (&[(HEADER, "")][..], "HEADER_INVALID"),
        (&[APP, APP], "HEADER_INVALID"),
        (&[(HEADER, "other")], "NAMESPACE_NOT_FOUND"),
    ] {
        for request in ["GET /kv/a", "PUT /kv/a v"] {
            assert!(
                send(&node, request, headers).body().contains(code),
                "{request} {headers:?}"
            );
        }
    }
    assert_eq!(must(&node, "keys").out, "");
}

#[test]
fn cache_can_neither_store_nor_confirm_a_read_with_the_header() {
    let (_directory, node) = Server::temporary();
    must(&node, "namespace create app --mode strong");
    must(&node, "-n app put k value");
    let first = send(&node, "GET /kv/k", &[APP]);
    assert_eq!(first.headers()["cache-control"], "no-store");
    let tag = first.headers()["etag"].to_str().unwrap();
    for headers in [
        &[APP, ("If-None-Match", tag)][..],
        &[APP, ("If-Range", tag), ("Range", "bytes=1-")],
    ] {
        assert_eq!(send(&node, "GET /kv/k", headers).body(), "value");
    }
}

#[test]
fn classic_writes_have_the_same_shape_in_both_modes() {
    let (_directory, node) = Server::temporary();
    must(&node, "namespace create app --mode strong");
    for name in ["default", "app"] {
        let headers = [
            (HEADER, name),
            ("Ringwood-Api-Style", "classic"),
            ("X-Consistency-Level", "one"),
        ];
        let put = json(&node, "PUT /api/v1/kv/k v", &headers);
        assert!(
            put["status"] == "success" && put["replicas"][0].is_string(),
            "{put}"
        );
        for request in ["DELETE /api/v1/kv/k", "DELETE /v1/kv/k"] {
            assert_eq!(json(&node, request, &headers)["status"], "deleted");
        }
    }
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
