//! `COMMAND`, which describes the rows of the command table to clients.

use bytes::Bytes;

use super::{help, map, subcommand_error};
use crate::command::args::{Keyword, SYNTAX};
use crate::command::{Command, Glob, Scope, Spec};
use crate::resp::{ErrorReply, Reply};

const SUBCOMMANDS: &[&str] = &["count", "docs", "getkeys", "help", "info", "list"];
/// The maximum number of names in one request. A name is much smaller than its description.
const NAMES_MAX: usize = 1024;

/// Runs `COMMAND`. `args` starts with the subcommand, if there is one.
pub(super) fn command(args: &[Bytes]) -> Result<Reply, ErrorReply> {
    let Some((subcommand, rest)) = args.split_first() else {
        return Ok(top_level().map(describe).collect());
    };
    Ok(match (&*Keyword::new(subcommand), rest) {
        (b"info" | b"docs", names) if names.len() > NAMES_MAX => {
            let text = format!("ERR COMMAND accepts at most {NAMES_MAX} names");
            return Err(ErrorReply::new(text));
        }
        (b"count", []) => Reply::count(top_level().count()),
        (b"list", []) => (Spec::supported().map(|spec| Reply::bulk(spec.name))).collect(),
        (b"list", [option, kind, value]) if option.eq_ignore_ascii_case(b"filterby") => {
            filtered(kind, value)?
        }
        (b"info", []) => top_level().map(describe).collect(),
        (b"info", names) => names.iter().map(|name| find(name).map(describe)).collect(),
        (b"docs", []) => Reply::Map(top_level().map(document).collect()),
        (b"docs", names) => {
            let specs = names.iter().filter_map(|name| find(name));
            Reply::Map(specs.map(document).collect())
        }
        (b"getkeys", request @ [_, ..]) => keys(request)?,
        (b"help", []) => help("command", SUBCOMMANDS),
        _ => return Err(subcommand_error("command", subcommand, SUBCOMMANDS)),
    })
}

/// Runs `COMMAND LIST FILTERBY`. No command belongs to a module or to an access category.
fn filtered(kind: &[u8], value: &[u8]) -> Result<Reply, ErrorReply> {
    let glob = match &*Keyword::new(kind) {
        b"pattern" => Glob::new(&value.to_ascii_lowercase())?,
        b"module" | b"aclcat" => return Ok(Reply::Array(Vec::new())),
        _ => return Err(SYNTAX),
    };
    let matching = Spec::supported().filter(|spec| glob.matches(spec.name.as_bytes()));
    Ok(matching.map(|spec| Reply::bulk(spec.name)).collect())
}

fn top_level() -> impl Iterator<Item = &'static Spec> {
    Spec::supported().filter(|spec| !spec.name.contains('|'))
}

fn find(name: &[u8]) -> Option<&'static Spec> {
    Spec::find(name).filter(|spec| spec.scope != Scope::Unsupported)
}

fn describe(spec: &'static Spec) -> Reply {
    let [first, last, step] = spec.key_range();
    let is_child = |child: &&Spec| {
        let parent = child.name.split_once('|');
        parent.is_some_and(|(parent, _)| parent == spec.name)
    };
    Reply::Array(vec![
        Reply::bulk(spec.name),
        Reply::Integer(spec.arity.into()),
        Reply::Set(spec.flag_names().map(Reply::Status).collect()),
        first.into(),
        last.into(),
        step.into(),
        // Access categories, tips and key specifications.
        Reply::Set(Vec::new()),
        Reply::Set(Vec::new()),
        Reply::Set(Vec::new()),
        Spec::supported().filter(is_child).map(describe).collect(),
    ])
}

fn document(spec: &'static Spec) -> (Reply, Reply) {
    let fields = [
        ("summary", Reply::bulk(spec.summary)),
        ("group", Reply::bulk(spec.group.name())),
        // Without this field, the help of `redis-cli` prints `(null)`.
        ("arguments", Reply::Array(Vec::new())),
    ];
    (Reply::bulk(spec.name), map(fields))
}

fn keys(request: &[Bytes]) -> Result<Reply, ErrorReply> {
    find(&request[0]).ok_or(ErrorReply::constant("ERR Invalid command specified"))?;
    let command = Command::parse(request.to_vec()).map_err(|_| {
        ErrorReply::constant("ERR Invalid number of arguments specified for command")
    })?;
    match command.keys().next() {
        Some(_) => Ok(command.keys().cloned().collect()),
        None => Err(ErrorReply::constant("ERR The command has no key arguments")),
    }
}
