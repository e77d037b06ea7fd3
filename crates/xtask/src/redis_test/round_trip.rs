//! `cargo xtask rdb-test`: moves mixed keys from Valkey through an RDB file into Ringwood, and through
//! another file into a second Valkey. All three servers must then have equal contents.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use ringwood_testkit::{ports, wait};

use super::compare::{plain_scores, unordered};
use super::generate::Generator;
use super::{connect, start_reference};
use crate::binary;
use crate::server::Server;
use crate::server::resp::{Connection, Value};

/// The number of consecutive keys in one database.
const BATCH_LEN: usize = 1000;
const DATABASES: [&str; 3] = ["0", "1", "7"];
/// An import sends the expiry of a string as a time to live, so a delay moves it.
const EXPIRY_SKEW_SECONDS: i64 = 120;

/// The commands that create a key, in the notation of `generate`. `@` is the key.
const COMMON: [&str; 8] = [
    "set @ V",
    "set @ N",
    "set @ M exat FUTURE",
    "pfadd @ M M",
    "hset @ M V M N; expireat @ FUTURE",
    "rpush @ V N M",
    "sadd @ N N|M",
    "zadd @ F M F|inf M",
];
const RARE: [&str; 6] = [
    "hset @ M=V...",
    "rpush @ V...",
    "sadd @ M...",
    "zadd @ F=M...",
    "xadd @ maxlen 0 5-5 f V",
    "xadd @ 1-9 f V; xadd @ 2-0 M=V...; xadd @ * f N; xgroup create @ g 0; \
     xreadgroup group g c count 2 streams @ >; xdel @ 1-9|3-0",
];

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of keys.
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Seed of the values.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The reference server: Valkey, or Redis 7.2.
    #[arg(long, default_value = "valkey-server")]
    valkey: PathBuf,
    #[command(flatten)]
    binary: binary::Choice,
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let (binary, directory) = (arguments.binary.path(root)?, tempfile::tempdir()?);
    let [from, to] = ["from", "to"].map(|name| directory.path().join(name));
    [&from, &to].into_iter().try_for_each(fs::create_dir)?;
    let keys = Vec::from_iter((0..arguments.keys).map(|number| format!("key:{number}")));
    let batches = || keys.chunks(BATCH_LEN).zip(DATABASES.into_iter().cycle());
    let (_source, mut source) = start_reference(&arguments.valkey, &from)?;
    let mut random = Generator::new(arguments.seed, false);
    for (keys, database) in batches() {
        source.call(&["select", database])?;
        let commands = Vec::from_iter(keys.iter().flat_map(|key| create(&mut random, key)));
        must(&mut source, &commands)?;
    }
    must(&mut source, &[random.fill("save")])?;

    let address = ports::free_address()?;
    let server = Server::start_with(
        &binary,
        directory.path(),
        &[format!("resp_listen={address}")],
    )?;
    for (verb, place) in [("import", &from), ("export", &to)] {
        let mut command = Command::new(&binary);
        command
            .args(["--url", server.url(), verb, "rdb"])
            .arg(place.join("dump.rdb"));
        ensure!(command.status()?.success(), "the {verb} failed");
    }
    let (_target, mut target) = start_reference(&arguments.valkey, &to)?;
    // Valkey refuses commands while it loads the file.
    let (limit, pause) = (Duration::from_secs(300), Duration::from_millis(50));
    wait::retry(limit, pause, || must(&mut target, &[random.fill("dbsize")]))?;
    let mut copies = [
        ("Ringwood", connect(address)?),
        ("the second Valkey", target),
    ];
    for (keys, database) in batches() {
        let (size, expected) = read(&mut source, database, keys)?;
        for (name, copy) in &mut copies {
            let (found_size, found) = read(copy, database, keys)?;
            ensure!(
                found_size == size,
                "database {database} of {name} has {found_size:?} keys, not {size:?}"
            );
            for ((key, expected), found) in keys.iter().zip(&expected).zip(found) {
                let is_equal =
                    found.0 == expected.0 && (found.1 - expected.1).abs() <= EXPIRY_SKEW_SECONDS;
                ensure!(
                    is_equal,
                    "{key} differs in {name}\nfound:    {:.2000}\nexpected: {:.2000}",
                    format!("{found:?}"),
                    format!("{expected:?}")
                );
            }
        }
    }
    println!(
        "{} keys with seed {}: no difference",
        keys.len(),
        arguments.seed
    );
    Ok(())
}

/// Returns the type and the value of each key, in a form that is the same on all servers.
pub(super) fn contents(server: &mut Connection, keys: &[String]) -> Result<Vec<Value>> {
    let types = must(
        server,
        &Vec::from_iter(keys.iter().map(|key| words("type @", key))),
    )?;
    let reads = keys.iter().zip(&types).map(|(key, name)| {
        let template = match &*name.text() {
            "hash" => "hgetall @",
            "list" => "lrange @ 0 -1",
            "set" => "smembers @",
            "stream" => "xinfo stream @ full count 0",
            "zset" => "zrange @ 0 -1 withscores",
            _ => "get @",
        };
        words(template, key)
    });
    let values = must(server, &Vec::from_iter(reads))?;
    let normalize = |(name, value): (Value, Value)| {
        let is_portable = |pair: &&[Value]| !pair[0].text().starts_with("radix-tree");
        let value = match &*name.text() {
            "hash" => unordered(&value, 2),
            "set" => unordered(&value, 1),
            "stream" => Value::List(
                b'*',
                value
                    .items()
                    .chunks(2)
                    .filter(is_portable)
                    .flatten()
                    .cloned()
                    .collect(),
            ),
            "zset" => plain_scores(&value),
            _ => value,
        };
        Value::List(b'*', vec![name, value])
    };
    Ok(types.into_iter().zip(values).map(normalize).collect())
}

fn create(random: &mut Generator, key: &str) -> Vec<Vec<String>> {
    let templates = match random.below(50) {
        _ if key == "key:0" => "setrange @ 3000000 end",
        0 => RARE[random.below(RARE.len())],
        _ => COMMON[random.below(COMMON.len())],
    };
    templates
        .replace('@', key)
        .split("; ")
        .map(|one| random.fill(one))
        .collect()
}

/// Returns the size of a database, and the contents and expiry times of `keys`.
fn read(
    server: &mut Connection,
    database: &str,
    keys: &[String],
) -> Result<(Value, Vec<(Value, i64)>)> {
    let size = must(server, &[words("select @", database), words("dbsize", "")])?.remove(1);
    let times = must(
        server,
        &Vec::from_iter(keys.iter().map(|key| words("expiretime @", key))),
    )?;
    let times: Result<Vec<i64>, _> = times.iter().map(|time| time.text().parse()).collect();
    Ok((
        size,
        contents(server, keys)?.into_iter().zip(times?).collect(),
    ))
}

fn words(template: &str, key: &str) -> Vec<String> {
    template
        .split(' ')
        .map(|word| word.replace('@', key))
        .collect()
}

fn must(server: &mut Connection, commands: &[Vec<String>]) -> Result<Vec<Value>> {
    let replies = server.pipeline(commands)?;
    for (command, reply) in commands.iter().zip(&replies) {
        ensure!(!reply.is_error(), "{command:?} failed: {reply:?}");
    }
    Ok(replies)
}
