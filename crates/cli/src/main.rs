//! The `ringwood` binary: the server, its command-line client and the maintenance tools.
//!
//! This file parses the command line and dispatches to a module of `commands`. The commands share
//! these layers:
//!
//! - `config`: the server configuration, the client's target, and units such as `512MiB`;
//! - `ui`: results on stdout, diagnostics on stderr, and terminal layout;
//! - `client`: sets up the SDK, `ringwood-client`, and explains its errors;
//! - `advice`: restates a server's error in terms of the command line that caused it;
//! - `text_input`: decodes the text files that users supply;
//! - `outcome`, `interrupt`, `os`, `memory`: exit codes, signal handling, system calls and the allocator hook.
// `env::Disk` and `env::Clock` are for stored data. The CLI uses the user's files and real time.
#![allow(clippy::disallowed_methods)]
// The print macros panic on a closed pipe. Use `ui::output` instead.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod advice;
mod client;
mod commands;
mod config;
mod interrupt;
mod memory;
mod os;
mod outcome;
mod owner_guard;
mod part_file;
#[cfg(test)]
mod reference;
mod text_input;
mod ui;

use std::process::ExitCode;

use anyhow::Result;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::client::{ClientError, ErrorExt};
use crate::config::ConfigError;
use crate::config::target::Target;
use crate::outcome::{Outcome, UsageError, is_closed_pipe};
use crate::ui::help;
use crate::ui::output::{self, Format};

#[derive(Parser)]
#[command(
    name = "ringwood",
    version,
    about = "A distributed key-value store: server, client and maintenance tools"
)]
struct Arguments {
    #[command(flatten)]
    target: Target,

    /// Output format.
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        default_value_t,
        env = "RINGWOOD_OUTPUT",
        help_heading = help::GLOBAL
    )]
    output: Format,

    /// Print only errors to stderr.
    #[arg(
        short,
        long,
        global = true,
        env = "RINGWOOD_QUIET",
        value_parser = clap::builder::FalseyValueParser::new(),
        help_heading = help::GLOBAL
    )]
    quiet: bool,

    #[command(subcommand)]
    command: Command,
}

// The help of each command is the doc comment of its argument type. A doc comment on a variant
// would replace it, including its long form.
#[derive(Subcommand)]
enum Command {
    Dev(commands::serve::Dev),
    Serve(commands::serve::Serve),
    Demo(commands::demo::Demo),
    Put(commands::kv::Put),
    Get(commands::kv::Get),
    #[command(visible_alias = "del")]
    Delete(commands::kv::Delete),
    #[command(visible_alias = "ls")]
    Scan(commands::kv::Scan),
    Keys(commands::kv::Keys),
    Count(commands::kv::Count),
    Ttl(commands::kv::TimeToLive),
    Exists(commands::kv::Exists),
    Expire(commands::kv::Expire),
    Batch(commands::kv::Batch),
    Txn(commands::kv::Txn),
    Watch(commands::kv::Watch),
    Lock(commands::lock::Lock),
    #[command(subcommand)]
    Lease(commands::kv::Lease),
    #[command(subcommand)]
    Counter(commands::counters::Counter),
    #[command(subcommand)]
    Set(commands::counters::Set),
    #[command(subcommand)]
    Namespace(commands::namespaces::Namespace),
    #[command(subcommand)]
    Import(commands::import_export::Import),
    #[command(subcommand)]
    Export(commands::import_export::Export),
    #[command(subcommand)]
    Backup(commands::backup::Backup),
    Restore(commands::backup::Restore),
    Status(commands::status::Status),
    Slowlog(commands::slowlog::Slowlog),
    Health(commands::health::Health),
    Version(commands::cluster::Version),
    Compact(commands::cluster::Compact),
    #[command(subcommand)]
    Cluster(commands::cluster::Cluster),
    #[command(subcommand)]
    Audit(commands::audit::Audit),
    #[command(subcommand)]
    Cert(commands::cert::Cert),
    #[command(subcommand)]
    Token(commands::token::Token),
    #[command(name = "whoami")]
    WhoAmI(commands::token::WhoAmI),
    #[command(subcommand)]
    Encryption(commands::encryption::Encryption),
    #[command(subcommand)]
    Debug(commands::debug::Command),
    Repl(commands::repl::Repl),
    Verify(commands::offline::Verify),
    Repair(commands::offline::Repair),
    ResetClock(commands::offline::ResetClock),
    Recover(commands::offline::Recover),
    Vouch(commands::offline::Vouch),
    Checkpoint(commands::offline::Checkpoint),
    Bench(commands::bench::Bench),
    #[command(subcommand)]
    Config(commands::config::Command),
    ManPages(commands::man_pages::ManPages),
    /// Print a completion script for a shell.
    Completions {
        /// Shell to generate the script for.
        shell: clap_complete::Shell,
    },
}

fn main() -> ExitCode {
    if let Some(outcome) = commands::lock::guard::run_if_requested() {
        return outcome.into();
    }
    let parsed = help::lay_out(parser())
        .try_get_matches()
        .and_then(|matches| {
            let mut arguments = Arguments::from_arg_matches(&matches)?;
            arguments.target.note_sources(&matches);
            arguments.target.format = arguments.output;
            Ok((arguments, matches))
        });
    let (arguments, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => {
            let error = help::with_tips(error);
            output::usage(&error);
            // Clap reports `--help` and `--version` as error values.
            return if error.use_stderr() {
                Outcome::Usage
            } else {
                Outcome::Done
            }
            .into();
        }
    };
    let format = arguments.output;
    if arguments.quiet {
        output::set_quiet();
    }
    let target = arguments.target.clone();
    let outcome = run(arguments).unwrap_or_else(|error| {
        let error = advice::explain(error, &target, &matches);
        output::error(format, &error);
        outcome_of(&error)
    });
    outcome.into()
}

/// Builds the parser of the command line. It hides an empty variable of a global option from clap,
/// which would pass it on as an empty value. [`Target::client`] refuses an empty server or namespace.
fn parser() -> clap::Command {
    Arguments::command().mut_args(|option| {
        let value = option.get_env().and_then(std::env::var_os);
        match value.is_some_and(|value| value.is_empty()) {
            true => option.env(None),
            false => option,
        }
    })
}

fn run(arguments: Arguments) -> Result<Outcome> {
    let Arguments {
        target,
        output,
        quiet: _,
        command,
    } = arguments;
    match command {
        Command::Dev(dev) => dev.run(output),
        Command::Serve(serve) => serve.run(output),
        Command::Demo(demo) => demo.run(output),
        Command::Put(put) => put.run(&target.client()?, output),
        Command::Get(get) => get.run(&target.client()?, output),
        Command::Delete(delete) => delete.run(&target.client()?, output),
        Command::Scan(scan) => scan.run(&target.client()?, output),
        Command::Keys(keys) => keys.run(&target.client()?, output),
        Command::Count(count) => count.run(&target.client()?, output),
        Command::Ttl(ttl) => ttl.run(&target.client()?, output),
        Command::Exists(exists) => exists.run(&target.client()?, output),
        Command::Expire(expire) => expire.run(&target.client()?, output),
        Command::Lease(lease) => lease.run(&target.client()?, output),
        Command::Batch(batch) => batch.run(&target.client()?, output),
        Command::Txn(txn) => txn.run(&target.client()?, output),
        Command::Watch(watch) => watch.run(&target.client()?, output),
        Command::Lock(lock) => lock.run(&target.client()?, output),
        Command::Counter(counter) => counter.run(&target.client()?, output),
        Command::Set(set) => set.run(&target.client()?, output),
        Command::Namespace(namespace) => namespace.run(&target.client()?, output),
        Command::Import(import) => import.run(&target.client()?, output),
        Command::Export(export) => export.run(&target.client()?, output),
        Command::Backup(backup) => backup.run(&target, output),
        Command::Restore(restore) => restore.run(&target.client()?, output),
        Command::Status(status) => status.run(&target.client()?, output),
        Command::Slowlog(slowlog) => slowlog.run(&target, output),
        Command::Health(health) => health.run(&target.client()?, output),
        Command::Version(version) => version.run(&target.client()?, output),
        Command::Compact(compact) => compact.run(&target.client()?, output),
        Command::Cluster(cluster) => cluster.run(&target.client()?, output),
        Command::Audit(audit) => audit.run(output),
        Command::Cert(cert) => cert.run(output),
        Command::Token(token) => token.run(&target, output),
        Command::WhoAmI(whoami) => whoami.run(&target.client()?, output),
        Command::Encryption(encryption) => encryption.run(&target, output),
        Command::Debug(debug) => debug.run(&target.client()?, output),
        Command::Repl(repl) => repl.run(&target, output, &parser()),
        Command::Verify(verify) => verify.run(&target, output),
        Command::Repair(repair) => repair.run(output),
        Command::ResetClock(reset) => reset.run(output),
        Command::Recover(recover) => recover.run(output),
        Command::Vouch(vouch) => vouch.run(output),
        Command::Checkpoint(checkpoint) => checkpoint.run(&target, output),
        Command::Bench(bench) => bench.run(&target.client()?, output),
        Command::Config(command) => command.run(output),
        Command::ManPages(pages) => pages.run(Arguments::command(), output),
        Command::Completions { shell } => {
            let mut command = Arguments::command();
            // Buffer the script, because the generator panics on a closed stdout.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command, "ringwood", &mut script);
            output::text(String::from_utf8_lossy(&script))?;
            Ok(Outcome::Done)
        }
    }
}

/// Maps an error to its exit code.
fn outcome_of(error: &anyhow::Error) -> Outcome {
    if is_closed_pipe(error) {
        return Outcome::ClosedPipe;
    }
    if let Some(error) = error.downcast_ref::<ClientError>() {
        return error.exit_code();
    }
    if error.is::<ConfigError>() || error.is::<UsageError>() {
        Outcome::Usage
    } else {
        Outcome::Error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definition_is_consistent() {
        Arguments::command().debug_assert();
    }
}
