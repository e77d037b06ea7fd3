//! Compares pub/sub, keyspace notifications, `CLIENT KILL` and `CLIENT UNBLOCK`.
//!
//! These commands need two connections, and have no fixed number of replies. The test therefore plays
//! `pubsub.txt`, and after each line reads both connections up to the reply to a `PING`.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use ringwood_testkit::resp::{Connection, Value};

use super::differences::{Differences, describe};

const EXCHANGES: &str = include_str!("pubsub.txt");
const END: &str = "end-of-exchange";

/// Plays the exchanges in both protocol versions. They leave database 0 empty.
pub(super) fn check(
    ours: SocketAddr,
    theirs: SocketAddr,
    differences: &mut Differences,
) -> Result<()> {
    for hello in ["hello 2", "hello 3"] {
        let (mut ours, mut theirs) = (connect(ours, hello)?, connect(theirs, hello)?);
        for line in EXCHANGES.lines().filter(|line| !line.starts_with('#')) {
            let (ours, theirs) = (play(&mut ours, line)?, play(&mut theirs, line)?);
            if ours != theirs {
                differences.add(line, &describe(&(hello, line), &ours, &theirs));
            }
        }
    }
    Ok(())
}

fn connect(address: SocketAddr, hello: &str) -> Result<[Connection; 2]> {
    let mut clients = [Connection::open(address)?, Connection::open(address)?];
    for client in &mut clients {
        ensure!(!exchange(client, hello)?[0].is_error(), "{hello:?} failed");
    }
    Ok(clients)
}

fn play([subscriber, other]: &mut [Connection; 2], line: &str) -> Result<Vec<Value>> {
    match line.strip_prefix("> ") {
        Some(line) => exchange(subscriber, line),
        None => Ok([exchange(other, line)?, exchange(subscriber, "")?].concat()),
    }
}

/// Sends the commands of `line`, and returns all replies and messages up to that point.
pub(super) fn exchange(client: &mut Connection, line: &str) -> Result<Vec<Value>> {
    let ping = format!("ping {END}");
    let commands = line.split_terminator("; ").chain([&*ping]);
    let commands: Vec<Vec<String>> = commands
        .map(|command| command.split(' ').map(str::to_owned).collect())
        .collect();
    let mut values = client.pipeline(&commands)?;
    let end = Value::Bulk(END.into());
    while !values
        .last()
        .is_some_and(|value| value.leaves().contains(&end))
    {
        values.push(client.read()?);
    }
    Ok(values)
}
