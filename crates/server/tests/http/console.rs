//! The reports that the console needs: history, events and the use of quotas.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::members::Whole;

const HISTORY: &str = "/v1/cluster/history";
const STATS: &str = "/v1/cluster/node-stats";
const EVENTS: &str = "/v1/cluster/events";
const PATIENCE: Duration = Duration::from_secs(60);

/// Reads `report` from the node `asked` until it satisfies `is_ready`. Before each attempt, it
/// writes to `path` through the node `via`.
async fn write_until(
    [via, asked]: [SocketAddr; 2],
    [path, report]: [&str; 2],
    is_ready: impl Fn(&Value) -> bool,
) -> Value {
    let (mut via, mut asked) = (Client::connect(via).await, Client::connect(asked).await);
    let deadline = Instant::now() + PATIENCE;
    loop {
        assert_eq!(via.put(path, &[7; 1000]).await.status, 204);
        let reply = asked.get(report).await.json();
        if is_ready(&reply) {
            return reply;
        }
        assert!(Instant::now() < deadline, "{reply}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the greatest point of a series, or `None` if it has no points.
fn peak(history: &Value, series: &str) -> Option<f64> {
    let points = history["series"][series].as_array().unwrap().iter();
    points.filter_map(Value::as_f64).reduce(f64::max)
}

#[tokio::test]
async fn member_reports_the_load_of_its_peer_and_then_its_absence() {
    let first = Whole::start("n1", None).await;
    let second = Whole::start("n2", Some(&first)).await;
    let nodes = [second.address, first.address];
    let mut client = Client::connect(first.address).await;
    let policy = json!({"bytes_max": 1 << 30, "requests_per_second": 100_000});
    let body = json!({"name": "limited", "policy": policy});
    client.create_namespace(&body).await;

    let path = "/v1/namespaces/limited/raw/k";
    let is_used = |reply: &Value| {
        let figure = |name| reply["quotas"][0][name].as_u64();
        figure("bytes") > Some(0) && figure("requests_per_second") > Some(0)
    };
    let quotas = write_until(nodes, [path, "/v1/cluster/quotas"], is_used).await;
    assert_eq!(quotas["quotas"].as_array().unwrap().len(), 1);
    assert_eq!(quotas["quotas"][0]["bytes_max"], 1 << 30);

    let has_writes = |history: &Value| peak(history, "writes_per_second") > Some(0.0);
    let history = write_until(nodes, [path, HISTORY], has_writes).await;
    assert!(peak(&history, "latency_p99_seconds") > Some(0.0));
    // The requests for the reports are not data requests.
    assert_eq!(peak(&history, "reads_per_second"), Some(0.0));
    assert_eq!(history["nodes"][1]["name"], "n2");
    let of_first = client.get(&format!("{HISTORY}?node=n1")).await.json();
    assert!(!has_writes(&of_first), "{of_first}");

    let of_second = format!("{STATS}?node=n2");
    let is_busy = |reply: &Value| {
        let stats = &reply["stats"];
        stats["namespaces"][0]["name"] == "limited"
            && stats["peers"][0]["round_trip_seconds"].is_f64()
            && peak(stats, "sync_p99_seconds") > Some(0.0)
    };
    let busy = write_until(nodes, [path, &of_second], is_busy).await;
    assert_eq!(busy["stats"]["peers"][0]["name"], "n1");
    let has_start = |reply: &Value| {
        let mut events = reply["events"].as_array().unwrap().iter();
        assert!(events.clone().all(|one| one["node"] == "n2"), "{reply}");
        events.any(|one| one["message"].as_str().unwrap().starts_with("n2 started"))
    };
    write_until(nodes, [path, &format!("{EVENTS}?node=n2")], has_start).await;

    drop(second);
    let absent = json!({"node": "n2", "outdated": false, "stats": null});
    assert_eq!(client.get(&of_second).await.json(), absent);
    assert_eq!(
        client.get(EVENTS).await.json()["nodes_unreachable"],
        json!(["n2"])
    );
    let history = client.get(HISTORY).await.json();
    assert_eq!(history["nodes_unreachable"], json!(["n2"]));
    assert_eq!(history["nodes"].as_array().unwrap().len(), 1);
}
