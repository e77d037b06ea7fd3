//! Pub/sub, `CLIENT KILL` and `CLIENT UNBLOCK`.

use super::*;
use crate::members::{self, Whole};

async fn subscriber(address: Option<SocketAddr>, command: &str) -> Redis {
    let mut redis = Redis::connect(address).await;
    assert_eq!(redis.call(command).await, format!("[{command} 1]"));
    redis
}

#[tokio::test]
async fn subscription_holds_on_another_node_once_it_is_acknowledged() {
    let one = Whole::with(members::config("n1", None), config()).await;
    let two = Whole::with(members::config("n2", Some(&one)), config()).await;
    let mut publisher = Redis::connect(one.resp_address).await;
    let mut listener = Redis::connect(two.resp_address).await;
    for round in 0..20 {
        let channel = format!("c{round}");
        assert_eq!(
            listener.call(&format!("SUBSCRIBE {channel}")).await,
            format!("[subscribe {channel} 1]")
        );
        for number in 0..3 {
            publisher.call(&format!("PUBLISH {channel} {number}")).await;
        }
        for number in 0..3 {
            assert_eq!(
                listener.reply().await,
                format!("[message {channel} {number}]")
            );
        }
        assert_eq!(
            listener.call("UNSUBSCRIBE").await,
            format!("[unsubscribe {channel} 0]")
        );
    }
    listener.call("SSUBSCRIBE s").await;
    let exchanges = [
        ("PUBSUB CHANNELS", "[]"),
        ("PUBSUB SHARDNUMSUB s", "[s 1]"),
        ("SPUBLISH s m", "1"),
    ];
    publisher.expect(&exchanges).await;
    assert_eq!(listener.reply().await, "[smessage s m]");
}

#[tokio::test]
async fn subscriber_that_does_not_read_is_disconnected() {
    let mut config = config();
    config.limits.behind_bytes = 4 << 20;
    let (server, mut redis) = start(config).await;
    let _slow = subscriber(server.resp_address, "subscribe c").await;
    let mut fast = subscriber(server.resp_address, "subscribe c").await;
    let payload = "m".repeat(256 << 10);
    for sent in 0.. {
        assert!(sent < 400, "100 MiB wait for the slow subscriber");
        let receivers = redis.call(&format!("PUBLISH c {payload}")).await;
        assert!(fast.reply().await == format!("[message c {payload}]"));
        if receivers == "1" {
            break;
        }
    }
    until_metric(server.address, "ringwood_pubsub_buffered_bytes", |len| {
        len == 0
    })
    .await;
}

#[tokio::test]
async fn blocked_client_gets_messages_and_can_be_unblocked_and_killed() {
    let (server, mut redis) = start(config()).await;
    let mut other = Redis::connect(server.resp_address).await;
    other.call("HELLO 3").await;
    let id = other.call("CLIENT ID").await;
    other.expect(&[("SUBSCRIBE c", "[subscribe c 1]")]).await;
    for (reason, reply) in [("TIMEOUT", "nil"), ("ERROR", "-UNBLOCKED")] {
        let unblock = format!("CLIENT UNBLOCK {id} {reason}");
        assert_eq!(redis.call(&unblock).await, "0");
        other.write(encode("BLPOP jobs 0")).await;
        until_metric(
            server.address,
            "ringwood_resp_connections_blocked",
            |count| count == 1,
        )
        .await;
        assert_eq!(redis.call("PUBLISH c m").await, "1");
        assert_eq!(other.reply().await, "[message c m]");
        assert_eq!(redis.call(&unblock).await, "1");
        assert!(other.reply().await.starts_with(reply));
    }
    redis
        .expect(&[
            ("CLIENT KILL TYPE normal", "0"),
            ("CLIENT KILL TYPE pubsub", "1"),
        ])
        .await;
    assert_eq!(other.reply().await, "closed");
    until_metric(server.address, "ringwood_pubsub_subscribers", |count| {
        count == 0
    })
    .await;
    assert_eq!(redis.call("CLIENT KILL TYPE normal SKIPME no").await, "1");
    assert_eq!(redis.reply().await, "closed");
}
