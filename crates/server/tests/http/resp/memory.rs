//! Many clients share little memory for requests and replies.

use futures_util::future::join_all;

use super::{PATIENCE, Redis, config, start, until_metric};

#[tokio::test]
async fn large_commands_take_turns_with_the_memory_and_run_once() {
    let mut config = config();
    (config.limits.body_bytes, config.limits.answer_bytes) = (512 << 10, 512 << 10);
    (config.limits.body_timeout, config.limits.request_timeout) = (PATIENCE, PATIENCE);
    let ((server, mut first), value) = (start(config).await, "v".repeat(200_000));
    first.expect(&[("SET runs 0", "OK")]).await;
    let client = async |number: usize| {
        let mut redis = Redis::connect(server.resp_address).await;
        let (set, take) = (format!("SET {number} {value}"), format!("GETDEL {number}"));
        redis
            .expect(&[
                (&set, "OK"),
                ("MULTI", "OK"),
                ("INCR runs", "QUEUED"),
                (&take, "QUEUED"),
            ])
            .await;
        assert!(redis.call("EXEC").await.ends_with(&format!(" {value}]")));
        redis
            .expect(&[(&set, "OK"), (&take, &value), (&take, "nil")])
            .await;
    };
    join_all((0..20).map(client)).await;
    first.expect(&[("GET runs", "20")]).await;
    for budget in ["ringwood_http_answer_bytes", "ringwood_http_body_bytes"] {
        until_metric(server.address, budget, |len| len == 0).await;
    }
}

#[tokio::test]
async fn cached_branches_count_towards_the_memory_budget() {
    let (server, mut redis) = start(config()).await;
    let members = Vec::from_iter((0..5000).map(|at| format!("{at} member-{at:020}")));
    let add = format!("ZADD board {}", members.join(" "));
    redis
        .expect(&[
            (&add, "5000"),
            ("ZADD board 1 first", "1"),
            ("ZADD board 2 second", "1"),
        ])
        .await;
    let series = r#"ringwood_memory_bytes{consumer="application"}"#;
    until_metric(server.address, series, |bytes| bytes > 0).await;
}
