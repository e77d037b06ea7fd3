//! Commands across shards and transfers in parts, compared with the same work in one store.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_env::SeededRandom;
use ringwood_strong::model::{
    Collection, CollectionId, Kind, Operation, Record, ShardId, Sharding,
};
use ringwood_strong::program::{Halt, Head, Interpreter, MemoryStore, STEP_WORK, Store};
use ringwood_types::{PartitionCount, Routing};

use super::*;
use crate::collection::Shape;
use crate::command::Command;
use crate::interpreter::{Redis, execute};
use crate::program::{Batch, pack};
use crate::resp::{Protocol, Reply};

pub(crate) const NOW: u64 = 1_000_000;

pub(crate) fn command(line: &str) -> Command {
    let words = line.split(' ').map(|word| Bytes::from(word.to_owned()));
    Command::parse(words.collect()).unwrap()
}

pub(crate) fn encode(replies: &[Reply]) -> Vec<Bytes> {
    Vec::from_iter(replies.iter().map(|one| one.to_bytes(Protocol::Resp2)))
}

/// Four shards, and the part of a server that coordinates them.
pub(crate) struct Shards {
    sharding: Sharding,
    pub(crate) stores: BTreeMap<ShardId, MemoryStore>,
    fetches: usize,
}

impl Shards {
    pub(crate) fn new() -> Self {
        let sharding = Sharding::new(PartitionCount::new(4).unwrap(), 1, Routing::WholeKey);
        let stores = sharding.shards().map(|id| (id, MemoryStore::new(NOW)));
        Self {
            stores: stores.collect(),
            sharding,
            fetches: 0,
        }
    }

    fn apply(&mut self, operation: Operation) -> Vec<Bytes> {
        let Operation::Run { program } = operation else {
            panic!("{operation:?} is not a program");
        };
        let store = self.stores.get_mut(&program.shard).unwrap();
        Redis.run(&program.code, store).unwrap()
    }

    fn run(&mut self, commands: &[Command]) -> Vec<Bytes> {
        let Some(split) = Split::new(commands, &self.sharding) else {
            return self.run_remotely(commands);
        };
        let outputs = split.shards().map(|(shard, own)| {
            let program = pack(shard, own, Protocol::Resp2, Batch::Transaction);
            self.apply(Operation::Run { program })
        });
        let outputs = outputs.collect();
        encode(&split.merge(outputs, 0).unwrap())
    }

    pub(crate) fn setting(&self) -> Setting {
        Setting {
            sharding: self.sharding.clone(),
            now: NOW,
            ttl_start: NOW,
            seed: 0,
            string_len_max: 0,
            value_len_max: 1000,
            default_ttl_ms: None,
        }
    }

    fn run_remotely(&mut self, commands: &[Command]) -> Vec<Bytes> {
        let mut facts = Facts::default();
        loop {
            let mut store = RemoteStore::new(&facts, self.setting());
            let replies = commands.iter().map(|one| execute(&mut store, one));
            let replies: Result<Vec<Reply>, Halt> = replies.collect();
            match store.finish() {
                Ok(writes) => {
                    writes.into_iter().for_each(|one| drop(self.apply(one)));
                    return encode(&replies.unwrap());
                }
                Err(wanted) => self.fetch(wanted, &mut facts),
            }
        }
    }

    fn fetch(&mut self, wanted: Wanted, facts: &mut Facts) {
        self.fetches += 1;
        match wanted {
            Wanted::Heads(mut keys) => {
                let key = keys.remove(0);
                let store = self.stores.get_mut(&self.sharding.of_key(&key)).unwrap();
                let record = store.get(&key).unwrap().map(record_of);
                facts.add_head(key, record).unwrap();
            }
            Wanted::Rows(key, rows) => {
                let (shard, wanted) = (self.sharding.of_key(&key), rows.clone());
                let read = Request::ReadRows {
                    key: key.clone(),
                    rows,
                };
                let values: Vec<Option<Bytes>> =
                    Request::output(&self.apply(read.on(shard))).unwrap();
                facts
                    .add_rows(&key, wanted.into_iter().zip(values))
                    .unwrap();
            }
        }
    }
}

fn record_of(head: Head) -> Record {
    let (id, _) = CollectionId::of_row_key(&[0; 12]).unwrap();
    Record {
        collection: (head.kind != Kind::PLAIN).then_some(Collection {
            kind: head.kind,
            id,
            elements_len: 0,
            checksum: None,
        }),
        expires_at: head.expires_at,
        value: head.value,
        ..Record::default()
    }
}

/// `K` is a key, `V` a value, and `M` enough members to need rows.
const TEMPLATES: [&str; 28] = [
    "SET K V",
    "MSET K V K V",
    "MSETNX K V K V",
    "MGET K K K",
    "DEL K K",
    "EXISTS K K K",
    "INCR K",
    "RENAME K K",
    "RENAMENX K K",
    "COPY K K REPLACE",
    "PEXPIRE K 5000",
    "PTTL K",
    "TYPE K",
    "RPUSH K M",
    "LMOVE K K LEFT RIGHT",
    "LRANGE K 0 -1",
    "BLPOP K K 1",
    "SADD K M",
    "SMOVE K K V",
    "SUNIONSTORE K K K",
    "SINTER K K",
    "SMEMBERS K",
    "ZADD K 1 V 2 V",
    "ZUNIONSTORE K 2 K K",
    "ZRANGE K 0 -1 WITHSCORES",
    "HSET K V V",
    "HGETALL K",
    "PEXPIRE K -1",
];

pub(crate) fn random_command(random: &SeededRandom) -> Command {
    let value = || random.index(400).to_string();
    let words = TEMPLATES[random.index(TEMPLATES.len())].split(' ');
    let words = words.map(|word| match word {
        "K" => format!("key{}", random.index(8)),
        "V" => value(),
        "M" => Vec::from_iter((0..60).map(|_| format!("{:0>30}", value()))).join(" "),
        word => word.to_owned(),
    });
    command(&Vec::from_iter(words).join(" "))
}

#[test]
fn blocks_across_shards_reply_as_in_one_store() {
    let random = SeededRandom::new(7);
    let (mut shards, mut single) = (Shards::new(), MemoryStore::new(NOW));
    for step in 0..1500 {
        let mut block = Vec::from_iter((0..=random.index(3)).map(|_| random_command(&random)));
        match step % 50 {
            0 => block = vec![command("DBSIZE")],
            25 => block.insert(1, command("FLUSHDB")),
            _ => {}
        }
        let expected = Vec::from_iter(block.iter().map(|one| execute(&mut single, one).unwrap()));
        assert_eq!(shards.run(&block), encode(&expected), "{step}: {block:?}");
    }
    assert!(shards.fetches > 1000);
}

#[test]
fn keys_of_all_shards_are_listed_and_drawn() {
    let mut shards = Shards::new();
    assert_eq!(shards.run(&[command("RANDOMKEY")]), ["$-1\r\n"]);
    shards.run(&[command("SET only 1")]);
    let replies = shards.run(&[command("RANDOMKEY"), command("KEYS *")]);
    assert_eq!(replies, ["$4\r\nonly\r\n", "*1\r\n$4\r\nonly\r\n"]);
    shards.run(&[command("MSET a 1 b 2 c 3 d 4 e 5")]);
    assert!(shards.run(&[command("KEYS ?")])[0].starts_with(b"*5\r\n"));
}

#[test]
fn large_collection_needs_few_fetches_to_move_or_to_give_one_element() {
    let mut shards = Shards::new();
    let shard = |key: &String| shards.sharding.of_key(key.as_bytes());
    let mut names = (0..).map(|number| format!("key{number}"));
    let from = names.next().unwrap();
    let to = names.find(|name| shard(name) != shard(&from)).unwrap();
    let elements = Vec::from_iter((0..1000).map(|number| format!("{number:0200}")));
    shards.run(&[command(&format!("RPUSH {from} {}", elements.join(" ")))]);

    shards.run(&[command(&format!("LMOVE {from} {to} LEFT LEFT"))]);
    assert!(shards.fetches <= 6, "{}", shards.fetches);
    shards.run(&[command(&format!("RENAME {from} {to}"))]);
    assert!(shards.fetches <= 40, "{}", shards.fetches);
    assert_eq!(shards.run(&[command(&format!("LLEN {to}"))]), [":999\r\n"]);
}

#[test]
fn restore_hides_a_partial_collection_and_ignores_late_repetitions() {
    let (key, mut source) = (Bytes::from("list"), MemoryStore::new(NOW));
    let elements = Vec::from_iter((0..10).map(|number| format!("{number:0200}")));
    execute(
        &mut source,
        &command(&format!("RPUSH list {}", elements.join(" "))),
    )
    .unwrap();
    let head = source.get(&key).unwrap().unwrap().value;
    let rows = source.elements(&key);
    let rows = Vec::from_iter(rows.map(|(row, value)| (row.clone(), value.clone())));
    let first = Restore {
        key: key.clone(),
        kind: Shape::List.kind(),
        is_first: true,
        rows: rows[..4].to_vec(),
        head: None,
    };
    let last = Restore {
        is_first: false,
        rows: rows[4..].to_vec(),
        head: Some((head, None)),
        ..first.clone()
    };

    let (mut target, read) = (MemoryStore::new(NOW), command("LRANGE list 0 -1"));
    last.clone().apply(&mut target).unwrap();
    assert_eq!(target.get(&key), Ok(None));
    first.clone().apply(&mut target).unwrap();
    assert!(matches!(
        execute(&mut target, &read),
        Ok(Reply::Error(_)) | Err(_)
    ));
    for request in [&first, &last, &first, &last, &first] {
        request.clone().apply(&mut target).unwrap();
    }
    assert_eq!(execute(&mut target, &read), execute(&mut source, &read));
}

#[test]
fn only_commands_with_much_work_exceed_the_budget_of_a_step() {
    let facts = Facts::default();
    let mut store = RemoteStore::new(&facts, Shards::new().setting());
    store.clear().unwrap();
    let members = Vec::from_iter((0..5000).map(|n| n.to_string())).join(" ");
    let add = format!("SADD large {members}");
    execute(&mut store, &command(&add)).unwrap();
    for (line, is_long) in [
        ("SADD large one", false),
        ("SRANDMEMBER large 10", false),
        (add.as_str(), true),
        ("ZUNIONSTORE copy 1 large", true),
        ("SRANDMEMBER large -100000", true),
        ("DEL large", false),
    ] {
        store.set_budget(STEP_WORK);
        let halt = execute(&mut store, &command(line)).err();
        assert_eq!(halt, is_long.then_some(Halt::WouldBlock), "{line:.30}");
        assert_eq!(store.is_over_budget(), is_long);
    }
}

#[test]
fn command_that_returns_one_page_costs_one_page() {
    let facts = Facts::default();
    let mut store = RemoteStore::new(&facts, Shards::new().setting());
    store.clear().unwrap();
    let pairs = Vec::from_iter((0..2000).map(|n| format!("0 {n:0100}"))).join(" ");
    let fields = Vec::from_iter((0..2000).map(|n| format!("{n} {n:0100}"))).join(" ");
    let mut lines = vec![
        format!("RPUSH l {pairs}"),
        format!("SADD s {pairs}"),
        format!("ZADD z {pairs}"),
        format!("HSET h {fields}"),
    ];
    lines.extend((1..1000).map(|n| format!("XADD x {n} f {n:0200}")));
    lines.extend(
        [
            "XGROUP CREATE x g 0",
            "XREADGROUP GROUP g c COUNT 900 STREAMS x >",
        ]
        .map(String::from),
    );
    for line in lines {
        execute(&mut store, &command(&line)).unwrap();
    }
    for line in [
        "LRANGE l 2000 2002",
        "LPOS l 0 COUNT 3",
        "SORT l BY nosort LIMIT 2000 3 DESC",
        "SORT z BY nosort LIMIT 1000 3",
        "HSCAN h 2000000000",
        "SSCAN s 2000000000",
        "ZSCAN z 2000000000",
        "HRANDFIELD h 3",
        "SINTERCARD 2 s s LIMIT 3",
        "ZRANGEBYSCORE z -inf +inf LIMIT 1000 3",
        "ZREVRANGEBYLEX z + - LIMIT 1000 3",
        "XRANGE x 500 + COUNT 3",
        "XREVRANGE x + - COUNT 3",
        "XREAD COUNT 3 STREAMS x 0",
        "XREADGROUP GROUP g c COUNT 3 STREAMS x 0",
        "XPENDING x g - + 3 c",
        "XAUTOCLAIM x g d 0 0 COUNT 3",
        "XINFO STREAM x FULL COUNT 3",
        "SPOP s 3",
        "ZPOPMIN z 3",
    ] {
        store.set_budget(STEP_WORK / 16);
        let reply = execute(&mut store, &command(line));
        assert!(
            matches!(&reply, Ok(reply) if !matches!(reply, Reply::Error(_))),
            "{line}: {reply:?}"
        );
    }
}

#[test]
fn long_element_takes_several_rows_and_frees_them() {
    let (mut store, long) = (MemoryStore::new(NOW), "0123456789".repeat(110_000));
    (store.value_len_max, store.string_len_max) = (1000, long.len());
    let run = |store: &mut MemoryStore, line: &str| execute(store, &command(line)).unwrap();
    let push = format!("RPUSH l a {long}");
    assert!(matches!(
        run(&mut store, &format!("{push}x")),
        Reply::Error(_)
    ));
    run(&mut store, &push);
    run(&mut store, "COPY l m");
    assert_eq!(store.elements(b"m").count(), 5);
    assert!(run(&mut store, "RPOP m") == Reply::bulk(long));
    run(&mut store, "LSET l 1 short");
    assert_eq!(
        store.elements(b"l").count() + store.elements(b"m").count(),
        0
    );
}
