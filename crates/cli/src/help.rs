//! The layout of `ringwood --help`: commands grouped by task, then global options and examples.
//! Also the tips that usage errors give.

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::command_row::CommandRow;

/// Heading of the global options.
pub(crate) const GLOBAL: &str = "Global options";

const EXAMPLES: &str = "\
Examples:
  ringwood dev                                  start a local server
  ringwood put greeting hello
  ringwood get greeting
  ringwood scan user/ --limit 10
  ringwood import tree ./site --prefix site/
  ringwood status --url localhost:7401

Exit codes: 0 success, 1 error, 2 usage, 3 not found, 4 precondition, 5 unavailable, 6 partial.
Run `ringwood COMMAND --help` for details.";

/// Installs the grouped help template on the root command.
pub(crate) fn lay_out(command: Command, rows: &[CommandRow]) -> Command {
    let mut text = String::new();
    for group in rows.chunk_by(|one, next| one.group == next.group) {
        text += &format!("{}:\n", group[0].group);
        for one in group
            .iter()
            .filter_map(|row| command.find_subcommand(row.name))
        {
            let about = one.get_about().map(ToString::to_string);
            let names: Vec<_> = [one.get_name()]
                .into_iter()
                .chain(one.get_visible_aliases())
                .collect();
            text += &format!("  {:<12} {}\n", names.join(", "), about.unwrap_or_default());
        }
        text += "\n";
    }
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{text}{GLOBAL}:\n{{options}}\n\n{EXAMPLES}\n"
    );
    command.help_template(template)
}

/// Mistakes that come from the habits of other stores: a command, an option that it lacks, and the tip.
const OPTION_TIPS: &[(&str, &str, &str)] = &[
    ("scan", "--prefix", "use `scan PREFIX`, without an option"),
    ("keys", "--prefix", "use `keys PREFIX`, without an option"),
    ("count", "--prefix", "use `count PREFIX`, without an option"),
    (
        "get",
        "--prefix",
        "to read all keys with a prefix, use `scan PREFIX`",
    ),
    ("get", "--all", "to read all keys, use `scan`"),
    ("get", "--keys-only", "to list keys, use `keys PREFIX`"),
    (
        "get",
        "--watch",
        "to follow the changes of a key, use `watch KEY`",
    ),
    (
        "exists",
        "--prefix",
        "to count the keys with a prefix, use `count PREFIX`",
    ),
    ("put", "--nx", "to write only a new key, use --if-absent"),
    ("put", "--ex", "to let the key expire, use --ttl"),
    (
        "expire",
        "--ttl",
        "give the time after the key, as in `expire KEY 90s`",
    ),
    (
        "grant",
        "--ttl",
        "give the time as an argument, as in `lease grant 30s`",
    ),
];

/// Adds a tip to the error for a command line that would work in another store.
pub(crate) fn with_tips(mut error: clap::Error) -> clap::Error {
    if let Some(tip) = tip_for(&error) {
        // Clap suggests names with a similar spelling, which would contradict the tip.
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![tip.into()]),
        );
    }
    error
}

fn tip_for(error: &clap::Error) -> Option<&'static str> {
    let text = |kind| error.get(kind).map(ToString::to_string);
    let usage = text(ContextKind::Usage)?;
    let is_in = |command: &str| usage.split_whitespace().any(|word| word == command);
    match error.kind() {
        ErrorKind::InvalidSubcommand if is_in("set") => {
            Some("to store a value, use `put KEY VALUE`; `set` manages sets of elements")
        }
        ErrorKind::InvalidSubcommand => match &*text(ContextKind::InvalidSubcommand)? {
            "incr" | "decr" | "increment" => Some("to change a counter, use `counter add KEY`"),
            "persist" => Some("to remove a time to live, use `expire KEY never`"),
            "mget" | "mset" => Some("to read or write several keys, use `batch`"),
            _ => None,
        },
        ErrorKind::UnknownArgument => {
            let given = text(ContextKind::InvalidArg)?;
            if is_in("ttl") && !given.starts_with('-') {
                return Some("to change a time to live, use `expire KEY TIME`");
            }
            let mut tips = OPTION_TIPS.iter();
            tips.find_map(|&(command, option, tip)| {
                (is_in(command) && option == given).then_some(tip)
            })
        }
        _ => None,
    }
}
