//! [`Script`]: an interpreter for tests, with one command for each method of a [`Store`].

use std::ops::ControlFlow;

use bytes::Bytes;

use super::{Halt, Head, Interpreter, PlainPut, Store};
use crate::cache::Query;
use crate::model::{Error, KeyRange, Kind, Program, ShardId};

/// The row keys that `dump` reads.
const ROWS: [&str; 4] = ["0", "1", "2", "3"];

/// Runs lines of text, and returns one reply for each. A line may have several commands, separated
/// by commas. If one is refused, the line is undone and its reply is the error.
#[derive(Debug)]
pub(crate) struct Script;

impl Script {
    /// Returns a program for shard 0 that may write.
    pub(crate) fn program(lines: &[&str]) -> Program {
        let code = lines.iter().map(|line| bytes(line)).collect();
        Program::new(ShardId::new(0), code, false)
    }
}

impl Interpreter for Script {
    fn run(&self, code: &[Bytes], store: &mut dyn Store) -> Result<Vec<Bytes>, Halt> {
        let mut replies = Vec::new();
        for line in code {
            if store.is_spent() {
                break;
            }
            store.mark();
            let commands = str::from_utf8(line).unwrap().split(',');
            let results: Result<Vec<_>, _> = commands.map(|one| command(one, store)).collect();
            replies.push(Bytes::from(match results {
                Ok(results) => results.join(","),
                Err(halt) => {
                    store.undo();
                    format!("{:?}", halt.refusal()?)
                }
            }));
        }
        Ok(replies)
    }

    fn as_plain_put(&self, code: &[Bytes]) -> Option<PlainPut> {
        let [line] = code else { return None };
        match Vec::from_iter(str::from_utf8(line).unwrap().split([' ', ',']))[..] {
            ["put", key, "0", value] => Some(PlainPut {
                key: bytes(key),
                value: bytes(value),
                ttl_ms: None,
                output: bytes("ok"),
            }),
            _ => None,
        }
    }
}

fn command(text: &str, store: &mut dyn Store) -> Result<String, Halt> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let key = &bytes(words.get(1).unwrap_or(&""));
    let now = store.ttl_start();
    let time = |ttl: &[&str]| ttl.first().map(|ttl| now + ttl.parse::<u64>().unwrap());
    let done = |()| "ok".to_owned();
    Ok(match &words[..] {
        ["get", _] => text_of(store.get(key)?.map(|head| head.value)),
        ["put", _, kind, value, ttl @ ..] => {
            let head = Head {
                kind: Kind(kind.parse().unwrap()),
                value: bytes(value),
                expires_at: time(ttl),
            };
            done(store.put(key, head)?)
        }
        ["update", _, value] => store.update(key, bytes(value))?.to_string(),
        ["expire", _, ttl @ ..] => store.set_expiry(key, time(ttl))?.to_string(),
        ["delete", _] => store.delete(key)?.to_string(),
        ["rename", _, to] => store.rename(key, &bytes(to))?.to_string(),
        ["row", _, row] => text_of(store.element(key, row.as_bytes())?),
        ["set", _, row, value @ ..] => {
            let value = value.first().map(|value| bytes(value));
            done(store.set_element(key, row.as_bytes(), value)?)
        }
        ["budget"] => store.budget_left().is_some().to_string(),
        ["count"] => store.key_count()?.to_string(),
        // Evicts all keys, and reads one of them after the census.
        ["evict", _] => {
            let census = store.census(Query {
                start: Some(Bytes::new()),
                ..Query::default()
            })?;
            store.get(key)?;
            store.evict(&census.page)?.to_string()
        }
        ["stop", time] => {
            store.stop_clock(time.parse().unwrap());
            done(())
        }
        ["clear"] => done(store.clear()?),
        ["dump", limit] => dump(store, limit.parse().unwrap())?,
        _ => return Err(Error::invalid("unknown command").into()),
    })
}

/// Describes the first `limit` keys.
fn dump(store: &mut dyn Store, limit: usize) -> Result<String, Halt> {
    let mut keys = Vec::new();
    store.keys(&KeyRange::ALL, &mut |key, kind| {
        keys.push((Bytes::copy_from_slice(key), kind));
        match keys.len() < limit {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    })?;
    let mut described = Vec::new();
    for (key, kind) in keys {
        let rows = ROWS.iter().map(|row| store.element(&key, row.as_bytes()));
        let rows = rows.collect::<Result<Vec<_>, _>>()?;
        described.push(format!("{key:?} {kind:?} {:?} {rows:?}", store.get(&key)?));
    }
    Ok(described.join("\n"))
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn text_of(value: Option<Bytes>) -> String {
    value.map_or_else(
        || "none".into(),
        |value| String::from_utf8_lossy(&value).into(),
    )
}
