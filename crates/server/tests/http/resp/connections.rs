//! Pipelines, tokens and limits of a connection.

use std::time::Duration;

use ringwood_server::{BindError, Server, ServerConfig, Tokens};
use tokio::io::AsyncWriteExt;

use super::{Redis, config, encode, start, until_metric};

const TOKEN: &str = "0123456789abcdef";

#[tokio::test]
async fn pipeline_has_its_replies_in_order() {
    let (_server, mut redis) = start(config()).await;
    let exchanges = [
        ("SET n 1", "OK"),
        ("INCR n", "2"),
        ("PING", "PONG"),
        ("LPUSH n x", "-WRONGTYPE"),
        ("GET", "-ERR wrong number of arguments"),
        ("HSET h a b", "1"),
        ("HGETALL h", "[a b]"),
    ];
    redis.expect(&exchanges).await;
    assert!(redis.call("HELLO 3").await.starts_with("{server redis"));
    redis.expect(&[("HGETALL h", "{a b}")]).await;

    // A client that closes its side still gets all replies.
    redis.write("INCR n\r\n".repeat(3000)).await;
    redis.0.shutdown().await.unwrap();
    for count in 3..3003 {
        assert_eq!(redis.reply().await, count.to_string());
    }
    assert_eq!(redis.reply().await, "closed");
}

#[tokio::test]
async fn token_is_required_and_can_be_revoked() {
    let tokens = Tokens::parse(TOKEN.as_bytes()).unwrap();
    let mut config = config();
    config.tokens = Some(tokens.clone());
    let (server, mut redis) = start(config).await;
    let (auth, set) = (
        format!("AUTH {TOKEN}"),
        format!("SET k {}", "v".repeat(20_000)),
    );
    let exchanges = [
        ("SET k v", "-NOAUTH"),
        ("AUTH wrong", "-WRONGPASS"),
        (&auth, "OK"),
        ("DBSIZE", "0"),
        (&set, "OK"),
    ];
    redis.expect(&exchanges).await;

    let mut stranger = Redis::connect(server.resp_address).await;
    let error = "ERR Protocol error: unauthenticated bulk length";
    stranger.fails(&set, error).await;

    tokens.replace(&Tokens::parse(b"fedcba9876543210").unwrap());
    let exchanges = [
        ("DEL k", "-NOAUTH"),
        ("AUTH user fedcba9876543210", "OK"),
        ("DBSIZE", "1"),
    ];
    redis.expect(&exchanges).await;
}

#[tokio::test]
async fn client_that_does_not_authenticate_is_closed() {
    let mut config = config();
    config.tokens = Some(Tokens::parse(TOKEN.as_bytes()).unwrap());
    config.limits.idle_timeout = Duration::from_millis(50);
    let (_server, mut redis) = start(config).await;
    assert!(redis.reply().await.starts_with("-NOAUTH"));
    assert_eq!(redis.reply().await, "closed");
}

#[test]
fn listener_beyond_loopback_needs_a_token() {
    let mut config = ServerConfig {
        resp_listen: Some("192.0.2.1:6379".parse().unwrap()),
        ..ServerConfig::default()
    };
    let checked = Server::check(&config);
    assert!(matches!(checked, Err(BindError::OpenPort(_))));
    config.tokens = Some(Tokens::parse(TOKEN.as_bytes()).unwrap());
    Server::check(&config).unwrap();
}

#[tokio::test]
async fn connection_beyond_the_limit_gets_an_error() {
    let mut config = config();
    config.limits.connections = 1;
    let (server, mut redis) = start(config).await;
    redis.expect(&[("PING", "PONG")]).await;
    let mut extra = Redis::connect(server.resp_address).await;
    assert_eq!(extra.reply().await, "-ERR max number of clients reached");
}

#[tokio::test]
async fn client_list_and_info_describe_the_node() {
    let (server, mut redis) = start(config()).await;
    let mut other = Redis::connect(server.resp_address).await;
    let commands = ["CLIENT SETNAME worker", "SELECT 3", "SET k v"];
    other.expect(&commands.map(|command| (command, "OK"))).await;
    let list = redis.call("CLIENT LIST").await;
    let is_worker = |line: &str| line.contains("name=worker") && line.contains("db=3");
    assert!(list.lines().any(is_worker), "{list}");
    let info = redis.call("INFO").await;
    for line in ["loading:0", "connected_clients:2", "role:master"] {
        assert!(info.lines().any(|found| found == line), "{info}");
    }
    // `INFO` omits a database that does not respond at once.
    let listed = async { while !redis.call("INFO keyspace").await.contains("db3:keys=1,") {} };
    tokio::time::timeout(super::PATIENCE, listed).await.unwrap();
    other.write(encode("QUIT")).await;
    until_metric(server.address, "ringwood_resp_connections", |n| n == 1).await;
}
