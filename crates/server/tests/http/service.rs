//! Metrics and the OpenAPI document.

use serde_json::Value;

use crate::client::Client;
use crate::{Running, started};

#[tokio::test(flavor = "multi_thread")]
async fn metrics_report_requests_errors_and_the_state_of_the_engine() {
    let (_server, mut client) = started().await;
    client.put("/kv/a", b"x").await;
    client.get("/kv/a").await;
    client.get("/kv/a").await;
    client.get("/kv/none").await;
    let answer = client.get("/metrics").await;
    assert!(
        answer
            .header("content-type")
            .unwrap()
            .starts_with("text/plain; version=0.0.4")
    );
    let text = String::from_utf8(answer.body).unwrap();
    for line in [
        "ringwood_http_requests_total{operation=\"raw_get\",status=\"2xx\"} 2",
        "ringwood_http_requests_total{operation=\"raw_get\",status=\"4xx\"} 1",
        "ringwood_http_requests_total{operation=\"raw_put\",status=\"2xx\"} 1",
        "ringwood_http_request_duration_seconds_count{operation=\"raw_get\"} 3",
        "ringwood_http_errors_total{code=\"KEY_NOT_FOUND\"} 1",
        "ringwood_keys_put_total 1",
        "ringwood_http_connections 1",
        "ringwood_memory_budget_bytes 16777216",
        "ringwood_store_failed 0",
        "ringwood_disk_full 0",
    ] {
        assert!(
            text.lines().any(|found| found == line),
            "{line} is missing in\n{text}"
        );
    }
    for name in [
        "ringwood_memory_bytes{consumer=",
        "ringwood_tables{keyspace=\"data\",level=\"0\"}",
        "ringwood_table_bytes{keyspace=\"data\",level=\"0\"}",
        "ringwood_compaction_debt_bytes{keyspace=\"data\"}",
        "ringwood_log_sync_duration_seconds_bucket{le=\"+Inf\"}",
        "ringwood_disk_available_bytes ",
        "ringwood_cache_hit_ratio ",
        "ringwood_write_stalls_total ",
    ] {
        assert!(
            text.contains(&format!("\n{name}")),
            "{name} is missing in\n{text}"
        );
    }
    check_format(&text);
}

/// Every sample belongs to a metric family that is declared exactly once.
fn check_format(text: &str) {
    let mut announced = std::collections::HashSet::new();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            assert!(announced.insert(rest.split(' ').next().unwrap()), "{line}");
        } else if !line.starts_with('#') {
            let (series, value) = line.rsplit_once(' ').unwrap();
            assert!(value.parse::<f64>().is_ok(), "{line}");
            let name = series.split('{').next().unwrap();
            let base = ["_bucket", "_sum", "_count"]
                .iter()
                .find_map(|suffix| name.strip_suffix(suffix))
                .filter(|base| announced.contains(base))
                .unwrap_or(name);
            assert!(announced.contains(base), "{line}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn server_recognizes_every_route_and_query_parameter_of_the_openapi_document() {
    let (server, mut client) = started().await;
    let description = client.get("/openapi.json").await.json();
    for (path, operations) in description["paths"].as_object().unwrap() {
        let path = path.replace("{ns}", "s").replace("{key}", "k");
        let path = path.replace("{id}", "1").replace("{name}", "a");
        // Only a strong namespace accepts all parameters. One of the routes drops it.
        let strong = br#"{"name":"s","policy":{"mode":"strong"}}"#;
        client.call("POST", "/v1/namespaces", &[], strong).await;
        for (method, operation) in operations.as_object().unwrap() {
            for parameter in operation["parameters"].as_array().unwrap_or(&Vec::new()) {
                if parameter["in"] == "query" {
                    // An empty value is invalid for most parameters, but the name must be
                    // recognized.
                    let asked = format!("{path}?{}=", parameter["name"].as_str().unwrap());
                    check_known(&server, method, &asked).await;
                }
            }
            check_known(&server, method, &path).await;
        }
    }
}

async fn check_known(server: &Running, method: &str, path: &str) {
    // A watch would occupy a shared connection.
    let mut client = Client::connect(server.address).await;
    let strong = [("Ringwood-Namespace", "s")];
    let answer = client
        .call(&method.to_uppercase(), path, &strong, b"")
        .await;
    assert!(answer.status != 405, "{method} {path}");
    if answer.status >= 400 && method != "head" {
        let body: Value = answer.json();
        assert_ne!(body["code"], "ROUTE_NOT_FOUND", "{method} {path}");
        let detail = body["detail"].as_str().unwrap();
        assert!(
            !detail.contains("is not supported by this route")
                && !detail.contains("in a strong namespace"),
            "{method} {path}: {detail}"
        );
    }
}
