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

/// Fences `term` and asserts that all nodes confirm it. On a slow host, a node can miss the first fence.
async fn fence_completely(node: &Whole, name: &str, term: u64) {
    if unconfirmed(node, name, term).await != json!([]) {
        assert_eq!(unconfirmed(node, name, term).await, json!([]));
    }
}

/// Overwrites one key with rising numbers until the namespace is stopped. Returns the last acknowledged one.
async fn write_until_stopped(
    address: SocketAddr,
    path: String,
    started: tokio::sync::oneshot::Sender<()>,
) -> u64 {
    let mut client = Client::connect(address).await;
    let (mut last, mut started) = (0, Some(started));
    let until = Instant::now() + PATIENCE;
    loop {
        assert!(Instant::now() < until, "{path} is never stopped");
        let answer = client.put(&path, (last + 1).to_string().as_bytes()).await;
        if answer.status == 204 {
            last += 1;
            started.take().map(|started| started.send(()));
        } else if answer.code() == "WRITES_STOPPED" {
            return last;
        }
    }
}

async fn read_numbers(client: &mut Client, paths: &[String]) -> Vec<u64> {
    let mut numbers = Vec::new();
    for path in paths {
        numbers.push(client.get(path).await.json().as_u64().unwrap());
    }
    numbers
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
        let paths = ["a", "b", "c"].map(|key| format!("/v1/namespaces/{name}/raw/{key}"));
        for (node, path) in nodes.iter().zip(&paths) {
            let (started, has_started) = tokio::sync::oneshot::channel();
            let writer = write_until_stopped(node.address, path.clone(), started);
            writers.push(tokio::spawn(writer));
            has_started.await.unwrap();
        }
        let (first, second) = tokio::join!(
            set_role(&nodes[1], name, 0, stopped()),
            set_role(&nodes[2], name, 0, stopped())
        );
        let mut statuses = [first.status, second.status];
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 409]);
        fence_completely(&nodes[0], name, 1).await;
        let fenced = read_numbers(&mut client, &paths).await;
        for (writer, &stored) in writers.into_iter().zip(&fenced) {
            let acknowledged = writer.await.unwrap();
            assert!(stored >= acknowledged, "{name}: {stored} < {acknowledged}");
        }
        assert_eq!(read_numbers(&mut client, &paths).await, fenced);
    }

    for name in ["default", "s"] {
        let until = Instant::now() + PATIENCE;
        let path = format!("/v1/namespaces/{name}/raw/resumed");
        while client.put(&path, b"v").await.status != 204 {
            assert!(Instant::now() < until, "{name} stays stopped");
            sleep(Duration::from_millis(200)).await;
        }
    }

    // Only a strong namespace can be fenced without a node.
    drop(nodes.pop());
    let missing = unconfirmed(&nodes[0], "default", 2).await;
    assert!(
        missing.as_array().unwrap().contains(&json!("n3")),
        "{missing}"
    );
    assert_eq!(unconfirmed(&nodes[0], "s", 2).await, json!([]));
}
