//! Blocking commands: waking, order, timeouts and disconnection.

use std::net::SocketAddr;

use serde_json::json;

use super::{Redis, config, encode, start, until_metric};
use crate::client::Client;
use crate::members::{self, Whole};

const BLOCKED: &str = "ringwood_resp_connections_blocked";

/// Sends `command` on a new connection, and waits until `count` connections are blocked.
async fn block(addresses: (SocketAddr, Option<SocketAddr>), command: &str, count: u64) -> Redis {
    let mut redis = Redis::connect(addresses.1).await;
    redis.write(encode(command)).await;
    until_metric(addresses.0, BLOCKED, |blocked| blocked == count).await;
    redis
}

#[tokio::test]
async fn waiters_are_served_in_order_and_a_disconnected_one_takes_nothing() {
    let (server, mut redis) = start(config()).await;
    let addresses = (server.address, server.resp_address);
    let gone = block(addresses, "BLPOP jobs 0", 1).await;
    let mut first = block(addresses, "BLPOP other jobs 0", 2).await;
    let mut second = block(addresses, "BLPOP jobs 0", 3).await;
    first.write(encode("PING")).await;
    drop(gone);
    until_metric(server.address, BLOCKED, |blocked| blocked == 2).await;

    redis.expect(&[("RPUSH jobs a b c", "3")]).await;
    assert_eq!(first.reply().await, "[jobs a]");
    assert_eq!(first.reply().await, "PONG");
    assert_eq!(second.reply().await, "[jobs b]");
    redis.expect(&[("LRANGE jobs 0 -1", "[c]")]).await;
}

#[tokio::test]
async fn blocking_command_times_out_and_does_not_wait_in_a_transaction() {
    let (_server, mut redis) = start(config()).await;
    let exchanges = [
        ("BRPOP jobs 0.05", "nil"),
        ("BRPOP jobs -1", "-ERR timeout is negative"),
        ("MULTI", "OK"),
        ("BLPOP jobs 0", "QUEUED"),
        ("EXEC", "[nil]"),
        ("SET text 1", "OK"),
        ("BLPOP text 0", "-WRONGTYPE"),
        (&format!("BLPOP {}0", "k ".repeat(1025)), "-ERR a blocking"),
    ];
    redis.expect(&exchanges).await;
}

#[tokio::test]
async fn move_does_not_hold_up_the_waiters_for_its_destination() {
    let (server, mut redis) = start(config()).await;
    let addresses = (server.address, server.resp_address);
    let mut mover = block(addresses, "BLMOVE from to LEFT RIGHT 0", 1).await;
    let mut popper = block(addresses, "BLPOP to 0", 2).await;
    redis.expect(&[("RPUSH to a", "1")]).await;
    assert_eq!(popper.reply().await, "[to a]");
    // A flush interrupts the watch of the key, but not the wait.
    let exchanges = [("FLUSHDB", "OK"), ("RPUSH from b", "1")];
    redis.expect(&exchanges).await;
    assert_eq!(mover.reply().await, "b");
}

#[tokio::test]
async fn shutdown_closes_idle_and_blocked_connections() {
    let (server, mut idle) = start(config()).await;
    idle.expect(&[("SET k v", "OK")]).await;
    let mut blocked = block((server.address, server.resp_address), "BLPOP jobs 0", 1).await;
    assert_eq!(server.stop().await.0, 0, "no connection had to be cut");
    assert_eq!(idle.reply().await, "closed");
    assert_eq!(blocked.reply().await, "closed");
}

#[tokio::test]
async fn nodes_race_to_create_a_database_and_a_push_wakes_a_waiter_on_another_node() {
    let one = Whole::with(members::config("n1", None), config()).await;
    let two = Whole::with(members::config("n2", Some(&one)), config()).await;
    let mut clients = Vec::new();
    for node in [&one, &two, &one, &two] {
        let mut redis = Redis::connect(node.resp_address).await;
        redis.write(encode("INCR n")).await;
        clients.push(redis);
    }
    let mut counts = Vec::new();
    for redis in &mut clients {
        counts.push(redis.reply().await);
    }
    counts.sort();
    assert_eq!(counts, ["1", "2", "3", "4"]);

    for (waiter, pusher) in [(&two, 0), (&one, 1)] {
        let mut waiter = block((waiter.address, waiter.resp_address), "BLPOP jobs 0", 1).await;
        clients[pusher].expect(&[("RPUSH jobs a", "1")]).await;
        assert_eq!(waiter.reply().await, "[jobs a]");
    }
}

#[tokio::test]
async fn waiter_wakes_in_a_namespace_without_history() {
    let (server, mut redis) = start(config()).await;
    let namespace = json!({"name": "redis", "policy": {"mode": "strong", "history_seconds": 0}});
    let mut http = Client::connect(server.address).await;
    let created = http.json("POST", "/v1/namespaces", &namespace).await;
    assert_eq!(created.status, 201);
    let mut waiter = block((server.address, server.resp_address), "BLPOP jobs 20", 1).await;
    redis.expect(&[("RPUSH jobs a", "1")]).await;
    assert_eq!(waiter.reply().await, "[jobs a]");
}
