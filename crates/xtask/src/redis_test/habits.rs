//! Compares behaviour on which libraries rely: the order of small collections, `CLIENT REPLY`, the
//! statistics of `INFO`, and `MONITOR`.

use anyhow::{Context, Result, ensure};
use ringwood_testkit::resp::{Connection, Value};

use super::connect;
use super::differences::describe;
use super::generate::Generator;

/// These commands keep their collections small, so the replies must be equal in their order too.
const ORDERED: [&str; 12] = [
    "hset $h M N [M=N]",
    "hdel $h M",
    "hgetall|hkeys|hvals $h",
    "sadd $t I|I|I|M I",
    "srem $t I|M",
    "smembers $t",
    "hscan=$h|sscan=$t 0 count 1",
    "zadd $z C M",
    "zscan $z 0 count 1",
    "sinter $t",
    "object encoding $h|$t|$z",
    "copy=$h=$h=replace|copy=$t=$t=replace|del=$k",
];
const MUTED: &str = "client reply off\nincr n\nget n\nclient reply skip\nincr n\nincr n\nclient reply on\n\
                     client reply skip\nincr n\nincr n\nclient reply junk\nclient reply skip\njunk\ndel n\n";
const LOOKUPS: &str =
    "set a 1\nget a\nget b\nmget a b c\nexists a b\nhgetall b\nllen b\nlpush a x\ndel a\n";

pub(super) fn check(ours: &mut Connection, theirs: &mut Connection) -> Result<()> {
    let mut random = Generator::new(1, false);
    let mut commands =
        Vec::from_iter((0..600).map(|turn| random.fill(ORDERED[turn % ORDERED.len()])));
    commands.push(random.fill("flushdb"));
    let replies = ours
        .pipeline(&commands)?
        .into_iter()
        .zip(theirs.pipeline(&commands)?);
    for (command, (ours, theirs)) in commands.iter().zip(replies) {
        ensure!(ours == theirs, describe(command, &ours, &theirs));
    }
    let observe = |server: &mut Connection| {
        anyhow::Ok((
            exchange(server, MUTED)?,
            statistics(server)?,
            monitor(server)?,
        ))
    };
    let (ours, theirs) = (observe(ours)?, observe(theirs)?);
    ensure!(ours == theirs, describe(&"the behaviour", &ours, &theirs));
    Ok(())
}

/// Returns the replies to inline commands, however many there are.
fn exchange(server: &mut Connection, lines: &str) -> Result<Vec<Value>> {
    server.send(&format!("{lines}echo end\n"))?;
    std::iter::repeat_with(|| server.read())
        .take_while(|reply| !reply.as_ref().is_ok_and(|reply| reply.text() == "end"))
        .collect()
}

/// Returns by how much [`LOOKUPS`] raise some counters.
fn statistics(server: &mut Connection) -> Result<Vec<u64>> {
    let mut counters = || -> Result<Vec<u64>> {
        exchange(server, LOOKUPS)?;
        let info = server.call(&["info", "all"])?.text();
        let number = |(line, label): (&str, &str)| {
            info.split_once(line)?
                .1
                .split_once(label)?
                .1
                .split([',', '\r'])
                .next()?
                .parse()
                .ok()
        };
        let names = [
            ("keyspace_hits", ":"),
            ("keyspace_misses", ":"),
            ("cmdstat_get:", "calls="),
            ("cmdstat_lpush:", "failed_calls="),
        ];
        names
            .into_iter()
            .map(|name| number(name).context(name.0))
            .collect()
    };
    Ok(counters()?
        .into_iter()
        .zip(counters()?)
        .map(|(before, after)| after - before)
        .collect())
}

/// Returns the line that a monitor gets for a command, without the time and the client.
fn monitor(server: &mut Connection) -> Result<String> {
    let mut monitor = connect(server.server_address()?)?;
    monitor.call(&["monitor"])?;
    server.call(&["GET", "it's \"é\"\\'\n"])?;
    Ok(monitor
        .read()?
        .text()
        .split_once("] ")
        .context("the line names no client")?
        .1
        .to_owned())
}
