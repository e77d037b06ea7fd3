//! Scripts whose keys span eight shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::task::JoinSet;

use super::sharded::{select, sharded_with};
use super::*;

/// Increments twelve undeclared keys, and returns their sum.
const COUNT_ALL: &str = "local n=0 for i=1,12 do n=n+redis.call('incr','k'..i) end return n";

/// Returns an `EVAL` command. Its source uses tabs, because a space separates the arguments.
pub(super) fn eval(source: &str, arguments: &str) -> String {
    format!("EVAL {} {arguments}", source.replace(' ', "\t"))
}

#[tokio::test]
async fn scripts_use_declared_and_undeclared_keys_of_all_shards() {
    let (server, mut redis) = sharded_with(patient_config()).await;
    let mut subscriber = select(server.resp_address).await;
    subscriber.call("SUBSCRIBE c").await;
    let declared = "12 k1 k2 k3 k4 k5 k6 k7 k8 k9 k10 k11 k12";
    let exchanges = [
        (&*eval("return redis.call('exists',KEYS[1])", "1 k1"), "0"),
        (&eval(COUNT_ALL, "0"), "12"),
        (&eval(COUNT_ALL, declared), "24"),
        (&format!("EVALSHA {:040} {declared}", 0), "-NOSCRIPT"),
        (
            &eval("redis.call('incr','k1') error('x')", declared),
            "-ERR",
        ),
        (
            &eval("redis.call('incr','k1') redis.call('set','',1)", declared),
            "-ERR",
        ),
        ("GET k1", "3"),
        (
            &eval("return redis.call('keys','k1*')", "0"),
            "[k1 k10 k11 k12]",
        ),
        (
            &eval("return redis.call('publish','c',redis.call('dbsize'))", "0"),
            "1",
        ),
        (
            &eval("return ('x'):rep(1e5)", declared),
            &"x".repeat(100_000),
        ),
        (&eval("return redis.call('flushdb')", "0"), "OK"),
        ("DBSIZE", "0"),
        ("PUBLISH c end", "1"),
    ];
    redis.expect(&exchanges).await;
    assert_eq!(subscriber.reply().await, "[message c 12]");
    assert_eq!(subscriber.reply().await, "[message c end]");
    until_metric(
        server.address,
        "ringwood_resp_cross_shard_scripts_total",
        |count| count >= 7,
    )
    .await;
}

#[tokio::test]
async fn line_1_concurrent_scripts_run_once_each_beside_one_that_fails() {
    let (server, _redis) = sharded_with(patient_config()).await;
    let mut clients = JoinSet::new();
    for _ in 0..6 {
        let mut redis = select(server.resp_address).await;
        clients.spawn(async move {
            let mut sums = Vec::new();
            for _ in 0..5 {
                sums.push(
                    redis
                        .call(&eval(COUNT_ALL, "0"))
                        .await
                        .parse::<u32>()
                        .unwrap(),
                );
                let refused = COUNT_ALL.replace("return n", "redis.call('set','',n)");
                redis.fails(&eval(&refused, "0"), "ERR").await;
            }
            sums
        });
    }
    let mut sums = clients.join_all().await.concat();
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter((1..=30).map(|calls| 12 * calls)));
}

#[tokio::test]
#[ignore = "slow"]
async fn busy_keys_do_not_starve_a_script() {
    let (server, mut redis) = sharded_with(patient_config()).await;
    let (mut writers, is_done) = (JoinSet::new(), Arc::new(AtomicBool::new(false)));
    for _ in 0..4 {
        let (mut redis, is_done) = (select(server.resp_address).await, Arc::clone(&is_done));
        writers.spawn(async move {
            let mut count = 0;
            while !is_done.load(Relaxed) {
                let number = redis.call("INCR k1").await;
                redis.call(&format!("SET new{number} 1")).await;
                count += 1;
            }
            count
        });
    }
    // The loop gives the writers time to change the data during every run.
    for read in ["'get','k1'", "'dbsize'"].repeat(2) {
        let source = format!("redis.call({read}) for i=1,2e6 do end {COUNT_ALL}");
        let reply = redis.call(&eval(&source, "0")).await;
        assert!(reply.parse::<u32>().is_ok(), "{reply}");
    }
    is_done.store(true, Relaxed);
    let written: u32 = writers.join_all().await.iter().sum();
    redis
        .expect(&[("MGET k1 k2", &format!("[{} 4]", written + 4))])
        .await;
}

#[tokio::test]
async fn expiring_keys_do_not_starve_a_script_that_lists_them() {
    let (_server, mut redis) = sharded_with(patient_config()).await;
    let fill = "for i=1,200 do redis.call('set','k'..i,1,'px',20*i) end return 1";
    let clear = "for _,k in ipairs(redis.call('keys','*')) do redis.call('del',k) end \
                 for i=1,2e6 do end return #redis.call('keys','*')";
    assert_eq!(redis.call(&eval(fill, "0")).await, "1");
    assert_eq!(redis.call(&eval(clear, "0")).await, "0");
    assert_eq!(redis.call("DBSIZE").await, "0");
}
