//! Simulates nodes that run scripts on the same four shards, and compares them with one store.

use std::cell::Cell;
use std::mem;

use ringwood_env::SeededRandom;
use ringwood_strong::program::{Interpreter, MemoryStore};

use super::*;
use crate::interpreter::{Redis, execute};
use crate::remote::tests::{NOW, Shards, command, encode, random_command};
use crate::script::{self, Caller, Code, Limits};

fn eval(source: &str, args: &[Bytes]) -> Command {
    bound(source, [command("EVAL _ 0").args(), args].concat())
}

fn bound(source: &str, args: Vec<Bytes>) -> Command {
    let caller = Caller {
        prefix: Bytes::new(),
        is_resp3: false,
        is_audited: false,
        limits: Limits {
            time_ms: 600_000,
            memory: 16 << 20,
        },
        flush: crate::script::Flush::Reported,
        realm: None,
        tracked: None,
    };
    let code = Code {
        source: source.to_owned().into(),
        digest: script::digest(source.as_bytes()),
        function: None,
    };
    let mut call = Command::parse(args).unwrap();
    script::bind(&mut call, code, &caller);
    call
}

/// One node. Each step is one run or one request, so that other nodes can write between them.
#[derive(Default)]
struct Node {
    speculation: Speculation,
    run: Option<Run>,
    fetches: Vec<Fetch>,
    is_outdated: bool,
    runs: usize,
    conflicts: usize,
    commit_len: usize,
}

impl Node {
    fn step(&mut self, shards: &mut Shards) -> Option<Result<(Vec<Output>, Facts), Error>> {
        let Some(run) = &self.run else {
            self.run = Some(self.speculation.run(
                shards.setting(),
                Surroundings::default(),
                &|| false,
            ));
            self.runs += 1;
            return None;
        };
        if self.fetches.is_empty() {
            self.fetches = self.speculation.fetches(run);
        }
        if let Some(fetch) = self.fetches.pop() {
            let output = apply(&mut shards.stores, &fetch.program).unwrap();
            self.is_outdated |= self.speculation.absorb(fetch, &output).unwrap();
            return None;
        }
        let run = self.run.take()?;
        if mem::take(&mut self.is_outdated) || self.speculation.adapt(&run) {
            return None;
        }
        let (programs, mut stores) = (self.speculation.commit(&run), shards.stores.clone());
        self.commit_len = programs.iter().map(|one| one.code[1].len()).sum();
        if let Some(halt) = programs
            .iter()
            .find_map(|one| apply(&mut stores, one).err())
        {
            assert_eq!(halt, Error::Conflict.into());
            self.conflicts += 1;
            self.speculation.begin_attempt();
            return None;
        }
        shards.stores = stores;
        Some(mem::take(&mut self.speculation).finish(run))
    }

    fn complete(
        &mut self,
        shards: &mut Shards,
        speculation: Speculation,
    ) -> Result<(Vec<Output>, Facts), Error> {
        (self.speculation, self.runs) = (speculation, 0);
        (0..).find_map(|_| self.step(shards)).unwrap()
    }

    fn eval(&mut self, shards: &mut Shards, source: &str) -> Result<Bytes, Error> {
        let (outputs, _) = self.complete(shards, Speculation::atomic(vec![eval(source, &[])]))?;
        Ok(encode(&outputs[0].replies).remove(0))
    }
}

fn apply(
    stores: &mut BTreeMap<ShardId, MemoryStore>,
    program: &Program,
) -> Result<Vec<Bytes>, Halt> {
    Redis.run(&program.code, stores.get_mut(&program.shard).unwrap())
}

fn calls(commands: Vec<Command>) -> Calls {
    Calls {
        commands,
        room: 1 << 20,
    }
}

fn random_script(random: &SeededRandom) -> Command {
    let inner = match random.index(40) {
        0 => command("FLUSHDB"),
        at @ 1..=3 => command(["DBSIZE", "KEYS *", "SCAN 0 TYPE list"][at - 1]),
        _ => random_command(random),
    };
    // The second script chooses a key by the data of another.
    let sources = [
        "return redis.pcall(unpack(ARGV))",
        "return {redis.pcall(unpack(ARGV)), redis.pcall('rpop', 'key' .. redis.call('incr', 'n') % 8)}",
    ];
    eval(sources[random.index(2)], inner.args())
}

#[test]
fn speculation_1_interleaved_nodes_reply_as_one_store_in_the_order_of_their_commits() {
    let random = SeededRandom::new(3);
    let (mut shards, mut single) = (Shards::new(), MemoryStore::new(NOW));
    let mut nodes: [(Node, Vec<Command>); 3] = Default::default();
    let mut compared = 0;
    while compared < 600 {
        let (node, sent) = &mut nodes[random.index(3)];
        let Some((outputs, guesses)) = node.step(&mut shards).map(Result::unwrap) else {
            continue;
        };
        for (command, output) in sent
            .iter()
            .zip(outputs)
            .filter(|(_, one)| !one.replies.is_empty())
        {
            let expected = execute(&mut single, command).unwrap();
            assert_eq!(encode(&output.replies), encode(&[expected]), "{command:?}");
            compared += 1;
        }
        *sent = Vec::from_iter((0..=random.index(3)).map(|_| random_script(&random)));
        let clients = sent.iter().map(|one| calls(vec![one.clone()]));
        node.speculation = Speculation::shared(clients.collect(), guesses);
    }
    assert!(nodes.iter().all(|(node, _)| node.conflicts > 10));
}

#[test]
fn speculation_2_error_of_a_wrong_guess_is_not_returned() {
    let (mut node, shards) = (Node::default(), &mut Shards::new());
    node.eval(shards, "redis.call('set', 'a', 1)").unwrap();
    let source = "while not redis.call('get', 'a') do end return redis.call('get', 'a') + 1";
    assert_eq!(node.eval(shards, source).unwrap(), ":2\r\n");
}

#[test]
fn script_2_stopped_script_changes_nothing_and_leaves_its_batch() {
    let (mut node, shards) = (Node::default(), &mut Shards::new());
    let greedy = "redis.call('incr', 'n') local s = 'x' while true do s = s .. s end";
    let count = || command("INCR n");
    let clients = [vec![count(), eval(greedy, &[]), count()], vec![count()]].map(calls);
    let (outputs, _) = node
        .complete(
            shards,
            Speculation::shared(clients.into(), Facts::default()),
        )
        .unwrap();
    let replies = Vec::from_iter(outputs.iter().map(|one| encode(&one.replies)));
    assert_eq!(replies, [[":1\r\n"], [":2\r\n"]]);
    assert!(
        node.eval(shards, greedy)
            .unwrap_err()
            .to_string()
            .contains("memory")
    );
    assert_eq!(
        node.eval(shards, "return redis.call('incr', 'n')").unwrap(),
        ":3\r\n"
    );
}

#[test]
fn own_writes_are_guessed_in_the_next_batch() {
    let (mut node, shards, mut guesses) = (Node::default(), &mut Shards::new(), Facts::default());
    for number in 0..50 {
        let lines = [
            format!("ZADD done {number} {number:0100}"),
            format!("HSET job{number} a b"),
        ];
        let clients = vec![calls(lines.map(|line| command(&line)).into())];
        guesses = node
            .complete(shards, Speculation::shared(clients, guesses))
            .unwrap()
            .1;
        assert_eq!(node.runs, 1);
    }
}

#[test]
fn long_loops_need_few_runs_and_a_small_commit() {
    let (mut node, shards) = (Node::default(), &mut Shards::new());
    let scan = "local cursor = 0 repeat
          local page = redis.call('scan', cursor, 'match', 'k*')
          cursor, n = tonumber(page[1]), n + redis.call('del', unpack(page[2]))
        until cursor == 0";
    for (source, expected) in [
        (
            "for i = 1, 500 do n = n + redis.call('hset', 'h', i, i) end",
            500,
        ),
        (
            "for i = 1, 500 do n = n + (redis.call('hget', 'h', i) and 1 or 0) end",
            500,
        ),
        (
            "for i = 1, 4500 do n = n + redis.call('setnx', 'k' .. i, i) end",
            4500,
        ),
        (scan, 4500),
        ("n = redis.call('dbsize')", 1),
    ] {
        let mut speculation =
            Speculation::atomic(vec![eval(&format!("local n = 0 {source} return n"), &[])]);
        // The number of short runs would depend on the speed of the machine.
        speculation.mode = Mode::Long;
        let (outputs, _) = node.complete(shards, speculation).unwrap();
        assert_eq!(encode(&outputs[0].replies), [format!(":{expected}\r\n")]);
        assert!(node.runs <= 6, "{source}: {} runs", node.runs);
        assert!(
            node.commit_len < 200 * expected,
            "{source}: {}",
            node.commit_len
        );
    }
}

#[test]
fn script_that_computes_with_its_declared_keys_needs_few_runs() {
    let (mut node, shards) = (Node::default(), &mut Shards::new());
    node.eval(shards, "for i = 1, 300 do redis.call('set', i, 1) end")
        .unwrap();
    let keys = Vec::from_iter((1..=300).map(|key| key.to_string())).join(" ");
    let call = command(&format!("EVAL _ 300 {keys}"));
    let sum = "local n = 0 for _, k in ipairs(KEYS) do n = n + redis.call('get', k) end return n";
    let mut speculation = Speculation::atomic(vec![bound(sum, call.args().to_vec())]);
    speculation.mode = Mode::Long;
    let (outputs, _) = node.complete(shards, speculation).unwrap();
    assert_eq!(encode(&outputs[0].replies), [":300\r\n"]);
    assert!(node.runs <= 7, "{} runs", node.runs);
}

#[test]
fn rename_replaces_its_target_even_if_the_ttl_ends_before_the_commit() {
    let sharding = Shards::new().setting().sharding;
    let shard = sharding.of_key(b"to");
    let from = (0..100)
        .map(|key| key.to_string())
        .find(|key| sharding.of_key(key.as_bytes()) == shard)
        .unwrap();
    for (last, expected) in [("EXISTS to", "$-1\r\n"), ("PERSIST to", "$3\r\nnew\r\n")] {
        let (mut node, shards) = (Node::default(), &mut Shards::new());
        node.eval(shards, "redis.call('set', 'to', 'old')").unwrap();
        shards.stores.get_mut(&shard).unwrap().set_time(NOW + 10);
        let commands = vec![
            command(&format!("SET {from} new PX 5")),
            command(&format!("RENAME {from} to")),
            command(last),
        ];
        node.complete(shards, Speculation::atomic(commands))
            .unwrap();
        let value = node.eval(shards, "return redis.call('get', 'to')");
        assert_eq!(value.unwrap(), expected);
    }
}

#[test]
fn messages_count_towards_the_room() {
    let publish = eval("redis.call('publish', 'c', ('x'):rep(4e5))", &[]);
    let mut speculation = Speculation::shared(vec![calls(vec![publish; 3])], Facts::default());
    speculation.mode = Mode::Long;
    let result = Node::default().complete(&mut Shards::new(), speculation);
    assert!(matches!(result, Err(Error::OverLimit { .. })));
}

#[test]
fn cancelled_run_starts_no_further_command_and_writes_nothing() {
    let speculation = Speculation::atomic(vec![command("INCR n"); 3]);
    let has_started = Cell::new(false);
    let is_cancelled = || has_started.replace(true);
    let run = speculation.run(
        Shards::new().setting(),
        Surroundings::default(),
        &is_cancelled,
    );
    assert_eq!(run.outputs[0].replies.len(), 1);
    assert!(speculation.commit(&run).iter().all(|one| one.is_read_only));
    assert_eq!(speculation.finish(run).unwrap_err(), Error::TimedOut);
}
