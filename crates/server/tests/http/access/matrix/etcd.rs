//! The matrix for etcd's protocol: every row of the adapter's table of methods.
//!
//! The requests go through the gateway, which shares its checks and handlers with gRPC. The scoped
//! tokens select [`STRONG`], and all others the namespace `etcd`.

use super::allowed::*;
use super::*;

const METHODS: &str = include_str!("../../../../src/etcd/methods.rs");

/// Returns the requests for a method, each with its allowed credentials.
#[rustfmt::skip]
fn requests(method: &str, lease: i64) -> Vec<(Allowed, Value)> {
    // `a/k` and `a/l` in base64.
    let key = "YS9r";
    let name = "YS9s";
    let nested = |operation| json!({"failure": [{"request_txn": {"failure": [operation]}}]});
    let all = json!({"key": key, "range_end": "AA=="});
    match method {
        "kv/range" => vec![(READ, json!({"key": key})), (READ_NAMESPACE, all)],
        "kv/put" => vec![(WRITE, json!({"key": key})), (WRITE_NAMESPACE, json!({"key": key, "lease": 1}))],
        "kv/deleterange" => vec![(WRITE, json!({"key": key})), (WRITE_NAMESPACE, all)],
        "kv/txn" => vec![
            (READ, nested(json!({"request_range": {"key": key}}))),
            (WRITE, nested(json!({"request_put": {"key": key}}))),
            (READ_NAMESPACE, nested(json!({"request_txn": {"compare": [all]}}))),
        ],
        "kv/compaction" => vec![(WRITE_NAMESPACE, json!({"revision": 1}))],
        "watch" => vec![(READ, json!({"create_request": {"key": key}})), (READ_NAMESPACE, json!({"create_request": all}))],
        "lease/grant" => vec![(WRITE_NARROWED, json!({"TTL": 600})), (WRITE_NAMESPACE, json!({"TTL": 600, "ID": 2}))],
        "lease/keepalive" | "lease/revoke" => vec![(WRITE, json!({"ID": lease}))],
        "lease/timetolive" => vec![(READ, json!({"ID": lease}))],
        "lease/leases" => vec![(READ_NAMESPACE, json!({}))],
        "lock/lock" | "election/campaign" => vec![(WRITE, json!({"name": name, "lease": lease})), (WRITE_NAMESPACE, json!({"name": name, "lease": 2}))],
        "lock/unlock" => vec![(WRITE, json!({"key": key}))],
        "election/proclaim" | "election/resign" => vec![(WRITE, json!({"leader": {"key": key, "rev": 1, "lease": lease}}))],
        "election/leader" | "election/observe" => vec![(READ, json!({"name": name}))],
        "cluster/member/list" | "maintenance/status" | "maintenance/alarm" | "auth/authenticate" | "auth/status" => vec![(ANY_TOKEN, json!({}))],
        _ => panic!("the access matrix has no case for the method {method}"),
    }
}

async fn send(matrix: &Matrix, method: &str, mut body: Value, credential: Credential) -> Verdict {
    body["password"] = json!(matrix.tokens.get(&(STRONG, credential)));
    let headers = matrix.headers(STRONG, credential);
    let mut client = Client::connect(matrix.secured.server.etcd_address.unwrap()).await;
    let answer = client
        .call(
            "POST",
            &format!("/v3/{method}"),
            &borrowed(&headers),
            body.to_string().as_bytes(),
        )
        .await;
    match answer.header("ringwood-code") {
        Some("UNAUTHORIZED") => Verdict::Unauthenticated,
        Some("FORBIDDEN") => Verdict::Forbidden,
        Some("MESSAGE_INVALID" | "ROUTE_NOT_FOUND" | "OTHER_KIND") => {
            panic!("{method}: {}", answer.json())
        }
        None if method == "watch"
            && String::from_utf8_lossy(&client.chunk().await).contains("permission denied") =>
        {
            Verdict::Forbidden
        }
        _ => Verdict::Admitted,
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn every_method_admits_exactly_its_credentials() {
    let mut matrix = Matrix::start(&[STRONG]).await;
    let mut root = matrix.secured.user(ROOT).await;
    root.ok("PUT", STRONG_PATH, json!({"keep_versions_seconds": 600}))
        .await;
    // The first use of each namespace has an audit line of its own.
    for credential in [File, OwnAdmin] {
        let token = [("authorization", &*matrix.tokens[&(STRONG, credential)])];
        let mut client = Client::connect(matrix.secured.server.etcd_address.unwrap()).await;
        assert_eq!(
            client
                .call("POST", "/v3/lease/leases", &token, b"")
                .await
                .status,
            200
        );
    }
    let (_, table) = METHODS.split_once("\nmethods! {").unwrap();
    let methods = Vec::from_iter(
        table
            .split("[\"")
            .skip(1)
            .filter_map(|row| row.split('"').next()),
    );
    assert!(methods.len() >= 23, "{methods:?}");
    for method in methods {
        for (allowed, body) in requests(method, matrix.lease.cast_signed()) {
            // No request can name a namespace that is foreign to its token.
            for &credential in ANYONE.iter().filter(|one| **one != ForeignNamespace) {
                let verdict = send(&matrix, method, body.clone(), credential).await;
                matrix.check(&format!("{method} {body}"), allowed, credential, verdict);
            }
        }
    }
    assert!(matrix.check_log("etcd").await.contains("txn"));
}

#[tokio::test]
async fn scoped_token_selects_its_namespace() {
    use ringwood_proto::etcd::{PutRequest, path};
    let secured = Secured::start().await;
    let mut tokens = vec![("etcd", ROOT.to_owned())];
    for name in ["red", "blue"] {
        secured
            .create(
                name,
                json!({"mode": "strong", "keep_versions_seconds": 600}),
            )
            .await;
        tokens.push((name, secured.issue(name, Role::Writer, Some((name, "")))));
    }
    let mut connection = Http2::connect(secured.server.etcd_address.unwrap()).await;
    for &(name, ref token) in &tokens {
        let put = PutRequest {
            key: "k".into(),
            value: name.into(),
            ..Default::default()
        };
        let response = grpc(
            &mut connection,
            path::PUT,
            &[("token", token)],
            &put.encode_to_vec(),
        )
        .await;
        assert_eq!(grpc_status(response).await, tonic::Code::Ok);
    }
    let mut root = secured.user(ROOT).await;
    for (name, _) in tokens {
        assert_eq!(
            root.get(&format!("/v1/namespaces/{name}/raw/k")).await.body,
            name.as_bytes()
        );
    }
}
