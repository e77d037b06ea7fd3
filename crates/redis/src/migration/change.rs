//! [`Change`]: the meaning of a command in a replication stream or an append-only file.
//!
//! A server logs only the commands that have taken effect. The conditions of newer commands can
//! therefore be dropped, which turns most of them into commands that Ringwood has.

use bytes::Bytes;

use crate::command::args::{Keyword, integer};
use crate::command::{Command, Group, Scope};

/// One logged command.
#[derive(Debug)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum Change {
    /// The command changes no data.
    None,
    /// A transaction starts (true) or ends.
    Transaction(bool),
    /// The following commands use this database.
    Select(u64),
    /// These commands have the same effect on the selected database. For `XACKDEL`, that holds only if
    /// its `XACK` finds all entries pending.
    Commands(Vec<Command>),
    /// All databases are emptied.
    FlushAll,
    /// Two databases exchange their keys.
    Swap(u64, u64),
    /// `key` is copied to `new_key` in `database`, and is deleted if it `moves`.
    Transfer {
        key: Bytes,
        database: u64,
        new_key: Bytes,
        moves: bool,
    },
    /// A subcommand of `FUNCTION`.
    Functions(Command),
    /// Ringwood has no equivalent of the command with these arguments.
    Unknown(Vec<Bytes>),
}

impl Change {
    /// Translates a logged command.
    #[must_use]
    pub fn of(args: Vec<Bytes>) -> Self {
        Self::known(&args).unwrap_or(Self::Unknown(args))
    }

    fn known(args: &[Bytes]) -> Option<Self> {
        let transfer = |key: &Bytes, database: &Bytes, new_key: &Bytes, moves| {
            Some(Self::Transfer {
                key: key.clone(),
                database: number(database)?,
                new_key: new_key.clone(),
                moves,
            })
        };
        let (name, rest) = args.split_first()?;
        Some(match (&name.to_ascii_lowercase()[..], rest) {
            (
                b"ping" | b"replconf" | b"publish" | b"spublish" | b"script" | b"pfcount"
                | b"pfdebug" | b"xcfgset" | b"xidmprecord",
                _,
            ) => Self::None,
            (name @ (b"multi" | b"exec"), []) => Self::Transaction(name == b"multi"),
            (b"select", [database]) => Self::Select(number(database)?),
            (b"flushall", _) => Self::FlushAll,
            (b"swapdb", [one, other]) => Self::Swap(number(one)?, number(other)?),
            (b"move", [key, database, ..]) => transfer(key, database, key, true)?,
            (b"copy", [key, new_key, options @ ..]) if find(options, &["db"]).is_some() => {
                transfer(
                    key,
                    options.get(find(options, &["db"])? + 1)?,
                    new_key,
                    false,
                )?
            }
            (b"function", _) => Self::Functions(Command::parse(args.to_vec()).ok()?),
            (name, _) => {
                let is_data = |one: &Command| {
                    one.spec().scope != Scope::Connection && one.spec().group != Group::Scripting
                };
                let commands = rewrite(name, args)?
                    .into_iter()
                    .map(|args| Command::parse(args).ok().filter(is_data));
                Self::Commands(commands.collect::<Option<_>>()?)
            }
        })
    }
}

/// Expresses a data command in the commands of Redis 7.2.
fn rewrite(name: &[u8], args: &[Bytes]) -> Option<Vec<Vec<Bytes>>> {
    let command = |name: &'static str, first: &[Bytes], second: &[Bytes]| {
        [&[name.into()], first, second].concat()
    };
    Some(match name {
        b"set" => vec![command("set", args.get(1..3)?, &unconditional(&args[3..]))],
        b"msetex" => {
            let count = usize::try_from(number(args.get(1)?)?).ok()?;
            let (pairs, options) = args[2..].split_at_checked(count.checked_mul(2)?)?;
            let options = Some(unconditional(options)).filter(|options| options.len() <= 2)?;
            pairs
                .chunks(2)
                .map(|pair| command("set", pair, &options))
                .collect()
        }
        b"delex" | b"delifeq" => vec![command("del", args.get(1..2)?, &[])],
        b"restore-asking" => vec![command("restore", &args[1..], &[])],
        b"hsetex" => {
            let (options, fields) = split_fields(args.get(2..)?, 2)?;
            vec![command(
                "hsetex",
                &args[1..2],
                &[&unconditional(&options), fields].concat(),
            )]
        }
        // The condition stays, because it may have held for only some of the fields.
        b"hpexpireat" => {
            let (options, fields) = split_fields(args.get(2..)?, 1)?;
            vec![command(
                "hpexpireat",
                &args[1..2],
                &[&options, fields].concat(),
            )]
        }
        b"xdelex" => vec![command("xdel", args.get(1..2)?, ids(&args[2..])?)],
        b"xackdel" => {
            let ids = ids(args.get(3..)?)?;
            vec![
                command("xack", &args[1..3], ids),
                command("xdel", &args[1..2], ids),
            ]
        }
        b"xadd" => vec![command(
            "xadd",
            args.get(1..2)?,
            &without_producer(&args[2..])?,
        )],
        b"xtrim" => vec![command(
            "xtrim",
            args.get(1..2)?,
            &without_producer(&args[2..])?,
        )],
        _ => vec![args.to_vec()],
    })
}

/// Separates the options of a hash command from its list of fields, each of which has `width` arguments.
/// Redis 8 accepts options after that list too.
fn split_fields(args: &[Bytes], width: usize) -> Option<(Vec<Bytes>, &[Bytes])> {
    let (before, rest) = args.split_at(find(args, &["fields"])?);
    let count = usize::try_from(number(rest.get(1)?)?).ok()?;
    let (fields, after) = rest.split_at_checked(count.checked_mul(width)?.checked_add(2)?)?;
    Some(([before, after].concat(), fields))
}

/// Removes the conditions from the options of `SET` or `HSETEX`.
fn unconditional(mut options: &[Bytes]) -> Vec<Bytes> {
    let mut kept = Vec::new();
    while let Some(option) = options.split_off_first() {
        match &*Keyword::new(option) {
            b"ifeq" | b"ifne" | b"ifdeq" | b"ifdne" => _ = options.split_off_first(),
            b"nx" | b"xx" | b"fnx" | b"fxx" | b"get" => {}
            _ => kept.push(option.clone()),
        }
    }
    kept
}

/// Removes the options of `XADD` or `XTRIM` that detect repeated entries or state the default.
fn without_producer(mut args: &[Bytes]) -> Option<Vec<Bytes>> {
    let mut kept = Vec::new();
    while let Some(option) = args.first() {
        let (len, is_kept) = match &*Keyword::new(option) {
            b"idmp" => (3, false),
            b"idmpauto" => (2, false),
            b"keepref" => (1, false),
            b"nomkstream" => (1, true),
            b"maxlen" | b"minid" if args.get(1)? == "=" => (3, true),
            b"maxlen" | b"minid" => (2, true),
            // The server has made an approximate trim exact, and an exact one takes no limit.
            b"limit" => (2, false),
            _ => break,
        };
        kept.extend(args.split_off(..len)?.iter().filter(|_| is_kept).cloned());
    }
    Some([&kept, args].concat())
}

/// Returns the ids of `XDELEX` or `XACKDEL`, if the command treats pending entries as `XDEL` does.
fn ids(args: &[Bytes]) -> Option<&[Bytes]> {
    listed_ids(args).filter(|_| find(args, &["delref", "acked"]).is_none())
}

/// Returns the ids that follow `IDS` and their count.
pub(super) fn listed_ids(args: &[Bytes]) -> Option<&[Bytes]> {
    let [count, rest @ ..] = &args[find(args, &["ids"])? + 1..] else {
        return None;
    };
    rest.get(..usize::try_from(number(count)?).ok()?)
}

pub(super) fn find(args: &[Bytes], words: &[&str]) -> Option<usize> {
    args.iter().position(|arg| {
        words
            .iter()
            .any(|word| arg.eq_ignore_ascii_case(word.as_bytes()))
    })
}

pub(super) fn number(arg: &[u8]) -> Option<u64> {
    integer(arg).ok()?.try_into().ok()
}
