//! The matrix for HTTP: every method of every path of the OpenAPI document.

use super::allowed::*;
use super::*;

const NAMESPACES: [&str; 4] = ["default", STRONG, "counters", "sets"];
const BOTH_MODES: &[&str] = &["default", STRONG];

/// The requests for one action: the allowed credentials, the query and the body of each.
struct Case {
    /// The values for `{ns}`. The first is also the namespace of a path without it.
    namespaces: &'static [&'static str],
    requests: Vec<(Allowed, &'static str, Value)>,
}

/// Returns the case of an action. The administrative requests are harmless on a standalone node.
fn case(action: &str, lease: u64) -> Case {
    let none = || Value::Null;
    let item = |op| json!({"op": op, "key": KEY});
    let (namespaces, requests): (&[&str], _) = match action {
        "expire" => (BOTH_MODES, vec![(WRITE, "", json!({"ttl": 600}))]),
        "raw_get" | "get" | "exists" => (BOTH_MODES, vec![(READ, "", none())]),
        "versions" => (&[STRONG], vec![(READ, "", none())]),
        "revert" => {
            let requests = vec![
                (
                    READ,
                    "",
                    json!({"prefix": PREFIX, "to": "0s", "dry_run": true}),
                ),
                (WRITE, "", json!({"prefix": PREFIX, "to": "0s"})),
                (WRITE_NAMESPACE, "", json!({"all": true, "to": "0s"})),
            ];
            (&[STRONG], requests)
        }
        "raw_put" | "put" => (BOTH_MODES, vec![(WRITE, "", json!({"value": ""}))]),
        "raw_delete" | "delete" => (BOTH_MODES, vec![(WRITE, "", none())]),
        "scan" => (
            BOTH_MODES,
            vec![(READ, "?prefix=a/", none()), (READ_NARROWED, "", none())],
        ),
        "changes" => (
            BOTH_MODES,
            vec![
                (READ, "", json!({"prefix": PREFIX})),
                (READ_NARROWED, "", none()),
            ],
        ),
        "batch" => {
            let reads = (READ, "", json!({"items": [item("get")]}));
            let writes = (WRITE, "", json!({"items": [item("get"), item("delete")]}));
            (BOTH_MODES, vec![reads, writes])
        }
        "counter_get" => (&["counters", STRONG], vec![(READ, "", none())]),
        "counter_count" | "counter_delete" => (&["counters", STRONG], vec![(WRITE, "", none())]),
        "set_get" => (&["sets"], vec![(READ, "", none())]),
        "set_delete" => (&["sets"], vec![(WRITE, "", none())]),
        "set_change" => (&["sets"], vec![(WRITE, "", json!({"add": ["x"]}))]),
        "txn" => {
            let exists = json!({"key": KEY, "exists": true});
            let requests = vec![
                (READ, "", json!({"then": [item("get")]})),
                (READ, "", json!({"if": [exists]})),
                (
                    READ,
                    "",
                    json!({"then": [{"op": "get_range", "prefix": PREFIX}]}),
                ),
                (
                    READ_NAMESPACE,
                    "",
                    json!({"else": [{"op": "get_range", "start": PREFIX}]}),
                ),
                (WRITE, "", json!({"then": [item("delete")]})),
                (WRITE, "", json!({"else": [item("delete")]})),
                (
                    WRITE,
                    "",
                    json!({"then": [{"op": "delete_range", "prefix": PREFIX}]}),
                ),
                (
                    WRITE_NAMESPACE,
                    "",
                    json!({"then": [{"op": "delete_range", "start": PREFIX}]}),
                ),
            ];
            (&[STRONG], requests)
        }
        "watch" => (
            &[STRONG],
            vec![(READ, "?key=a/k", none()), (READ_NARROWED, "", none())],
        ),
        "namespace_set" => {
            let policy = (CONFIGURE, "", json!({"durability": "buffered"}));
            (
                &[STRONG],
                vec![policy, (ADMINISTER, "", json!({"bytes_max": null}))],
            )
        }
        "namespace_role_get" => (&[STRONG], vec![(SEE_NAMESPACE, "", none())]),
        "namespace_role_set" => {
            let body = json!({"expected": {"uid": "", "term": 0}, "role": {"state": "primary"}});
            (&[STRONG], vec![(WRITE_NAMESPACE, "", body)])
        }
        "namespace_fence" => {
            let body = json!({"expected": {"uid": "", "term": 0}});
            (&[STRONG], vec![(WRITE_NAMESPACE, "", body)])
        }
        "namespace_mode" => {
            let body = json!({"mode": "eventual", "dry_run": true});
            (&[STRONG], vec![(ADMINISTER, "", body)])
        }
        "namespace_swap" => {
            let term = json!({"uid": "0", "term": 0});
            let body = json!({"source": term, "copy": term});
            (&[STRONG], vec![(ADMINISTER, "", body)])
        }
        "namespace_home" => {
            let body = |accept_loss| json!({"region": "us", "accept_loss": accept_loss});
            let requests = [false, true].map(|loss| (ADMINISTER, "", body(loss)));
            (&[STRONG], requests.into())
        }
        "namespace_split" | "namespace_undrop" => (&[STRONG], vec![(ADMINISTER, "", json!({}))]),
        // The default namespace cannot be dropped.
        "namespace_drop" => (
            &["default"],
            vec![
                (ADMINISTER, "", none()),
                (ADMINISTER, "?purge=true", none()),
            ],
        ),
        "namespace_purge" => (&[STRONG], vec![(ADMINISTER, "", none())]),
        _ => (&[STRONG], vec![single_request(action, lease)]),
    };
    Case {
        namespaces,
        requests,
    }
}

fn single_request(action: &str, lease: u64) -> (Allowed, &'static str, Value) {
    let body = |body| (ADMINISTER, "", body);
    let allowed = match action {
        "collection_edit" => return (WRITE, "", json!({"type": "list", "new": {"value": ""}})),
        "collection_put" => {
            return (
                WRITE,
                "",
                json!({"type": "list", "elements": [{"value": ""}]}),
            );
        }
        "patch_apply" => {
            let patch = json!({
                "type": "string", "header": "AQAA", "rows_len": 0, "checksum": "0", "whole": false, "rows": [],
            });
            return (WRITE, "", json!({ "patch": patch }));
        }
        "lease_grant" => return (WRITE, "", json!({"ttl": 60, "for_key": KEY})),
        "lock_acquire" => return (WRITE, "", json!({"lease": lease.to_string()})),
        "lock_release" => return (WRITE, "?token=1", Value::Null),
        "cluster_where" => return (READ, "?namespace=redis&key=a/k", Value::Null),
        "namespace_create" => return body(json!({"name": "default"})),
        "etcd_import_begin" => return body(json!({"revision": "1"})),
        "etcd_import_load" => return (CONFIGURE, "", json!({"items": []})),
        "cluster_leave" | "cluster_stay" | "cluster_remove" => return body(json!({"node": "x"})),
        "cluster_can_stop" => return (MONITOR, "?nodes=x", Value::Null),
        "cluster_maintenance" => return body(json!({"node": "x", "seconds": 0})),
        "cluster_waive" => return body(json!({"protections": ["tokens"], "cancel": true})),
        "cluster_replace" => return body(json!({"old": "x", "new": "y"})),
        "node_checkpoint" => return body(json!({"to": "relative"})),
        "backup_list" => return (ADMINISTER, "?url=invalid", Value::Null),
        "backup_create" | "backup_verify" | "backup_prune" | "backup_restore" => {
            return body(json!({"url": "invalid"}));
        }
        "backup_schedule" => return body(json!({"url": "invalid", "every": 60})),
        "token_create" => return body(json!({"name": "admin", "role": "admin"})),
        "collection_get" | "patch_get" | "lease_get" => READ,
        "lease_keep_alive" | "lease_revoke" => WRITE,
        "position_put" => return (WRITE_NAMESPACE, "", json!({"state": "x"})),
        "lease_list" | "position_get" => READ_NAMESPACE,
        "livez" | "readyz" | "syncz" => ANYONE,
        "openapi"
        | "welcome"
        | "whoami"
        | "namespace_list"
        | "node_get"
        | "node_leadership"
        | "cluster_slow_requests"
        | "cluster_sizes"
        | "cluster_ring" => ANY_TOKEN,
        "namespace_get" => SEE_NAMESPACE,
        "cluster_hot_keys" => READ_CLUSTER,
        "metrics" | "backup_status" | "cluster_get" | "cluster_nodes" | "cluster_partitions"
        | "cluster_shards" | "cluster_moves" | "cluster_settings" | "cluster_history"
        | "cluster_regions" | "cluster_quotas" | "trash_list" => MONITOR,
        "cluster_node_stats" | "cluster_events" | "cluster_findings" | "node_config" => MONITOR,
        "cluster_plan"
        | "cluster_apply"
        | "cluster_accept_loss"
        | "cluster_remove_region"
        | "cluster_rebalance"
        | "cluster_cancel"
        | "cluster_repair"
        | "cluster_set"
        | "cluster_upgrade_hold"
        | "cluster_upgrade_finish"
        | "node_compact"
        | "node_verify"
        | "node_rotate_master_key"
        | "node_rotate_data_key"
        | "backup_cancel"
        | "backup_unschedule"
        | "token_list"
        | "token_revoke" => ADMINISTER,
        _ => panic!("the access matrix has no case for the action {action}"),
    };
    (allowed, "", Value::Null)
}

#[tokio::test]
#[ignore = "slow"]
async fn every_route_admits_exactly_its_credentials() {
    let mut matrix = Matrix::start(&NAMESPACES).await;
    let mut root = matrix.secured.user(ROOT).await;
    let document = root.ok("GET", "/openapi.json", Value::Null).await;
    let mut client = root.client;
    for (template, methods) in document["paths"].as_object().unwrap() {
        for (method, described) in methods.as_object().unwrap() {
            let (method, id) = (method.to_uppercase(), text(&described["operationId"]));
            let (action, _) = id.split_once(&format!("_{method}_")).unwrap();
            let case = case(action, matrix.lease);
            let count = if template.contains("{ns}") {
                usize::MAX
            } else {
                1
            };
            for &namespace in case.namespaces.iter().take(count) {
                let path = template.replace("{ns}", namespace).replace("{key}", KEY);
                let path = path.replace("{id}", &matrix.lease.to_string());
                for (allowed, query, body) in &case.requests {
                    let allowed = without_prefix(template, action).unwrap_or(allowed);
                    let path = format!("{}{query}", path.replace("{name}", "unknown"));
                    let request = (&*method, &*path, body);
                    send_with_all(&mut matrix, &mut client, namespace, request, allowed).await;
                }
            }
        }
    }
    assert_eq!(matrix.check_log("http").await, operation_names(false));
}

/// Returns the allowed credentials for a path whose last segment is a fixed key outside all prefixes.
fn without_prefix(template: &str, action: &str) -> Option<Allowed> {
    match action {
        _ if template.contains("{key}") => None,
        "get" => Some(READ_NAMESPACE),
        "put" | "delete" => Some(WRITE_NAMESPACE),
        _ => None,
    }
}

/// Sends a request with each credential, on one connection.
async fn send_with_all(
    matrix: &mut Matrix,
    client: &mut Client,
    namespace: &'static str,
    (method, path, body): (&str, &str, &Value),
    allowed: Allowed,
) {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    for &credential in ANYONE {
        let (case, headers) = (
            format!("{method} {path} {body}"),
            matrix.headers(namespace, credential),
        );
        let answer = client
            .call(method, path, &borrowed(&headers), body.as_bytes())
            .await;
        let verdict = match answer.status {
            401 => Verdict::Unauthenticated,
            403 if method == "HEAD" || answer.code() == "FORBIDDEN" => Verdict::Forbidden,
            400 if allowed != ADMINISTER => panic!("{case} is invalid: {}", answer.json()),
            500.. => panic!("{case} failed: {answer:?}"),
            _ => Verdict::Admitted,
        };
        matrix.check(&case, allowed, credential, verdict);
        let is_stream = answer.header("transfer-encoding").is_some();
        if is_stream || answer.header("connection") == Some("close") {
            *client = Client::connect(matrix.secured.server.address).await;
        }
    }
}
