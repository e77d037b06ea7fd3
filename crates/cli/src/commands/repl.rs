//! The `repl` command: an interactive prompt with completion and history.
//!
//! Each line is parsed with the CLI's own parser and run as a child process. A command therefore
//! behaves exactly as in a shell, and Ctrl-C ends the command but not the prompt. The prompt adds
//! `use` and `exit` (decision 21).
//!
//! `editor` runs the line editor, `words` splits lines, `complete` and `lookup` find completions,
//! and `history` stores the history.

mod complete;
mod editor;
mod history;
mod lookup;
mod words;

use std::io::{self, BufRead, IsTerminal};
use std::process::{self, Stdio};

use anyhow::{Context, Result};
use clap::{Arg, ArgMatches, Args, Command};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::{interrupt, os};
use rustix::process::Signal;

use crate::command_row::CommandRow;
use crate::config::target::{CA_CERT, CLIENT_CERT, CLIENT_KEY, SLOPPY, TOKEN_FILE, Target};
use crate::help;

/// Display order that lists the prompt's own commands last.
const LAST: usize = 900;

/// Run commands at an interactive prompt.
///
/// Type commands without the leading `ringwood`. If stdin is not a terminal, one command is read
/// from each line. Such a script stops at the first command that fails, with its exit code. It
/// continues if `get`, `exists` or `ttl` finds no key, and then exits with 3.
#[derive(Args, Debug)]
pub(crate) struct Repl {}

impl Repl {
    /// Runs commands until the end of the input or `exit`.
    ///
    /// # Errors
    /// If the input cannot be read. A failed command is reported, and ends only a script.
    pub(crate) fn run(
        self,
        target: &Target,
        format: Format,
        command: &Command,
        rows: &'static [CommandRow],
    ) -> Result<Outcome> {
        let session = Session::new(target.clone(), format, command, rows)?;
        if io::stdin().is_terminal() {
            // Ctrl-C must end the running command, but not the prompt.
            interrupt::survive_ctrl_c()?;
            editor::run(session)?;
            return Ok(Outcome::Done);
        }
        piped(session)
    }
}

/// Runs a script. It stops at a failure, because its later lines rely on the earlier ones. After a
/// failed `use`, for example, they would change another namespace.
fn piped(mut session: Session) -> Result<Outcome> {
    let mut outcome = Outcome::Done;
    for (line, number) in io::stdin().lock().split(b'\n').zip(1..) {
        let line = line.context("cannot read stdin")?;
        let end = match std::str::from_utf8(&line) {
            Ok(line) => session.run(line, Stdin::Lines)?.end,
            Err(error) => {
                output::diagnostic(format_args!(
                    "error: line {number} has invalid UTF-8 at byte {} and was not run; use \
                     `batch` with base64 for binary keys and values",
                    error.valid_up_to() + 1
                ));
                End::Ran(Outcome::Usage)
            }
        };
        match end {
            End::Leave => break,
            End::Ran(Outcome::Done) => {}
            End::Missed => outcome = Outcome::NotFound,
            End::Ran(failure) => {
                let stop = format_args!("the script has stopped at line {number}");
                output::info(session.format, stop);
                return Ok(failure);
            }
        }
    }
    Ok(outcome)
}

/// The source of the prompt's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stdin {
    Terminal,
    /// The commands come from stdin, so no command may read it.
    Lines,
}

/// Whether the prompt continues after a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Ran(Outcome),
    /// A read has found nothing, which is its answer and does not stop a script.
    Missed,
    Leave,
}

/// The result of one line.
#[derive(Debug)]
struct Ran {
    end: End,
    /// The text to save in the history file, if any.
    keep: Option<String>,
}

/// The target and output format that apply to each command.
struct Session {
    target: Target,
    format: Format,
    command: Command,
    rows: &'static [CommandRow],
}

impl Session {
    fn new(
        target: Target,
        format: Format,
        command: &Command,
        rows: &'static [CommandRow],
    ) -> Result<Self> {
        // Report an invalid URL or token file before the first command.
        target.client()?;
        Ok(Self {
            target,
            format,
            command: prompt_parser(command, rows),
            rows,
        })
    }

    fn client(&self) -> Result<Client> {
        self.target.client()
    }

    /// Runs one line.
    ///
    /// # Errors
    /// If the child process cannot be started.
    fn run(&mut self, line: &str, stdin: Stdin) -> Result<Ran> {
        let ran = |end, keep| Ok(Ran { end, keep });
        let words = match words::split(line) {
            Ok(words) => words,
            Err(unclosed) => {
                output::diagnostic(format_args!("error: {unclosed}"));
                return ran(End::Ran(Outcome::Usage), None);
            }
        };
        if words.is_empty() {
            return ran(End::Ran(Outcome::Done), None);
        }
        let parsed = match self.command.clone().try_get_matches_from(&words) {
            Ok(parsed) => parsed,
            Err(error) => {
                // Clap reports `--help` as an error value.
                let usage = error.use_stderr();
                output::usage(&help::with_tips(error));
                let outcome = if usage { Outcome::Usage } else { Outcome::Done };
                let keep = (!usage).then(|| line.to_owned());
                return ran(End::Ran(outcome), keep);
            }
        };
        let keep = history::keep(line, &parsed);
        match parsed.subcommand() {
            Some(("exit", _)) => ran(End::Leave, keep),
            Some(("use", matches)) => {
                let name = matches.get_one::<String>("namespace").cloned();
                ran(End::Ran(self.use_namespace(name.unwrap_or_default())), keep)
            }
            Some((name, matches)) if stdin == Stdin::Lines && wants_stdin(name, matches) => {
                output::diagnostic(format_args!(
                    "error: {name} would read the commands that follow; pass its input as an \
                     argument or a file"
                ));
                ran(End::Ran(Outcome::Usage), keep)
            }
            Some(("get" | "exists" | "ttl", _)) => match self.start(&words, stdin)? {
                Outcome::NotFound => ran(End::Missed, keep),
                outcome => ran(End::Ran(outcome), keep),
            },
            _ => ran(End::Ran(self.start(&words, stdin)?), keep),
        }
    }

    /// Switches the namespace for later commands.
    fn use_namespace(&mut self, namespace: String) -> Outcome {
        let asked = self.client().and_then(|client| {
            let all = lookup::namespaces(&client)?;
            Ok((all.contains(&namespace), all))
        });
        match asked {
            Ok((false, all)) => {
                output::diagnostic(format_args!(
                    "error: there is no namespace {namespace:?}; the namespaces are {}",
                    all.join(", ")
                ));
                return Outcome::NotFound;
            }
            Ok((true, _)) => {}
            Err(error) => output::diagnostic(format_args!(
                "warning: cannot check that the namespace exists: {error:#}"
            )),
        }
        self.target.namespace = namespace;
        Outcome::Done
    }

    fn start(&self, words: &[String], stdin: Stdin) -> Result<Outcome> {
        let program = std::env::current_exe().context("cannot find this program")?;
        let format = match self.format {
            Format::Table => "table",
            Format::Json => "json",
        };
        let mut command = process::Command::new(program);
        // Pass the session through the environment, so that flags on the line override it.
        command
            .args(words)
            .env("RINGWOOD_URL", self.target.url.join(","))
            .env("RINGWOOD_OUTPUT", format);
        // `use default` selects nothing, so that a command for all namespaces can run.
        match self.target.namespace.as_str() {
            ringwood_node::DEFAULT_NAMESPACE => command.env_remove("RINGWOOD_NAMESPACE"),
            name => command.env("RINGWOOD_NAMESPACE", name),
        };
        if self.target.client_cert.is_some() {
            command.env_remove(TOKEN_FILE);
        }
        for (variable, file) in [
            (TOKEN_FILE, &self.target.token_file),
            (CA_CERT, &self.target.ca_cert),
            (CLIENT_CERT, &self.target.client_cert),
            (CLIENT_KEY, &self.target.client_key),
        ] {
            command.envs(file.as_ref().map(|file| (variable, file)));
        }
        if let Some(level) = self.target.consistency {
            command.env("RINGWOOD_CONSISTENCY", level.as_str());
        }
        if let Some(sloppy) = self.target.sloppy {
            command.env(SLOPPY, sloppy.to_string());
        }
        if self.target.trace {
            command.env("RINGWOOD_TRACE", "true");
        }
        if let Some(timeout) = self.target.timeout {
            command.env("RINGWOOD_TIMEOUT", timeout.to_string());
        }
        if let Some(region) = &self.target.prefer_region {
            command.env("RINGWOOD_PREFER_REGION", region);
        }
        if output::is_quiet() {
            command.env("RINGWOOD_QUIET", "true");
        }
        if stdin == Stdin::Lines {
            command.stdin(Stdio::null());
        }
        os::signal_on_parent_death(&mut command, Signal::TERM);
        let status = command.status().context("cannot start the command")?;
        Ok(status.code().map_or(Outcome::Error, Outcome::of_code))
    }
}

/// Builds the parser for the prompt from the CLI's parser.
fn prompt_parser(command: &Command, rows: &[CommandRow]) -> Command {
    let available = rows.iter().filter(|row| !row.is_shell_only);
    let commands = available.filter_map(|row| command.find_subcommand(row.name));
    let globals = command.get_arguments().filter(|one| one.is_global_set());
    let namespace = Arg::new("namespace")
        .required(true)
        .help("Name of the namespace");
    Command::new("ringwood")
        .no_binary_name(true)
        .subcommand_required(true)
        .disable_help_flag(true)
        .args(globals.cloned().map(|one| one.hide(true)))
        .subcommands(commands.cloned())
        .subcommand(
            Command::new("use")
                .display_order(LAST)
                .about("Switch to another namespace")
                .arg(namespace),
        )
        .subcommand(
            Command::new("exit")
                .display_order(LAST)
                .alias("quit")
                .about("Exit the prompt (or press Ctrl-D)"),
        )
        .help_template("{subcommands}{after-help}")
        .after_help(
            "Type `help COMMAND` for details. Quote words that contain spaces. Every command \
             accepts -n NAMESPACE, -o json, --consistency and --url.",
        )
}

/// Returns whether a command would read from stdin.
fn wants_stdin(name: &str, matches: &ArgMatches) -> bool {
    let no_file = |matches: &ArgMatches| {
        let file = matches.get_raw("file").and_then(|mut files| files.next());
        file.is_none_or(|file| file == "-")
    };
    match (name, matches.subcommand()) {
        ("put", _) => !matches.contains_id("value") && no_file(matches),
        ("batch" | "txn", _) => no_file(matches),
        ("import", Some(("ndjson" | "csv", matches))) => no_file(matches),
        _ => false,
    }
}
