//! Scripts and functions. Their sources use tabs, because a space separates the arguments of a command.

use super::*;
use crate::members::Whole;

/// Returns the command that loads a function `f` with a constant result.
fn load_function(result: u32) -> String {
    format!(
        "FUNCTION LOAD REPLACE #!lua\tname=l\nredis.register_function('f',function()return({result})end)"
    )
}

/// Repeats an idempotent command until a leader has answered it.
async fn settled(redis: &mut Redis, command: &str) -> String {
    let poll = async {
        loop {
            let reply = redis.call(command).await;
            if !reply.starts_with("-TRYAGAIN")
                && !reply.starts_with("-LOADING")
                && !reply.starts_with("-UNCONFIRMED")
            {
                return reply;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, poll).await.expect(command)
}

#[tokio::test]
async fn script_2_a_restarted_script_applies_once_and_a_stopped_one_never() {
    let mut config = config();
    (config.limits.script_bytes, config.limits.request_timeout) = (32 << 20, PATIENCE);
    let (server, mut redis) = start(config).await;
    let mut subscriber = Redis::connect(server.resp_address).await;
    subscriber
        .expect(&[("SUBSCRIBE c", "[subscribe c 1]")])
        .await;
    let script = "EVAL redis.call('publish','c',redis.call('incr','n'))\
        local\ts='x'for\ti=1,ARGV[1]do\ts=s..s\tend\treturn#s 0";
    let exchanges = [
        (&*format!("{script} 22"), "4194304"),
        (&format!("{script} 40"), "-ERR the script needed more than"),
        (&format!("{script} 18"), "262144"),
        ("GET n", "2"),
        ("PUBLISH c end", "1"),
    ];
    redis.expect(&exchanges).await;
    for message in ["1", "2", "end"] {
        assert_eq!(subscriber.reply().await, format!("[message c {message}]"));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn endless_script_is_stopped_while_another_database_serves() {
    let (server, mut redis) = start(config()).await;
    let mut other = Redis::connect(server.resp_address).await;
    other.expect(&[("SELECT 1", "OK"), ("INCR n", "1")]).await;
    let timed_out_at = tokio::time::Instant::now() + config().limits.request_timeout * 9 / 10;
    redis
        .write(encode("EVAL redis.call('incr','n')while(true)do\tend 0"))
        .await;
    other.expect(&[("INCR n", "2")]).await;
    let reply = redis.reply().await;
    let is_stopped = reply.starts_with("-ERR the script ran") && reply.ends_with("not applied)");
    // The limit counts CPU time, so the request can time out first on a busy machine.
    let is_late = reply.starts_with('-') && tokio::time::Instant::now() > timed_out_at;
    assert!(is_stopped || is_late, "{reply}");
    redis.expect(&[("GET n", "nil")]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn publish_in_a_script_counts_the_subscribers_of_all_nodes() {
    let nodes = Whole::three_with_shards(config(), config(), 1).await;
    let mut subscribers = Vec::new();
    for (node, command) in nodes
        .iter()
        .zip(["SUBSCRIBE c", "PSUBSCRIBE c*", "SUBSCRIBE c"])
    {
        let mut subscriber = Redis::connect(node.resp_address).await;
        subscriber.call(command).await;
        subscribers.push(subscriber);
    }
    let mut redis = Redis::connect(nodes[1].resp_address).await;
    // A node that takes over a second to respond is not counted.
    let counted = async {
        while settled(&mut redis, "EVAL return(redis.call('publish','c','m')) 0").await != "3" {}
    };
    timeout(PATIENCE, counted).await.unwrap();
    assert_eq!(subscribers[0].reply().await, "[message c m]");
}

#[tokio::test]
#[ignore = "slow"]
async fn loaded_code_works_through_every_node_after_its_loader_has_died() {
    let mut nodes = Whole::three_with_shards(config(), config(), 1).await;
    let mut loader = Redis::connect(nodes[0].resp_address).await;
    let mut caller = Redis::connect(nodes[1].resp_address).await;
    let digest = settled(&mut loader, "SCRIPT LOAD return(5)").await;
    for version in 1..=2 {
        assert_eq!(settled(&mut loader, &load_function(version)).await, "l");
        assert_eq!(settled(&mut caller, "FCALL f 0").await, version.to_string());
    }
    nodes[0]
        .until(|now| now["partitions_under_replicated"] == 0 && now["moves"] == 0)
        .await;
    drop(nodes.remove(0));
    for node in &nodes {
        let mut redis = Redis::connect(node.resp_address).await;
        assert_eq!(
            settled(&mut redis, &format!("EVALSHA {digest} 0")).await,
            "5"
        );
        assert_eq!(settled(&mut redis, "FCALL f 0").await, "2");
    }
}

#[tokio::test]
async fn concurrent_calls_of_one_script_run_once_and_get_their_own_replies() {
    let (server, mut redis) = start(config()).await;
    let source = "redis.call('incr','n')redis.call('publish','c','m')return(ARGV[1]:rep(ARGV[2]))";
    let digest = redis.call(&format!("SCRIPT LOAD {source}")).await;
    let mut clients = Vec::new();
    for _ in 0..10 {
        clients.push(Redis::connect(server.resp_address).await);
    }
    redis.call("SUBSCRIBE c").await;
    // The long replies do not fit into a shared program.
    for len in (1..=18).chain([5000, 4]) {
        for (n, client) in clients.iter_mut().enumerate() {
            client
                .write(encode(&format!("EVALSHA {digest} 0 {n} {len}")))
                .await;
        }
        for (n, client) in clients.iter_mut().enumerate() {
            assert_eq!(client.reply().await, n.to_string().repeat(len));
            assert_eq!(redis.reply().await, "[message c m]");
        }
    }
    assert!(redis.call("PING").await.starts_with("[pong"));
    assert_eq!(clients[0].call("GET n").await, "200");
    // The calls of a batch share a log entry, and so a revision.
    let mut http = crate::client::Client::connect(server.address).await;
    let key = http
        .call("GET", "/v1/namespaces/redis/kv", &[], b"")
        .await
        .json();
    let revision = |name| {
        key["items"][0][name]
            .as_str()
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    assert!(revision("revision") - revision("create_revision") < 199);
}
