//! `PUBLISH` inside a program, and the keyspace events of all commands.
//!
//! The commands know nothing of events. If a program reports them, [`observe`] reads the heads of a
//! command's keys before and after it runs, and derives the events from the difference and the reply.

use std::collections::BTreeSet;

use bytes::Bytes;
use ringwood_strong::program::Head;

use super::db::{Db, Outcome};
use super::expiry::Unit;
use crate::command::args::Keyword;
use crate::command::{Command, Group, Id, Spec};
use crate::pubsub::{Emission, check_message};
use crate::resp::Reply;

/// The class of the events that do not depend on a type.
const GENERIC: u8 = b'g';

/// Runs `PUBLISH` or `SPUBLISH`. The message has no receivers yet, so the reply is 0.
pub(super) fn publish(db: &Db<'_>, spec: &Spec, args: &[Bytes]) -> Outcome {
    check_message(&args[1], &args[2])?;
    emit(
        db,
        Emission::Message {
            is_sharded: spec.id == Id::SPublish,
            channel: args[1].clone(),
            payload: args[2].clone(),
        },
    )?;
    Ok(Reply::Integer(0))
}

/// Calls `run`, which runs the command `args`, and emits the command's events.
#[cold]
pub(super) fn observe(
    db: &Db<'_>,
    spec: &Spec,
    args: &[Bytes],
    run: &dyn Fn() -> Outcome,
) -> Outcome {
    // Each command that a script calls is observed on its own.
    if !spec.writes() || spec.group == Group::Scripting {
        return run();
    }
    let command = Command::parse(args.to_vec())?;
    let heads = || -> Outcome<Vec<Option<Head>>> {
        command.keys().map(|key| Ok(db.store().get(key)?)).collect()
    };
    let (before, reply) = (heads()?, run());
    let written = db.outbox.take_written();
    let reply = reply?;
    let changes = command.keys().zip(before).zip(heads()?);
    let changes = Vec::from_iter(changes.map(|((key, before), after)| Change {
        key,
        existed: before.is_some(),
        exists: after.is_some(),
        is_written: before != after || written.contains(key),
    }));
    let mut events = Events {
        class: class_of(spec),
        ..Events::default()
    };
    events.derive(spec, args, &reply, &changes);
    events
        .list
        .into_iter()
        .try_for_each(|event| emit(db, event))?;
    Ok(reply)
}

fn emit(db: &Db<'_>, emission: Emission) -> Outcome<()> {
    db.charge(size_of::<Emission>() + emission.size())?;
    db.outbox.push(emission);
    Ok(())
}

/// The effect of a command on one of its keys.
struct Change<'a> {
    key: &'a Bytes,
    existed: bool,
    exists: bool,
    is_written: bool,
}

/// The events of one command.
#[derive(Default)]
struct Events {
    class: u8,
    list: Vec<Emission>,
    /// The keys whose creation or deletion is reported. A command can name a key twice.
    reported: BTreeSet<Bytes>,
}

impl Events {
    fn derive(&mut self, spec: &Spec, args: &[Bytes], reply: &Reply, changes: &[Change<'_>]) {
        let (Some(first), Some(last)) = (changes.first(), changes.last()) else {
            return;
        };
        let has_effect = !matches!(reply, Reply::Integer(0) | Reply::Null | Reply::NullArray);
        let name = event_name(spec, args, changes.len());
        match spec.name {
            "del" | "unlink" | "getdel" => changes.iter().for_each(|one| self.deleted(one)),
            "set" | "setex" | "psetex" | "getset" => self.set(spec, args, first),
            "rename" | "renamenx" if first.is_written => {
                self.created(last);
                self.push(GENERIC, "rename_from", first);
                self.push(GENERIC, "rename_to", last);
            }
            "lmove" | "blmove" | "rpoplpush" | "brpoplpush" if has_effect => {
                let to_right = has_word(args.get(4..5).unwrap_or_default(), "right");
                self.changed(if to_right { "rpush" } else { "lpush" }, last);
                self.changed(name, first);
            }
            "smove" if first.is_written => {
                self.changed("srem", first);
                if last.is_written {
                    self.changed("sadd", last);
                }
            }
            // Only the option `INCR` returns a score.
            "zadd" if first.is_written && matches!(reply, Reply::Double(_)) => {
                self.changed("zincr", first)
            }
            "copy" if has_effect => self.stored(name, last),
            "sort" | "georadius" | "georadiusbymember" if changes.len() > 1 => {
                self.stored(name, last)
            }
            "hsetex" if has_effect && first.is_written => {
                self.changed("hset", first);
                let mut options = args[2..]
                    .iter()
                    .take_while(|arg| !arg.eq_ignore_ascii_case(b"fields"));
                if first.exists && options.any(|arg| Unit::of_option(&Keyword::new(arg)).is_some())
                {
                    self.push(self.class, "hexpire", first);
                }
            }
            "getex" if first.is_written => self.stored(name, first),
            "ltrim" if first.existed => self.changed(name, first),
            "setrange" if !args[3].is_empty() => self.stored(name, first),
            // These commands have an event even if the key ends up as it was.
            "append" | "bitop" | "decrby" | "hincrby" | "hincrbyfloat" | "hmset" | "hset"
            | "incrby" | "incrbyfloat" | "lset" | "pfmerge" => self.stored(name, first),
            command if command.ends_with("store") => self.stored(name, first),
            "expire"
            | "expireat"
            | "mset"
            | "msetnx"
            | "pexpire"
            | "pexpireat"
            | "pfadd"
            | "xadd"
            | "xdel"
            | "xgroup|create"
            | "xgroup|createconsumer"
            | "xgroup|destroy"
            | "xgroup|setid"
            | "xsetid"
            | "xtrim"
                if has_effect =>
            {
                changes.iter().for_each(|one| self.stored(name, one))
            }
            "xack" | "xautoclaim" | "xclaim" | "xreadgroup" => {}
            _ => {
                if let Some(one) = changes.iter().find(|one| one.is_written) {
                    self.changed(name, one);
                }
            }
        }
    }

    fn set(&mut self, spec: &Spec, args: &[Bytes], change: &Change<'_>) {
        let has = |word: &str| spec.id == Id::Set && has_word(&args[3..], word);
        if has(if change.existed { "nx" } else { "xx" }) {
            return;
        }
        self.stored("set", change);
        let expires = matches!(spec.id, Id::SetEx | Id::PSetEx)
            || ["ex", "px", "exat", "pxat"].into_iter().any(has);
        if expires && change.exists {
            self.push(GENERIC, "expire", change);
        }
    }

    /// Reports a change of elements, which may have created or emptied the key.
    fn changed(&mut self, name: &str, change: &Change<'_>) {
        self.created(change);
        self.push(self.class, name, change);
        self.deleted(change);
    }

    /// Reports a new value. An empty result, or an expiry time in the past, only deletes the key.
    fn stored(&mut self, name: &str, change: &Change<'_>) {
        match change.exists {
            true => self.changed(name, change),
            false => self.deleted(change),
        }
    }

    fn created(&mut self, change: &Change<'_>) {
        if !change.existed && change.exists && self.reported.insert(change.key.clone()) {
            self.push(b'n', "new", change);
        }
    }

    fn deleted(&mut self, change: &Change<'_>) {
        if change.existed && !change.exists && self.reported.insert(change.key.clone()) {
            self.push(GENERIC, "del", change);
        }
    }

    fn push(&mut self, class: u8, name: &str, change: &Change<'_>) {
        self.list.push(Emission::Event {
            class,
            name: name.replace('|', "-").into(),
            key: change.key.clone(),
        });
    }
}

fn class_of(spec: &Spec) -> u8 {
    match spec.group {
        _ if spec.id == Id::GetEx => GENERIC,
        _ if spec.id == Id::Sort => b'l',
        Group::String | Group::Bitmap | Group::HyperLogLog => b'$',
        Group::Hash => b'h',
        Group::List => b'l',
        Group::Set => b's',
        Group::SortedSet | Group::Geo => b'z',
        Group::Stream => b't',
        _ => GENERIC,
    }
}

/// Returns the name of the main event of a command that names `keys` keys.
fn event_name(spec: &Spec, args: &[Bytes], keys: usize) -> &'static str {
    let is_at = |at: usize, word: &str| has_word(args.get(at..=at).unwrap_or_default(), word);
    let after_keys = 2 + keys + usize::from(spec.blocks());
    match spec.name {
        "bitfield" => "setbit",
        "bitop" | "mset" | "msetnx" | "setnx" => "set",
        "copy" => "copy_to",
        "decr" | "decrby" | "incr" => "incrby",
        "getex" if is_at(2, "persist") => "persist",
        "getex" | "expireat" | "pexpire" | "pexpireat" => "expire",
        "hmset" | "hsetnx" => "hset",
        "hgetdel" => "hdel",
        "hgetex" if is_at(2, "persist") => "hpersist",
        "hgetex" | "hexpireat" | "hpexpire" | "hpexpireat" => "hexpire",
        "lmove" | "blmove" if is_at(3, "left") => "lpop",
        "lmpop" | "blmpop" if is_at(after_keys, "left") => "lpop",
        "blpop" => "lpop",
        "lmove" | "blmove" | "lmpop" | "blmpop" | "brpop" | "rpoplpush" | "brpoplpush" => "rpop",
        "lpushx" => "lpush",
        "rpushx" => "rpush",
        "zmpop" | "bzmpop" if is_at(after_keys, "min") => "zpopmin",
        "bzpopmin" => "zpopmin",
        "zmpop" | "bzmpop" | "bzpopmax" => "zpopmax",
        "zincrby" => "zincr",
        "geoadd" => "zadd",
        "georadius" | "georadiusbymember" => "georadiusstore",
        "pfmerge" => "pfadd",
        "sort" => "sortstore",
        name => name,
    }
}

fn has_word(args: &[Bytes], word: &str) -> bool {
    args.iter()
        .any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
}
