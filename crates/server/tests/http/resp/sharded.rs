//! Redis commands whose keys span the shards of a strong namespace.

use serde_json::json;
use tokio::task::JoinSet;

use super::*;

/// With this many keys, the chance that all lie in one of the eight shards is negligible.
const KEYS: usize = 12;

async fn sharded() -> (Running, Redis) {
    sharded_with(config()).await
}

pub(super) async fn sharded_with(config: ServerConfig) -> (Running, Redis) {
    let server = Running::with(config).await;
    let policy = json!({"mode": "strong", "shards": 8, "value_len_max": 1000});
    let body = json!({"name": "s", "policy": policy});
    let mut http = Client::connect(server.address).await;
    http.create_namespace(&body).await;
    let redis = select(server.resp_address).await;
    (server, redis)
}

pub(super) async fn select(address: Option<SocketAddr>) -> Redis {
    let mut redis = Redis::connect(address).await;
    redis.expect(&[("SELECT s", "OK")]).await;
    redis
}

/// Returns `command`, followed by each key with `suffix`.
fn on_all(command: &str, suffix: &str) -> String {
    (0..KEYS).fold(command.to_owned(), |line, key| {
        format!("{line} k{key}{suffix}")
    })
}

#[tokio::test]
async fn large_collection_moves_between_shards_with_its_expiry() {
    let (_server, mut redis) = sharded().await;
    let elements = Vec::from_iter((0..200).map(|number| format!("{number:0200}"))).join(" ");
    redis.call(&format!("RPUSH k0 {elements}")).await;
    redis.call("PEXPIREAT k0 4000000000000").await;
    for key in 1..KEYS {
        let rename = format!("RENAME k{} k{key}", key - 1);
        redis.expect(&[(&rename, "OK")]).await;
    }
    let exchanges = [
        ("LRANGE k11 0 -1", &*format!("[{elements}]")),
        ("PEXPIRETIME k11", "4000000000000"),
        ("DBSIZE", "1"),
    ];
    redis.expect(&exchanges).await;
}

#[tokio::test]
async fn watched_key_in_another_shard_fails_both_kinds_of_block() {
    let (server, mut redis) = sharded().await;
    let mut other = select(server.resp_address).await;
    for (command, reply) in [(on_all("DEL", ""), "[0]"), (on_all("MSET", " 1"), "[OK]")] {
        for is_disturbed in [true, false] {
            redis.expect(&[("WATCH guard", "OK")]).await;
            if is_disturbed {
                other
                    .expect(&[("SET guard 1", "OK"), ("DEL guard", "1")])
                    .await;
            }
            let reply = if is_disturbed { "nil" } else { reply };
            let block = [("MULTI", "OK"), (&*command, "QUEUED"), ("EXEC", reply)];
            redis.expect(&block).await;
        }
    }
}

#[tokio::test]
async fn concurrent_moves_neither_lose_nor_duplicate_an_element() {
    let (server, mut redis) = sharded().await;
    for key in 0..KEYS {
        redis.call(&format!("SADD k{key} {key}")).await;
    }
    let mut clients = JoinSet::new();
    for client in 1..=3 {
        let mut redis = select(server.resp_address).await;
        clients.spawn(async move {
            for from in (0..KEYS).chain(0..KEYS) {
                let to = (from + client) % KEYS;
                let reply = redis
                    .call(&format!("SMOVE k{from} k{to} {}", from % 4))
                    .await;
                assert!(
                    !reply.starts_with('-')
                        || reply.starts_with("-TRYAGAIN")
                        || reply.starts_with("-LOADING"),
                    "{reply}"
                );
            }
        });
    }
    clients.join_all().await;
    let mut total = 0;
    for key in 0..KEYS {
        total += redis
            .call(&format!("SCARD k{key}"))
            .await
            .parse::<usize>()
            .unwrap();
    }
    assert_eq!(total, KEYS);
    redis
        .expect(&[(&on_all("SUNIONSTORE all", ""), "12")])
        .await;
}

#[tokio::test]
async fn consumers_across_shards_make_progress_beside_producers() {
    let (server, mut redis) = sharded().await;
    // A long list takes several fetches, between which the producers can change it.
    let backlog = format!("RPUSH k0{}", " job".repeat(3000));
    redis.expect(&[(&backlog, "3000")]).await;
    let mut producers = Vec::new();
    for _ in 0..4 {
        let mut redis = select(server.resp_address).await;
        // With a `PING` after it, each push is a write of its own.
        let pushes = (encode("RPUSH k0 job") + &encode("PING")).repeat(1000);
        redis.write(pushes).await;
        producers.push(redis);
    }
    for key in 1..KEYS {
        let transfer = format!("BLMOVE k0 k{key} LEFT RIGHT 0");
        let pop = format!("BLPOP k0 k{key} 0");
        redis
            .expect(&[(&transfer, "job"), (&pop, "[k0 job]")])
            .await;
    }
    // The producers add 4,000 jobs in all.
    let len: usize = redis.call("LLEN k0").await.parse().unwrap();
    assert!(len < 6000, "the consumer waited for the producers: {len}");
}
