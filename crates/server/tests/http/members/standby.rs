//! Roles and fences in a cluster of three members.

use super::*;

/// Sends `body` to a route of the namespace `name`, with the term that it expects.
async fn send(
    node: &Whole,
    (method, route): (&str, &str),
    name: &str,
    term: u64,
    mut body: Value,
) -> Answer {
    let mut client = Client::connect(node.address).await;
    let path = format!("/v1/namespaces/{name}");
    let uid = client.get(&path).await.json()["uid"].clone();
    body["expected"] = json!({"uid": uid, "term": term});
    client.json(method, &format!("{path}/{route}"), &body).await
}

async fn set_role(node: &Whole, name: &str, term: u64, role: Value) -> Answer {
    send(node, ("PUT", "role"), name, term, json!({"role": role})).await
}

async fn unconfirmed(node: &Whole, name: &str, term: u64) -> Value {
    let answer = send(node, ("POST", "fence"), name, term, json!({})).await;
    assert_eq!(answer.status, 200, "{}", answer.json());
    answer.json()["unconfirmed"].clone()
}

/// Writes new keys until a write is refused, and returns the number of acknowledged ones.
async fn write_until_stopped(
    address: SocketAddr,
    prefix: String,
    started: tokio::sync::oneshot::Sender<()>,
) -> usize {
    let mut client = Client::connect(address).await;
    let (mut count, mut started) = (0, Some(started));
    while client.put(&format!("{prefix}{count}"), b"v").await.status == 204 {
        count += 1;
        started.take().map(|started| started.send(()));
    }
    count
}

#[tokio::test]
#[ignore = "slow"]
async fn fence_ends_the_writes_of_all_coordinators_and_an_abandoned_stop_ends_by_itself() {
    let config = ServerConfig::default;
    let mut nodes = Whole::three_with_shards(config(), config(), 2).await;
    let stopped = || json!({"state": "stopped", "successor": {"uid": "b", "term": 1}});
    let mut client = Client::connect(nodes[0].address).await;
    for name in ["default", "s"] {
        let mut writers = Vec::new();
        for (index, node) in nodes.iter().enumerate() {
            let (started, has_started) = tokio::sync::oneshot::channel();
            let prefix = format!("/v1/namespaces/{name}/raw/{index}-");
            writers.push(tokio::spawn(write_until_stopped(
                node.address,
                prefix,
                started,
            )));
            has_started.await.unwrap();
        }
        let (first, second) = tokio::join!(
            set_role(&nodes[1], name, 0, stopped()),
            set_role(&nodes[2], name, 0, stopped())
        );
        let mut statuses = [first.status, second.status];
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 409]);
        assert_eq!(unconfirmed(&nodes[0], name, 1).await, json!([]));
        let path = format!("/v1/namespaces/{name}/kv?limit=1000");
        let fenced = client.get(&path).await.json()["items"].clone();
        let keys = Vec::from_iter(
            fenced
                .as_array()
                .unwrap()
                .iter()
                .map(|one| one["key"].clone()),
        );
        for (index, writer) in writers.into_iter().enumerate() {
            let last = writer.await.unwrap() - 1;
            assert!(keys.contains(&json!(format!("{index}-{last}"))), "{name}");
        }
        assert_eq!(client.get(&path).await.json()["items"], fenced);
    }

    // Only a strong namespace can be fenced without a node.
    for name in ["default", "s"] {
        let until = Instant::now() + PATIENCE;
        let path = format!("/v1/namespaces/{name}/raw/resumed");
        while client.put(&path, b"v").await.status != 204 {
            assert!(Instant::now() < until, "{name} stays stopped");
            sleep(Duration::from_millis(200)).await;
        }
    }
    drop(nodes.pop());
    let missing = unconfirmed(&nodes[0], "default", 2).await;
    assert!(
        missing.as_array().unwrap().contains(&json!("n3")),
        "{missing}"
    );
    assert_eq!(unconfirmed(&nodes[0], "s", 2).await, json!([]));
}
