//! Malformed, oversized and unread traffic: an error, bounded memory, and nothing applied.

use std::time::Duration;

use tokio::io::AsyncWriteExt;

use super::{Redis, config, encode, start, until_metric};

const DROPPED: &str = "ringwood_resp_connections_dropped_total";

#[tokio::test]
async fn malformed_input_gets_an_error_and_nothing_after_it_runs() {
    let mut config = config();
    config.limits.body_bytes = 12 << 20;
    let (server, mut other) = start(config).await;
    let web_page = "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 27\r\n\r\n";
    let oversized = encode(&format!("SET k {}", "v".repeat(9 << 20)));
    for (bad, error) in [
        ("*x\r\n", "invalid multibulk length"),
        ("*99999999999\r\n", "invalid multibulk length"),
        (&oversized, "invalid bulk length"),
        ("*1\r\n$-5\r\n", "invalid bulk length"),
        ("*1\r\n$9999999999\r\n", "invalid bulk length"),
        (
            "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nvv\r\n",
            "expected CRLF",
        ),
        (&"*1\r\n".repeat(100_000), "expected '$', got '*'"),
        (&"x".repeat(70_000), "too big inline request"),
        ("SET k \"v\r\n", "unbalanced quotes"),
        (web_page, "this port serves the Redis protocol"),
        ("GET /k HTTP/1.1\r\n\r\n", "this port serves the Redis"),
    ] {
        let mut redis = Redis::connect(server.resp_address).await;
        let input = format!("PING\r\n{bad}{}", encode("SET k v"));
        redis.write(input).await;
        assert_eq!(redis.reply().await, "PONG");
        let reply = redis.reply().await;
        let expected = format!("-ERR Protocol error: {error}");
        assert!(reply.starts_with(&expected), "{reply}");
        assert_eq!(redis.reply().await, "closed");
    }
    other.expect(&[("DBSIZE", "0")]).await;
}

#[tokio::test]
async fn half_a_request_times_out_and_an_idle_connection_does_not() {
    let mut config = config();
    config.limits.body_timeout = Duration::from_millis(200);
    config.limits.idle_timeout = Duration::from_millis(100);
    let (server, mut idle) = start(config).await;
    let mut redis = Redis::connect(server.resp_address).await;
    let request = encode(&format!("SET k {}", "v".repeat(200_000)));
    redis.write(&request[..100_000]).await;
    let reply = redis.reply().await;
    assert!(reply.contains("did not arrive in time"), "{reply}");
    assert_eq!(redis.reply().await, "closed");
    idle.expect(&[("GET k", "nil")]).await;
}

#[tokio::test]
async fn client_that_never_reads_is_dropped_after_a_bounded_number_of_commands() {
    let mut config = config();
    config.limits.write_timeout = Duration::from_millis(300);
    let (server, mut other) = start(config).await;
    let set = format!("SET k {}", "v".repeat(500_000));
    other.expect(&[(&set, "OK")]).await;

    let mut redis = Redis::connect(server.resp_address).await;
    let pipeline = encode("GET k").repeat(10_000) + &encode("SET late 1");
    // The server may close the connection before the write ends.
    let _ = redis.0.write_all(pipeline.as_bytes()).await;
    until_metric(server.address, DROPPED, |count| count == 1).await;
    // The 10,000 replies would have had 5 GB.
    until_metric(server.address, "ringwood_resp_commands_total", |n| n < 200).await;
    until_metric(server.address, "ringwood_http_answer_bytes", |len| len == 0).await;
    other.expect(&[("GET late", "nil")]).await;
}

#[tokio::test]
async fn pipeline_larger_than_the_socket_buffers_does_not_deadlock() {
    let (server, mut redis) = start(config()).await;
    let value = "v".repeat(100_000);
    redis
        .write(encode(&format!("ECHO {value}")).repeat(300))
        .await;
    for _ in 0..300 {
        assert!(redis.reply().await == value);
    }
    drop(redis);
    until_metric(server.address, "ringwood_http_body_bytes", |len| len == 0).await;
}

#[tokio::test]
async fn queued_transactions_count_towards_the_memory_for_requests() {
    let mut config = config();
    config.limits.body_bytes = 100_000;
    config.limits.body_timeout = Duration::from_millis(500);
    let (server, mut first) = start(config).await;
    let mut second = Redis::connect(server.resp_address).await;
    let set = encode(&format!("SET k {}", "v".repeat(1000)));
    let transaction = encode("MULTI") + &set.repeat(70);
    first.write(&transaction).await;
    for _ in 0..71 {
        assert!(!first.reply().await.starts_with('-'));
    }
    second.write(transaction + &encode("EXEC")).await;
    let mut reply = second.reply().await;
    while reply == "OK" || reply == "QUEUED" {
        reply = second.reply().await;
    }
    assert!(reply.starts_with("-OOM"), "{reply}");
    first.expect(&[("DISCARD", "OK"), ("GET k", "nil")]).await;
}
