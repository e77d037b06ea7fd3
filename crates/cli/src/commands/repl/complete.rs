//! Determines the kind of word to complete at the cursor by walking the clap grammar.

use clap::{Arg, Command, ValueHint};

use crate::command_row::CommandRow;

/// The kind of word that is expected at the cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    /// One of these fixed words.
    OneOf(Vec<String>),
    Key,
    Namespace,
    File,
    /// Free text, which has no completions.
    Anything,
}

/// Returns the expected word after the words `before`, given its typed prefix `partial`.
pub(super) fn wanted(
    root: &Command,
    rows: &[CommandRow],
    before: &[String],
    partial: &str,
) -> Expected {
    let mut place = ParseState::new(root, rows);
    for word in before {
        place.pass(word);
    }
    place.wanted(partial)
}

/// Returns the namespace that the line selects with `-n` or `--namespace`.
pub(super) fn namespace(before: &[String]) -> Option<&str> {
    let pairs = before.windows(2);
    let spaced = pairs.filter(|pair| pair[0] == "-n" || pair[0] == "--namespace");
    let joined = before
        .iter()
        .filter_map(|word| word.strip_prefix("--namespace="));
    spaced.map(|pair| pair[1].as_str()).chain(joined).last()
}

/// The parser state after some words of a line.
struct ParseState<'a> {
    root: &'a Command,
    rows: &'a [CommandRow],
    command: &'a Command,
    /// The subcommand names seen so far.
    path: Vec<&'a str>,
    /// Number of positional arguments seen so far.
    positionals: usize,
    /// The option that still needs a value.
    option: Option<&'a Arg>,
    /// Whether `--` ended the options.
    only_positionals: bool,
}

impl<'a> ParseState<'a> {
    fn new(root: &'a Command, rows: &'a [CommandRow]) -> Self {
        Self {
            root,
            rows,
            command: root,
            path: Vec::new(),
            positionals: 0,
            option: None,
            only_positionals: false,
        }
    }

    fn pass(&mut self, word: &str) {
        if self.option.take().is_some() {
            return;
        }
        if !self.only_positionals && word == "--" {
            self.only_positionals = true;
        } else if !self.only_positionals && word.starts_with('-') && word.len() > 1 {
            let found = self.option_called(word);
            let takes_word =
                |arg: &&Arg| arg.get_action().takes_values() && !arg.is_require_equals_set();
            self.option = found.filter(takes_word).filter(|_| !word.contains('='));
        } else if self.path.is_empty() && word == "help" {
            // `help` takes command names, so stay at the root.
        } else if let Some(command) = self.command.find_subcommand(word) {
            self.command = command;
            self.path.push(command.get_name());
        } else {
            self.positionals += 1;
        }
    }

    fn options(&self) -> impl Iterator<Item = &'a Arg> {
        let own = self.command.get_arguments();
        let globals = self.root.get_arguments().filter(|arg| arg.is_global_set());
        let globals = globals.filter(|_| !std::ptr::eq(self.root, self.command));
        own.chain(globals).filter(|arg| !arg.is_positional())
    }

    fn option_called(&self, word: &str) -> Option<&'a Arg> {
        let name = word.split('=').next().unwrap_or(word);
        self.options().find(|arg| match name.strip_prefix("--") {
            Some(long) => arg.get_long() == Some(long),
            // In a group of short flags, only the last can take a value.
            None => arg.get_short() == name.chars().last(),
        })
    }

    fn wanted(&self, partial: &str) -> Expected {
        let beginning = |names: Vec<String>| {
            let fits = names.into_iter().filter(|name| name.starts_with(partial));
            Expected::OneOf(fits.collect())
        };
        if let Some(option) = self.option {
            return self.value_of(option, partial);
        }
        if !self.only_positionals && partial.starts_with('-') {
            let longs = self.options().filter_map(Arg::get_long);
            return beginning(longs.map(|long| format!("--{long}")).collect());
        }
        if self.command.has_subcommands() {
            let commands = self.command.get_subcommands().flat_map(|command| {
                let name = std::iter::once(command.get_name());
                name.chain(command.get_visible_aliases())
            });
            let mut names: Vec<_> = commands.map(str::to_owned).collect();
            if self.path.is_empty() {
                names.push("help".to_owned());
            }
            return beginning(names);
        }
        let positionals: Vec<_> = self.command.get_positionals().collect();
        let several = |arg: &&&Arg| matches!(arg.get_action(), clap::ArgAction::Append);
        let next = positionals.get(self.positionals);
        match next.or_else(|| positionals.last().filter(several)) {
            Some(arg) => self.value_of(arg, partial),
            None => Expected::Anything,
        }
    }

    fn value_of(&self, arg: &Arg, partial: &str) -> Expected {
        let values: Vec<_> = arg
            .get_possible_values()
            .iter()
            .filter(|value| !value.is_hide_set())
            .map(|value| value.get_name().to_owned())
            .filter(|value| value.starts_with(partial))
            .collect();
        if !values.is_empty() {
            return Expected::OneOf(values);
        }
        let takes_keys = CommandRow::find(self.rows, &self.path).is_some_and(|row| row.takes_keys);
        match (self.path.as_slice(), arg.get_id().as_str()) {
            (_, "namespace") | (["namespace", "set" | "home" | "drop"], "name") => {
                Expected::Namespace
            }
            (_, "key" | "keys" | "prefix" | "start" | "end") if takes_keys => Expected::Key,
            _ if is_path(arg) => Expected::File,
            _ => Expected::Anything,
        }
    }
}

fn is_path(arg: &Arg) -> bool {
    matches!(
        arg.get_value_hint(),
        ValueHint::AnyPath | ValueHint::FilePath | ValueHint::DirPath
    )
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use clap::value_parser;

    use super::*;
    use crate::ROWS;

    fn command() -> Command {
        let global =
            |name: &'static str, short| Arg::new(name).long(name).short(short).global(true);
        let key = || Arg::new("key");
        let file = Arg::new("file")
            .long("file")
            .value_parser(value_parser!(PathBuf));
        let reverse = Arg::new("reverse")
            .long("reverse")
            .action(clap::ArgAction::SetTrue);
        let keys = Arg::new("keys")
            .action(clap::ArgAction::Append)
            .num_args(1..);
        let named = |name: &'static str| Command::new(name).arg(Arg::new("name"));
        Command::new("")
            .arg(global("namespace", 'n'))
            .arg(global("output", 'o').value_parser(["table", "json"]))
            .subcommand(Command::new("get").arg(key()).arg(file))
            .subcommand(Command::new("put").arg(key()).arg(Arg::new("value")))
            .subcommand(Command::new("delete").arg(keys))
            .subcommand(Command::new("scan").arg(Arg::new("prefix")).arg(reverse))
            .subcommand(
                Command::new("namespace")
                    .subcommand(named("create"))
                    .subcommand(named("drop")),
            )
    }

    #[test]
    fn completion_follows_the_grammar() {
        let one_of =
            |names: &[&str]| Expected::OneOf(names.iter().map(|name| (*name).to_owned()).collect());
        for (line, expected) in [
            (
                "|",
                one_of(&["get", "put", "delete", "scan", "namespace", "help"]),
            ),
            ("|g", one_of(&["get"])),
            ("help |p", one_of(&["put"])),
            ("get |", Expected::Key),
            ("get a |", Expected::Anything),
            ("get |--f", one_of(&["--file"])),
            ("get |-", one_of(&["--file", "--namespace", "--output"])),
            ("get --file |", Expected::File),
            ("get --file=x |", Expected::Key),
            ("get -- |-", Expected::Key),
            ("put a |", Expected::Anything),
            ("delete a b |", Expected::Key),
            ("scan --reverse |", Expected::Key),
            ("scan -n |", Expected::Namespace),
            ("scan -n pets |", Expected::Key),
            ("-o |j", one_of(&["json"])),
            ("namespace |", one_of(&["create", "drop"])),
            ("namespace drop |", Expected::Namespace),
            ("namespace create |", Expected::Anything),
            (
                "nonsense |",
                one_of(&["get", "put", "delete", "scan", "namespace", "help"]),
            ),
        ] {
            let (before, partial) = line.split_once('|').unwrap();
            let before: Vec<_> = before.split_whitespace().map(str::to_owned).collect();
            assert_eq!(
                wanted(&command(), ROWS, &before, partial),
                expected,
                "{line}"
            );
        }
    }

    #[test]
    fn aliases_and_their_arguments_are_completed() {
        let root = <crate::Arguments as clap::CommandFactory>::command();
        let one_of =
            |names: &[&str]| Expected::OneOf(names.iter().map(|name| (*name).to_owned()).collect());
        for (line, expected) in [
            ("|del", one_of(&["delete", "del"])),
            ("|l", one_of(&["ls", "lock", "lease"])),
            ("del a |", Expected::Key),
            ("del --prefix |", Expected::Key),
            ("ls |", Expected::Key),
            ("keys |", Expected::Key),
            ("count |", Expected::Key),
            ("ttl |", Expected::Key),
            ("put --sloppy |", Expected::Key),
            (
                "get --consistency |",
                one_of(&["one", "quorum", "each-quorum", "all"]),
            ),
            ("demo |st", one_of(&["status", "stop"])),
        ] {
            let (before, partial) = line.split_once('|').unwrap();
            let before: Vec<_> = before.split_whitespace().map(str::to_owned).collect();
            assert_eq!(wanted(&root, ROWS, &before, partial), expected, "{line}");
        }
    }

    #[test]
    fn a_line_may_name_its_namespace() {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(namespace(&words("get -n pets")), Some("pets"));
        assert_eq!(namespace(&words("--namespace=a get")), Some("a"));
        assert_eq!(namespace(&words("get a")), None);
    }
}
