//! The matrix for the Redis protocol: every supported command.
//!
//! In the examples, each `@` is a key.

use ringwood_redis::command::Spec;

use super::allowed::*;
use super::*;
use crate::resp::encode;

/// The commands that read the keys that they name.
pub(in crate::access) const READS: &str = "\
    xinfo consumers @ g; xinfo groups @; xinfo stream @; xlen @; xpending @ g; xrange @ - +; \
    xread streams @ @ 0 0; xread block 1 streams @ $; xrevrange @ + -; \
    get @; getrange @ 0 1; lcs @ @; mget @ @; strlen @; substr @ 0 1; bitcount @; \
    bitfield_ro @ get u8 0; bitpos @ 1; getbit @ 0; hexists @ f; hget @ f; hgetall @; hkeys @; \
    geodist @ a b; geohash @ a; geopos @ a; georadius_ro @ 1 1 1 m; georadiusbymember_ro @ a 1 m; \
    geosearch @ frommember a byradius 1 m; pfcount @ @; dump @; sort_ro @ by @* get @*->f alpha; \
    hexpiretime @ fields 1 f; hpexpiretime @ fields 1 f; hpttl @ fields 1 f; httl @ fields 1 f; \
    hlen @; hmget @ f; hrandfield @; hscan @ 0; hstrlen @ f; hvals @; lindex @ 0; llen @; lpos @ e; \
    lrange @ 0 -1; scard @; sdiff @ @; sinter @ @; sintercard 2 @ @; sismember @ e; smembers @; \
    smismember @ e; srandmember @; sscan @ 0; sunion @ @; zcard @; zcount @ 0 9; zdiff 2 @ @; \
    zinter 2 @ @; zintercard 2 @ @; zlexcount @ - +; zmscore @ e; zrandmember @; zrange @ 0 -1; \
    zrangebylex @ - +; zrangebyscore @ 0 9; zrank @ e; zrevrange @ 0 -1; zrevrangebylex @ + -; \
    zrevrangebyscore @ 9 0; zrevrank @ e; zscan @ 0; zscore @ e; zunion 2 @ @; exists @ @; \
    expiretime @; keys @*; object encoding @; pexpiretime @; pttl @; sort_ro @ alpha; touch @ @; \
    object freq @; object idletime @; object refcount @; ttl @; type @; memory usage @; watch @ @";

/// The commands that write the keys that they name. None leaves a key with an expiry time.
pub(in crate::access) const WRITES: &str = "\
    xack @ g 1; xadd @ nomkstream * f 1; xautoclaim @ g c 0 0; xclaim @ g c 0 1; xdel @ 1; \
    xgroup create @ g 0; xgroup createconsumer @ g c; xgroup delconsumer @ g c; xgroup destroy @ g; \
    xgroup setid @ g 0; xreadgroup group streams c streams @ @ > >; xsetid @ 1; xtrim @ maxlen 0; \
    append @ 1; decr @; decrby @ 1; getdel @; getex @; getset @ 1; incr @; incrby @ 1; \
    incrbyfloat @ 1; mset @ 1 @ 2; msetnx @ 1 @ 2; psetex @ 0 1; set @ 1; setex @ 0 1; setnx @ 1; \
    setrange @ 0 1; bitfield @ get u8 0; bitop or @ @ @; setbit @ 7 1; hdel @ f; hincrby @ f 1; \
    hexpire @ 0 fields 1 f; hexpireat @ 1 fields 1 f; hgetdel @ fields 1 f; hgetex @ fields 1 f; \
    hpersist @ fields 1 f; hpexpire @ 0 fields 1 f; hpexpireat @ 1 fields 1 f; \
    hsetex @ fields 1 f 1; \
    hincrbyfloat @ f 1; hmset @ f 1; hset @ f 1; hsetnx @ f 1; blmove @ @ left left 0.001; \
    blmpop 0.001 2 @ @ left; blpop @ @ 0.001; brpop @ @ 0.001; brpoplpush @ @ 0.001; \
    geoadd @ 1 1 a; georadius @ 1 1 1 m store @; georadiusbymember @ a 1 m count 1 storedist @; \
    geosearchstore @ @ frommember a byradius 1 m; pfadd @ e; pfmerge @ @; restore @ 0 x; \
    linsert @ before e e; lmove @ @ left left; lmpop 2 @ @ left; lpop @; lpush @ e; lpushx @ e; \
    lrem @ 0 e; lset @ 0 e; ltrim @ 0 1; rpop @; rpoplpush @ @; rpush @ e; rpushx @ e; sadd @ e; \
    sdiffstore @ @ @; sinterstore @ @ @; smove @ @ e; spop @; srem @ e; sunionstore @ @ @; \
    bzmpop 0.001 2 @ @ min; bzpopmax @ @ 0.001; bzpopmin @ @ 0.001; zadd @ 1 e; \
    zdiffstore @ 2 @ @; zincrby @ 1 e; zinterstore @ 2 @ @; zmpop 2 @ @ min; zpopmax @; zpopmin @; \
    zrangestore @ @ 0 -1; zrem @ e; zremrangebylex @ - +; zremrangebyrank @ 0 1; \
    zremrangebyscore @ 0 9; zunionstore @ 2 @ @; copy @ @; del @ @; expire @ 0; expireat @ 1; \
    persist @; pexpire @ 0; pexpireat @ 1; rename @ @; renamenx @ @; sort @ alpha store @; \
    unlink @ @";

const CASES: &[(Allowed, &str)] = &[
    (READ, READS),
    (WRITE, WRITES),
    (READ, "eval_ro return 1 @; evalsha_ro x 1 @; fcall_ro f 1 @"),
    (WRITE, "eval return 1 @; evalsha x 1 @; fcall f 1 @"),
    // Each scope has its own scripts and functions.
    (
        READ_NARROWED,
        "script load return; script exists x; script help; script kill; function dump; \
         function help; function kill; function list; function stats",
    ),
    (
        WRITE_NARROWED,
        "script flush; function load x; function delete x; function restore x; function flush",
    ),
    (WRITE, "publish @ m; spublish @ m"),
    (READ, "subscribe @; psubscribe @*; ssubscribe @"),
    (READ_NAMESPACE, "subscribe __keyevent"),
    (
        ANY_TOKEN,
        "subscribe +switch-master; unsubscribe +switch-master; \
         unsubscribe @; punsubscribe; sunsubscribe; unsubscribe",
    ),
    (
        READ_NARROWED,
        "xgroup help; xinfo help; scan 0; pubsub numpat",
    ),
    (READ_NAMESPACE, "dbsize; randomkey; keys *; keys a[/]*"),
    (WRITE_NAMESPACE, "flushdb"),
    (WRITE_CLUSTER, "flushall"),
    (ADMINISTER, "latency reset; slowlog reset"),
    (SEE_NAMESPACE, "select 0"),
    (
        ANY_TOKEN,
        "unwatch; multi; exec; discard; client list; echo x; ping; readonly; readwrite; ringwood.term x; \
         role; wait 0 0; latency doctor; latency help; latency histogram; latency history command; \
         latency latest; sentinel get-master-addr-by-name m; sentinel master m; sentinel masters; \
         sentinel replicas m; sentinel sentinels m; sentinel slaves m; \
         cluster info; cluster keyslot k; cluster myid; cluster nodes; cluster shards; \
         cluster slots; replconf capa eof; \
         cluster help; cluster links; cluster myshardid; cluster replicas n; cluster slaves n; \
         sentinel ckquorum m; sentinel help; sentinel myid; acl help; acl users; acl whoami; asking; \
         lastsave; lolwut; memory doctor; memory help; memory malloc-stats; memory purge; memory stats; \
         module help; module list; object help; replicaof no one; slaveof no one; waitaof 0 0 0; \
         command count; config get save; info; time; slowlog get 1; slowlog len; slowlog help",
    ),
    (READ_CLUSTER, "sync"),
    (ADMINISTER, "monitor"),
    (ANYONE, "auth; hello 4; reset; quit"),
];

fn examples() -> impl Iterator<Item = (Allowed, &'static str)> {
    let each = |(allowed, list): (_, &'static str)| list.split("; ").map(move |one| (allowed, one));
    CASES.iter().copied().flat_map(each)
}

fn verdict(reply: &str) -> Verdict {
    match reply.split(' ').next() {
        Some("-NOAUTH") => Verdict::Unauthenticated,
        Some("-NOPERM") => Verdict::Forbidden,
        _ => Verdict::Admitted,
    }
}

#[test]
fn every_command_has_a_case() {
    for spec in Spec::supported() {
        let name = format!("{} ", spec.name.replace('|', " "));
        let has_case = examples().any(|(_, one)| format!("{one} ").starts_with(&name));
        assert!(
            has_case,
            "the access matrix has no case for the command {name}"
        );
    }
}

#[tokio::test]
async fn every_command_admits_exactly_its_credentials() {
    let matrix = Matrix::start(&[STRONG]).await;
    let mut expected_lines = Vec::new();
    for &credential in ANYONE {
        let mut redis = Redis::connect(matrix.secured.server.resp_address).await;
        if let Some(token) = matrix.tokens.get(&(STRONG, credential)) {
            let is_valid = ANY_TOKEN.contains(&credential);
            let reply = redis.call(&format!("AUTH {token}")).await;
            assert!(
                reply.starts_with(if is_valid { "OK" } else { "-WRONGPASS" }),
                "{reply}"
            );
            expected_lines.push(("auth".to_owned(), expected(ANY_TOKEN, credential)));
        }
        let pipeline = examples().map(|(_, one)| encode(&one.replace('@', KEY)));
        redis.write(pipeline.collect::<String>()).await;
        for (allowed, example) in examples() {
            let (reply, verdict) = (redis.reply().await, expected(allowed, credential));
            assert_eq!(
                self::verdict(&reply),
                verdict,
                "{example} with {credential:?}: {reply}"
            );
            // A request with too few arguments is not a command.
            if example != "auth" {
                assert!(!reply.contains("wrong number"), "{example}: {reply}");
                expected_lines.push((example.split(' ').next().unwrap().to_owned(), verdict));
            }
        }
    }
    let mut lines = matrix.secured.audit_lines().await;
    lines.retain(|line| line["protocol"] == "redis");
    let command = |line: &Value| text(&line["command"]).split('|').next().unwrap().to_owned();
    for (line, expected) in lines.iter().zip(&expected_lines) {
        assert_eq!(&(command(line), logged_verdict(line)), expected, "{line}");
    }
    assert_eq!(lines.len(), expected_lines.len());
    let operations = BTreeSet::from_iter(lines.iter().map(|line| text(&line["operation"])));
    assert_eq!(operations, operation_names(true));
}

#[tokio::test]
async fn one_foreign_key_in_any_position_refuses_a_command() {
    let secured = Secured::start().await;
    let token = secured.issue("a", Role::Writer, Some((STRONG, PREFIX)));
    let mut redis = secured.redis(&token).await;
    for example in READS.split("; ").chain(WRITES.split("; ")) {
        for own in 0..example.matches('@').count() {
            let command = example.replacen('@', KEY, own).replacen('@', "b/k", 1);
            redis.fails(&command.replace('@', KEY), "NOPERM").await;
        }
    }
}
