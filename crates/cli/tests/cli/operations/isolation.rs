//! The load or the outage of one namespace stops neither other namespaces nor administration.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use ringwood_testkit::http;

use crate::cluster::{TIMEOUT, free_address, wait_until};
use crate::support::{Server, must, ringwood, run};

/// Starts a node with the strong namespaces `busy` and `calm`.
fn start(arguments: &[&str]) -> (tempfile::TempDir, Server) {
    let directory = tempfile::tempdir().unwrap();
    let node = Server::start_with(&directory.path().join("data"), arguments);
    for name in ["busy", "calm"] {
        must(
            &node,
            &format!("namespace create {name} --mode strong --shards 1"),
        );
    }
    (directory, node)
}

fn send(address: &str, text: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(address.trim_start_matches("http://")).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(text.as_bytes()).unwrap();
    BufReader::new(stream)
}

fn next_line(stream: &mut BufReader<TcpStream>) -> String {
    stream
        .lines()
        .next()
        .and_then(Result::ok)
        .unwrap_or_default()
}

/// Sends `text` on a new connection, and keeps that if the first line of the response has `success`.
fn hold(address: &str, text: &str, success: &str) -> Option<BufReader<TcpStream>> {
    let mut stream = send(address, text);
    next_line(&mut stream).contains(success).then_some(stream)
}

fn head(method: &str, namespace: &str, path: &str, headers: &str) -> String {
    format!(
        "{method} /v1/namespaces/{namespace}/{path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n"
    )
}

/// Lets `busy` take all that it can of a pool of 64, and checks that the node still serves others.
fn check_pool(limit: &str, method: &str, path: &str, headers: &str, success: &str) {
    let (_directory, node) = start(&["--set", &format!("limits.{limit}=64")]);
    let take = |namespace| hold(&node.url, &head(method, namespace, path, headers), success);
    let held = Vec::from_iter((0..64).map_while(|_| take("busy")));
    assert!(held.len() > 48, "{}", held.len());
    let others = Vec::from_iter((0..3).map_while(|_| take("calm")));
    assert_eq!(others.len(), 3);
    http::call("DELETE", &node.url, "/v1/namespaces/busy", "").unwrap();
}

#[test]
fn namespace_gets_a_share_of_the_requests() {
    check_pool(
        "requests",
        "PUT",
        "raw/k",
        "Content-Length: 5\r\nExpect: 100-continue\r\n",
        " 100 ",
    );
}

#[test]
fn namespace_gets_a_share_of_the_watches() {
    check_pool("requests", "GET", "watch?key=k", "", " 200 ");
}

#[test]
fn namespace_gets_a_share_of_the_http_connections() {
    check_pool("connections", "GET", "watch?key=k", "", " 200 ");
}

#[test]
fn namespace_gets_a_share_of_the_redis_connections() {
    let redis = free_address();
    let (_directory, node) = start(&["--resp-listen", &redis, "--set", "limits.connections=64"]);
    let held = Vec::from_iter((0..64).map_while(|_| hold(&redis, "GET k\r\n", "$-1")));
    assert!(held.len() > 48, "{}", held.len());
    assert!(hold(&redis, "PING\r\n", "PONG").is_some());
    http::call("PUT", &node.url, "/v1/namespaces/calm/raw/k", "v").unwrap();
}

/// Blocks `count` clients in `wait`, and checks that `wake` serves them all.
fn check_blocked_clients(count: usize, setting: &str, wait: &str, wake: &str) {
    let redis = free_address();
    let (_directory, node) = start(&["--resp-listen", &redis, "--set", setting]);
    assert!(hold(&redis, "GET k\r\n", "$-1").is_some());
    let mut clients: Vec<_> = (0..count).map(|_| send(&redis, "")).collect();
    for client in &mut clients {
        client.get_mut().write_all(wait.as_bytes()).unwrap();
    }
    wait_until("the clients are blocked", || {
        let page = http::call("GET", &node.url, "/metrics", "").unwrap();
        assert!(
            !page.contains("ringwood_resp_errors_total{"),
            "a client was refused"
        );
        page.contains(&format!("\nringwood_resp_connections_blocked {count}\n"))
    });
    assert!(hold(&node.url, &head("GET", "redis", "watch?key=k", ""), " 200 ").is_some());
    let _producer = send(&redis, wake);
    for client in &mut clients {
        let reply = next_line(client);
        assert!(matches!(&*reply, "*1" | "*2"), "{reply}");
    }
}

#[test]
fn blocked_clients_need_no_request_permits() {
    let push = format!("LPUSH jobs{}\r\n", " j".repeat(150));
    check_blocked_clients(150, "limits.requests=64", "BRPOP jobs 0\r\n", &push);
    check_blocked_clients(
        150,
        "limits.requests=64",
        "XREAD BLOCK 0 STREAMS s $\r\n",
        "XADD s * f v\r\n",
    );
}

#[test]
fn default_share_of_one_namespace_is_the_capacity_of_a_0_16_node() {
    let shown = run(&mut ringwood(&["config", "show"])).out;
    let value = |key: &str| -> u64 {
        let line = shown
            .lines()
            .find(|line| line.contains(&format!("limits.{key} ")))
            .expect(key);
        line.split(|c: char| !c.is_ascii_digit())
            .find_map(|part| part.parse().ok())
            .unwrap()
    };
    assert!(value("requests") * 7 / 8 >= 4096);
    assert!(value("connections") * 31 / 32 * 7 / 8 >= 20_000);
}

#[test]
fn namespace_gets_a_share_of_the_memory_for_bodies() {
    let (_directory, node) = start(&["--set", "limits.body_bytes=1MiB"]);
    let post = |path: &str, body: &str| {
        http::call(
            "POST",
            &node.url,
            &format!("/v1/namespaces/busy/{path}"),
            body,
        )
        .unwrap()
    };
    let [holder, waiter] = [(); 2].map(|()| {
        serde_json::from_str::<serde_json::Value>(&post("leases", r#"{"ttl":600,"for_key":"k"}"#))
            .unwrap()["lease"]
            .take()
    });
    post("locks/k", &format!(r#"{{"lease":{holder}}}"#));
    // A request for a lock keeps its body while it waits.
    let body = format!(
        "{:32768}",
        format!(r#"{{"lease":{waiter},"wait_ms":60000}}"#)
    );
    let request = head("POST", "busy", "locks/k", "Content-Length: 32768\r\n") + &body;
    let _held = Vec::from_iter((0..40).map(|_| send(&node.url, &request)));
    wait_until("the bodies fill their share", || {
        http::metric::<u64>(&node.url, "ringwood_http_body_bytes").unwrap() > 800 << 10
    });
    http::call("PUT", &node.url, "/v1/namespaces/calm/raw/k", &body).unwrap();
}

#[test]
#[ignore = "slow"]
fn long_outage_refuses_http_requests_early_while_redis_commands_wait() {
    let [redis, peer, other_peer] = [(); 3].map(|()| free_address());
    let (directory, node) = start(&[
        "--name",
        "n1",
        "--peer-listen",
        &peer,
        "--partitions",
        "8",
        // Otherwise the node would close the connection of the waiting command.
        "--set=resp.shed_clients=false",
        "--resp-listen",
        &redis,
        "--set",
        "limits.request_timeout=80s",
    ]);
    let join = |name, own: &str| {
        Server::start_with(
            &directory.path().join(name),
            &["--name", name, "--peer-listen", own, "--join", &peer],
        )
    };
    let mut others = [join("n2", &other_peer), join("n3", &free_address())];
    wait_until("the shards have three voters", || {
        let reply = http::ask(&node.url, "/v1/cluster/shards").unwrap();
        reply["shards"]
            .as_array()
            .unwrap()
            .iter()
            .all(|shard| shard["voters"].as_array().is_some_and(|all| all.len() == 3))
    });
    let mut worker = hold(&redis, "SELECT busy\r\n", "+OK").unwrap();
    others.iter_mut().for_each(Server::kill);
    let url = format!("{}/v1/namespaces/busy/raw", node.url);
    let mut number = 0;
    // The client leaves long before the deadline, so it can only see an early refusal.
    wait_until("a put is refused early", || {
        number += 1;
        let put = http::agent_with(Duration::from_secs(3)).put(format!("{url}/{number}"));
        put.header("Ringwood-Timeout-Ms", "10000")
            .send("v")
            .is_ok_and(|mut response| {
                let text = response.body_mut().read_to_string().unwrap_or_default();
                text.contains("NO_LEADER") && text.contains("not_applied")
            })
    });
    write!(worker.get_mut(), "SETNX {number} job\r\n").unwrap();
    // A refusal of the command would arrive during these requests.
    for _ in 0..3 {
        let get = http::agent()
            .get(format!("{url}/k"))
            .header("Ringwood-Timeout-Ms", "10000");
        assert!(get.call().unwrap().status().is_server_error());
    }
    others.iter_mut().for_each(Server::begin_restart);
    assert_eq!(next_line(&mut worker), ":1");
    http::call("GET", &url, &format!("/{number}"), "").unwrap();
}

#[test]
fn ended_snapshot_scans_leave_the_snapshot_of_a_running_one() {
    let (_directory, node) = start(&[]);
    must(&node, "namespace create s --mode strong --shards 4");
    let url = format!("{}/v1/namespaces/s/raw", node.url);
    let put = |key| http::call("PUT", &url, key, "v").unwrap();
    put("/a");
    put("/b");
    let scan = |query: &str| {
        http::ask(
            &node.url,
            &format!("/v1/namespaces/s/kv?snapshot=true{query}"),
        )
        .unwrap()
    };
    let first = scan("&limit=1");
    put("/c");
    for _ in 0..40 {
        assert!(scan("")["cursor"].is_null());
    }
    let rest = scan(&format!("&cursor={}", first["cursor"].as_str().unwrap()));
    assert_eq!(rest["items"].as_array().unwrap().len(), 1);
}
