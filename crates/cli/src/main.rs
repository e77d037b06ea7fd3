//! `ringwood`: the server and everything that talks to it, in one program.
//!
//! How to read it: this file says which commands there are; each command is a module with its own
//! arguments. `serve` runs a node (`dev` is the same with defaults for one person at one machine), `demo` many,
//! `kv`, `counters`, `transfer`, `status` and `bench` are clients over HTTP, `repl` is a prompt for all of them,
//! `directory` looks after the files of a node. What they share lies below: `client`, `config`,
//! `token_file`, `output`, `outcome`, `consent`, `units`, `human`, `terminal`, `interrupt`, and `help`, which lays
//! `--help` out.
//!
//! Values go to stdout, talk goes to stderr; `outcome` is the list of exit codes.
// The seams of `env` are for what is stored. Files here are the user's own, and clocks time them.
#![allow(clippy::disallowed_methods)]
// These panic where nobody listens; `output` does not.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod client;
mod commands;
mod config;
mod interrupt;
mod memory;
mod outcome;
mod ui;

use std::process::ExitCode;

use anyhow::Result;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::client::ClientError;
use crate::config::ConfigError;
use crate::config::target::Target;
use crate::outcome::{Outcome, UsageError, is_closed_pipe};
use crate::ui::help;
use crate::ui::output::{self, Format};

#[derive(Parser)]
#[command(
    name = "ringwood",
    version,
    about = "A key-value store: one program for the server and its clients"
)]
struct Arguments {
    #[command(flatten)]
    target: Target,

    /// How results are printed.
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

    /// Say nothing on stderr but errors.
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

#[derive(Subcommand)]
enum Command {
    /// Run one node on this machine, to try things out.
    Dev(commands::serve::Dev),
    /// Run a node as its configuration says.
    Serve(commands::serve::Serve),
    /// Run a whole cluster on this machine, and do to it what happens to clusters.
    Demo(commands::demo::Demo),
    /// Set a key.
    Put(commands::kv::Put),
    /// Print the value of a key.
    Get(commands::kv::Get),
    /// Remove keys.
    Delete(commands::kv::Delete),
    /// List a range of keys, in order.
    Scan(commands::kv::Scan),
    /// Do many puts, gets and deletes, read as JSON.
    Batch(commands::kv::Batch),
    /// Read counters, and count.
    #[command(subcommand)]
    Counter(commands::counters::Counter),
    /// Read sets, and change what is in them.
    #[command(subcommand)]
    Set(commands::counters::Set),
    /// List, make, change and drop namespaces.
    #[command(subcommand)]
    Namespace(commands::namespaces::Namespace),
    /// Bring data in: a directory tree, or lines of JSON.
    #[command(subcommand)]
    Import(commands::import_export::Import),
    /// Take data out: as a directory tree, or as lines of JSON.
    #[command(subcommand)]
    Export(commands::import_export::Export),
    /// Show how a server is doing.
    Status(commands::status::Status),
    /// Look at a cluster, and change it.
    #[command(subcommand)]
    Cluster(commands::cluster::Cluster),
    /// Type commands at a prompt, with completion and history.
    Repl(commands::repl::Repl),
    /// Check every checksum of a data directory.
    Verify(commands::offline::Verify),
    /// Save what is intact in a damaged data directory, and list what is not.
    Repair(commands::offline::Repair),
    /// Take the time of a data directory back, after a wrong clock was believed.
    ResetClock(commands::offline::ResetClock),
    /// Make a node the first of a new cluster, where too many disks of the old one are lost.
    Recover(commands::offline::Recover),
    /// Say that a copied data directory of a cluster's node has all that the node had.
    Vouch(commands::offline::Vouch),
    /// Copy a data directory, by links, in no time.
    Checkpoint(commands::offline::Checkpoint),
    /// Measure a server with one of the YCSB mixes.
    Bench(commands::bench::Bench),
    /// Look at the configuration.
    #[command(subcommand)]
    Config(commands::config::Command),
    /// Print a completion script for a shell.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
}

fn main() -> ExitCode {
    let parsed = help::lay_out(Arguments::command())
        .try_get_matches()
        .and_then(|matches| Arguments::from_arg_matches(&matches));
    let arguments = match parsed {
        Ok(arguments) => arguments,
        Err(told) => {
            output::usage(&told);
            // Help is no error, but comes as one.
            return if told.use_stderr() {
                Outcome::Usage
            } else {
                Outcome::Done
            }
            .into();
        }
    };
    let format = arguments.output;
    if arguments.quiet {
        output::be_quiet();
    }
    let outcome = run(arguments).unwrap_or_else(|error| {
        output::complain(format, &error);
        outcome_of(&error)
    });
    outcome.into()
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
        Command::Batch(batch) => batch.run(&target.client()?, output),
        Command::Counter(counter) => counter.run(&target.client()?, output),
        Command::Set(set) => set.run(&target.client()?, output),
        Command::Namespace(namespace) => namespace.run(&target.client()?, output),
        Command::Import(import) => import.run(&target.client()?, output),
        Command::Export(export) => export.run(&target.client()?, output),
        Command::Status(status) => status.run(&target.client()?, output),
        Command::Cluster(cluster) => cluster.run(&target.client()?, output),
        Command::Repl(repl) => repl.run(&target, output, &Arguments::command()),
        Command::Verify(verify) => verify.run(&target, output),
        Command::Repair(repair) => repair.run(output),
        Command::ResetClock(reset) => reset.run(output),
        Command::Recover(recover) => recover.run(output),
        Command::Vouch(vouch) => vouch.run(output),
        Command::Checkpoint(checkpoint) => checkpoint.run(&target, output),
        Command::Bench(bench) => bench.run(&target.client()?, output),
        Command::Config(command) => command.run(output),
        Command::Completions { shell } => {
            let mut command = Arguments::command();
            // Into memory first: the generator panics where stdout is closed early.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command, "ringwood", &mut script);
            output::text(String::from_utf8_lossy(&script))?;
            Ok(Outcome::Done)
        }
    }
}

/// How a command ends that failed like this.
fn outcome_of(error: &anyhow::Error) -> Outcome {
    if is_closed_pipe(error) {
        return Outcome::ClosedPipe;
    }
    if let Some(error) = error.downcast_ref::<ClientError>() {
        return error.outcome();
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
    fn the_command_line_is_sound() {
        Arguments::command().debug_assert();
    }
}
