//! The matrix for gRPC: every row of the server's table of methods.

use bytes::Bytes;
use ringwood_proto::v1 as pb;

use super::allowed::*;
use super::*;

const METHODS: &str = include_str!("../../../../src/grpc/methods.rs");

/// Encodes a request from the given fields.
macro_rules! request {
    ($type:ident { $($field:ident: $value:expr),* }) => {{
        let mut request = pb::$type::default();
        $(request.$field = $value;)*
        request.encode_to_vec()
    }};
}

/// Returns the namespaces in which a method is called.
fn namespaces(method: &str) -> &'static [&'static str] {
    match method {
        "Get" | "GetStream" | "Put" | "PutStream" | "Delete" | "Batch" | "Scan" => {
            &["default", STRONG]
        }
        "GetCounter" | "IncrementCounter" | "DeleteCounter" => &["counters", STRONG],
        "GetSet" | "UpdateSet" | "DeleteSet" => &["sets"],
        // The default namespace cannot be dropped.
        "DeleteNamespace" => &["default"],
        _ => &[STRONG],
    }
}

/// Returns the requests for a method, each with its allowed credentials.
#[rustfmt::skip]
fn requests(method: &str, namespace: &str, lease: u64) -> Vec<(Allowed, Vec<u8>)> {
    use pb::{batch_item as item, grant_lease_request::Placement, operation as op, watch_request::Target};
    let (name, key) = (|| namespace.to_owned(), || Bytes::from(KEY));
    let batch = |one| request!(BatchRequest { namespace: name(), items: vec![pb::BatchItem { operation: Some(one) }] });
    let txn = |one| request!(TransactRequest { namespace: name(), then: vec![pb::Operation { kind: Some(one) }] });
    let quota = Some(pb::NamespacePolicy { bytes_max: Some(1 << 40), ..Default::default() });
    vec![match method {
        "Batch" => return vec![
            (READ, batch(item::Operation::Get(item::Get { key: key() }))),
            (WRITE, batch(item::Operation::Delete(item::Delete { key: key(), ..Default::default() }))),
        ],
        "Transact" => return vec![
            (READ, txn(op::Kind::Get(op::Get { key: key() }))),
            (READ_NAMESPACE, txn(op::Kind::GetRange(op::GetRange::default()))),
            (WRITE, txn(op::Kind::Delete(op::Delete { key: key() }))),
        ],
        "Revert" => return vec![
            (READ, request!(RevertRequest { namespace: name(), prefix: key(), to: "0s".into(), dry_run: true })),
            (WRITE, request!(RevertRequest { namespace: name(), prefix: key(), to: "0s".into() })),
        ],
        "UpdateNamespace" => return vec![
            (CONFIGURE, request!(UpdateNamespaceRequest { name: name(), clear_fields: vec!["default_ttl_seconds".into()] })),
            (ADMINISTER, request!(UpdateNamespaceRequest { name: name(), policy: quota })),
        ],
        "Get" => (READ, request!(GetRequest { namespace: name(), key: key() })),
        "Put" => (WRITE, request!(PutRequest { namespace: name(), key: key() })),
        "GetStream" => (READ, request!(GetStreamRequest { namespace: name(), key: key() })),
        "PutStream" => (WRITE, request!(PutStreamRequest { namespace: name(), key: key(), last: true })),
        "Delete" => (WRITE, request!(DeleteRequest { namespace: name(), key: key() })),
        "Exists" => (READ, request!(ExistsRequest { namespace: name(), key: key() })),
        "Expire" => (WRITE, request!(ExpireRequest { namespace: name(), key: key(), ttl: Some(pb::Ttl { kind: Some(pb::ttl::Kind::Never(true)) }) })),
        "ListLeases" => (READ_NAMESPACE, request!(ListLeasesRequest { namespace: name() })),
        "GetVersion" | "ListSizes" => (ANY_TOKEN, Vec::new()),
        "Compact" => (ADMINISTER, Vec::new()),
        "WaiveProtections" => (ADMINISTER, request!(WaiveProtectionsRequest { protections: vec!["tokens".to_owned()], cancel: true })),
        "Scan" => (READ, request!(ScanRequest { namespace: name(), prefix: key() })),
        "ReadChanges" => (READ, request!(ReadChangesRequest { namespace: name(), prefix: key() })),
        "GetCounter" => (READ, request!(GetCounterRequest { namespace: name(), key: key() })),
        "IncrementCounter" => (WRITE, request!(IncrementCounterRequest { namespace: name(), key: key() })),
        "DeleteCounter" => (WRITE, request!(DeleteCounterRequest { namespace: name(), key: key() })),
        "GetSet" => (READ, request!(GetSetRequest { namespace: name(), key: key() })),
        "DeleteSet" => (WRITE, request!(DeleteSetRequest { namespace: name(), key: key() })),
        "UpdateSet" => (WRITE, request!(UpdateSetRequest { namespace: name(), key: key(), add: vec!["x".into()] })),
        "Watch" => (READ, request!(WatchRequest { namespace: name(), target: Some(Target::Key(key())) })),
        "WatchWithOptions" => (READ_NARROWED, request!(WatchWithOptionsRequest { namespace: name(), progress: true })),
        "GetAt" => (READ, request!(GetAtRequest { namespace: name(), key: key(), moment: Some(pb::get_at_request::Moment::Revision(1)) })),
        "ScanAt" => (READ, request!(ScanAtRequest { namespace: name(), prefix: key(), at: "0s".into() })),
        "ListVersions" => (READ, request!(ListVersionsRequest { namespace: name(), key: key() })),
        "GrantLease" => (WRITE, request!(GrantLeaseRequest { namespace: name(), ttl_seconds: 60, placement: Some(Placement::ForKey(key())) })),
        "GetLease" => (READ, request!(GetLeaseRequest { namespace: name(), lease_id: lease })),
        "KeepLeaseAlive" => (WRITE, request!(KeepLeaseAliveRequest { namespace: name(), lease_id: lease })),
        "RevokeLease" => (WRITE, request!(RevokeLeaseRequest { namespace: name(), lease_id: lease })),
        "AcquireLock" => (WRITE, request!(AcquireLockRequest { namespace: name(), key: key(), lease_id: lease })),
        "ReleaseLock" => (WRITE, request!(ReleaseLockRequest { namespace: name(), key: key(), token: 1 })),
        "CreateNamespace" => (ADMINISTER, request!(CreateNamespaceRequest { name: name() })),
        "GetNamespace" => (SEE_NAMESPACE, request!(GetNamespaceRequest { name: name() })),
        "DeleteNamespace" => (ADMINISTER, request!(DeleteNamespaceRequest { name: name() })),
        "UndropNamespace" => (ADMINISTER, request!(UndropNamespaceRequest { name: name() })),
        "PurgeNamespace" => (ADMINISTER, request!(PurgeNamespaceRequest { name: name() })),
        "SplitNamespace" => (ADMINISTER, request!(SplitNamespaceRequest { name: name() })),
        "SetNamespaceHome" => (ADMINISTER, request!(SetNamespaceHomeRequest { name: name(), region: "us".into() })),
        "ListNamespaces" => (ANY_TOKEN, Vec::new()),
        "GetClusterStatus" | "ListNodes" | "ListDroppedNamespaces" => (MONITOR, Vec::new()),
        "Health/Check" | "Health/Watch" => (ANYONE, Vec::new()),
        // The field `list_services`, with an empty value.
        "ServerReflectionInfo" => (ANY_TOKEN, vec![0x3a, 0]),
        _ => panic!("the access matrix has no case for the method {method}"),
    }]
}

#[tokio::test]
#[ignore = "slow"]
async fn every_method_admits_exactly_its_credentials() {
    let mut matrix = Matrix::start(&["default", STRONG, "counters", "sets"]).await;
    let mut connection = Http2::connect(matrix.secured.server.address).await;
    let rows = METHODS.lines().filter(|line| line.starts_with("    \"/"));
    let paths = Vec::from_iter(rows.filter_map(|line| line.split('"').nth(1)));
    assert!(paths.len() >= 29, "{paths:?}");
    for path in paths {
        let method = (path.strip_prefix("/grpc.health.v1."))
            .or(path.rsplit('/').next())
            .unwrap();
        for &namespace in namespaces(method) {
            for (allowed, message) in requests(method, namespace, matrix.lease) {
                for &credential in ANYONE {
                    let headers = matrix.headers(namespace, credential);
                    let response = grpc(&mut connection, path, &borrowed(&headers), &message).await;
                    // A call that fails before its first message has the status in its head.
                    let status = response.headers().get("grpc-status");
                    let verdict = match status.map(|it| tonic::Code::from_bytes(it.as_bytes())) {
                        Some(tonic::Code::Unauthenticated) => Verdict::Unauthenticated,
                        Some(tonic::Code::PermissionDenied) => Verdict::Forbidden,
                        Some(tonic::Code::InvalidArgument) => panic!("{path}: {response:?}"),
                        _ => Verdict::Admitted,
                    };
                    matrix.check(
                        &format!("{path} in {namespace}"),
                        allowed,
                        credential,
                        verdict,
                    );
                }
            }
        }
    }
    drop(connection);
    assert!(matrix.check_log("grpc").await.contains("txn"));
}
