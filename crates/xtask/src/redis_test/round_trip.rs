//! `cargo xtask rdb-test`: moves mixed keys from Valkey through an RDB file into Ringwood, and through
//! another file into a second Valkey. All three servers must then have equal contents.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use ringwood_testkit::resp::{Connection, Value};
use ringwood_testkit::{Process, ports, wait};

use super::compare::{plain_scores, unordered};
use super::generate::Generator;
use super::{connect, start_reference};
use crate::binary;
use crate::server::Server;

/// The number of consecutive keys in one database.
pub(super) const BATCH_LEN: usize = 1000;
pub(super) const DATABASES: [&str; 3] = ["0", "1", "7"];
/// An import sends the expiry of a string as a time to live, so a delay moves it.
pub(super) const EXPIRY_SKEW_SECONDS: i64 = 120;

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
const RARE: [&str; 8] = [
    "hset @ a V b V; hexpireat @ FUTURE fields 1 a",
    "hsetex @ exat FUTURE fields 1 a V",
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
    pub(super) keys: usize,
    /// Seed of the values.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// The reference server: Valkey 9.1.
    #[arg(long, default_value = "valkey-server")]
    pub(super) valkey: PathBuf,
    #[command(flatten)]
    pub(super) binary: binary::Choice,
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let (binary, directory) = (arguments.binary.path(root)?, tempfile::tempdir()?);
    let [from, to] = ["from", "to"].map(|name| directory.path().join(name));
    [&from, &to].into_iter().try_for_each(fs::create_dir)?;
    let (_source, mut source) = start_reference(&arguments.valkey, &from)?;
    let mut random = Generator::new(arguments.seed, false);
    let keys = fill(&mut source, &mut random, arguments.keys)?;
    must(&mut source, &[random.fill("save")])?;

    let address = ports::free_address()?;
    let server = Server::start_with(
        &binary,
        directory.path(),
        &[format!("resp_listen={address}")],
    )?;
    for (verb, place) in [("import", &from), ("export", &to)] {
        server.client(&[verb, "rdb", &place.join("dump.rdb").to_string_lossy()])?;
    }
    let (_target, target) = load(&arguments.valkey, &to)?;
    let copies = [
        ("Ringwood", connect(address)?),
        ("the second Valkey", target),
    ];
    compare(&mut source, copies, &keys, EXPIRY_SKEW_SECONDS, |a, b| {
        a == b
    })?;
    println!(
        "{} keys with seed {}: no difference",
        keys.len(),
        arguments.seed
    );
    Ok(())
}

/// Creates `count` keys of all types, and returns their names.
pub(super) fn fill(
    source: &mut Connection,
    random: &mut Generator,
    count: usize,
) -> Result<Vec<String>> {
    let keys = Vec::from_iter((0..count).map(|number| format!("key:{number}")));
    for (keys, database) in batches(&keys) {
        source.call(&["select", database])?;
        must(
            source,
            &Vec::from_iter(keys.iter().flat_map(|key| create(random, key))),
        )?;
    }
    Ok(keys)
}

/// Starts a Valkey on the RDB file in `directory`.
pub(super) fn load(valkey: &Path, directory: &Path) -> Result<(Process, Connection)> {
    let (process, mut server) = start_reference(valkey, directory)?;
    // Valkey refuses commands while it loads the file.
    let (limit, pause) = (Duration::from_secs(300), Duration::from_millis(50));
    wait::retry(limit, pause, || must(&mut server, &[words("dbsize", "")]))?;
    Ok((process, server))
}

/// Checks that the `copies` have as many keys as `source`, and that `keys` agree. Their expiry times may
/// differ by `skew` seconds.
pub(super) fn compare<const N: usize>(
    source: &mut Connection,
    mut copies: [(&str, Connection); N],
    keys: &[String],
    skew: i64,
    agree: fn(&Value, &Value) -> bool,
) -> Result<()> {
    for (keys, database) in batches(keys) {
        let (size, expected) = read(source, database, keys)?;
        for (name, copy) in &mut copies {
            let (found_size, found) = read(copy, database, keys)?;
            ensure!(
                found_size == size,
                "database {database} of {name} has {found_size:?} keys, not {size:?}"
            );
            for ((key, expected), found) in keys.iter().zip(&expected).zip(found) {
                let is_equal = agree(&found.0, &expected.0) && (found.1 - expected.1).abs() <= skew;
                ensure!(
                    is_equal,
                    "{key} differs in {name}\nfound:    {:.2000}\nexpected: {:.2000}",
                    format!("{found:?}"),
                    format!("{expected:?}")
                );
            }
        }
    }
    Ok(())
}

/// Divides `keys` among the databases.
fn batches(keys: &[String]) -> impl Iterator<Item = (&[String], &'static str)> {
    keys.chunks(BATCH_LEN).zip(DATABASES.into_iter().cycle())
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

pub(super) fn create(random: &mut Generator, key: &str) -> Vec<Vec<String>> {
    let templates = match random.below(50) {
        _ if key == "key:0" => "setrange @ 3000000 end",
        // Servers disagree on the encoding of a string of this size in a stream.
        _ if key == "key:1" => &format!("xadd @ 1-1 f {} g 1", "x".repeat(16_378)),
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
    // A key of another type replies with the same error on all servers.
    let field_times = server.pipeline(&Vec::from_iter(
        keys.iter()
            .map(|key| words("hpexpiretime @ fields 2 a b", key)),
    ))?;
    let values = contents(server, keys)?
        .into_iter()
        .zip(field_times)
        .map(|(value, times)| Value::List(b'*', vec![value, times]));
    Ok((size, values.zip(times?).collect()))
}

fn words(template: &str, key: &str) -> Vec<String> {
    template
        .split(' ')
        .map(|word| word.replace('@', key))
        .collect()
}

pub(super) fn must(server: &mut Connection, commands: &[Vec<String>]) -> Result<Vec<Value>> {
    let replies = server.pipeline(commands)?;
    for (command, reply) in commands.iter().zip(&replies) {
        ensure!(!reply.is_error(), "{command:?} failed: {reply:?}");
    }
    Ok(replies)
}
