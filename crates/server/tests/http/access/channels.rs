//! Tenants cannot reach each other's channels, keyspace events or connections.

use super::*;

#[tokio::test]
async fn tenants_have_separate_channels_until_their_tokens_end() {
    let secured = Secured::start().await;
    secured.create("redis-1", json!({"mode": "strong"})).await;
    let connect = async |name: &str, scope: (&str, &str)| {
        secured
            .redis(&secured.issue(name, Role::Writer, Some(scope)))
            .await
    };
    let mut own = connect("own", (STRONG, "a/")).await;
    let mut neighbour = connect("neighbour", (STRONG, "b/")).await;
    let mut stranger = connect("stranger", ("redis-1", "")).await;
    let mut root = secured.redis(ROOT).await;
    own.expect(&[
        ("PSUBSCRIBE a/*", "[psubscribe a/* 1]"),
        ("SUBSCRIBE a/c", "[subscribe a/c 2]"),
    ])
    .await;

    let blind = [
        ("PUBSUB CHANNELS", "[]"),
        ("PUBSUB NUMSUB a/c", "[a/c 0]"),
        ("PUBSUB NUMPAT", "0"),
        ("CLIENT KILL TYPE pubsub", "0"),
    ];
    neighbour.expect(&blind).await;
    for command in [
        "PUBLISH a/c m",
        "SUBSCRIBE b/c a/c",
        "PSUBSCRIBE *",
        "SUBSCRIBE __keyspace@0__:a/k",
        "SUBSCRIBE __keyevent@0__:set",
        "CONFIG SET notify-keyspace-events KEA",
    ] {
        neighbour.fails(command, "NOPERM").await;
    }
    stranger
        .expect(&[
            ("PUBLISH a/c m", "-NOPERM"),
            ("SELECT 1", "OK"),
            ("PUBLISH a/c m", "0"),
        ])
        .await;
    stranger.expect(&blind).await;
    stranger
        .expect(&[("PSUBSCRIBE *", "[psubscribe * 1]")])
        .await;

    neighbour.call("SUBSCRIBE __keyspace@0__:b/k").await;
    let exchanges = [
        ("CONFIG SET notify-keyspace-events KEA", "OK"),
        ("SET b/k 1", "OK"),
        ("PUBLISH a/d m", "1"),
    ];
    root.expect(&exchanges).await;
    assert_eq!(neighbour.reply().await, "[message __keyspace@0__:b/k set]");
    assert_eq!(own.reply().await, "[pmessage a/* a/d m]");
    assert_eq!(stranger.call("PING").await, "[pong ]");

    secured.revoke("own");
    assert!(own.reply().await.starts_with("-NOAUTH"));
    assert_eq!(own.reply().await, "closed");
}
