//! `cargo xtask redis-test`: sends the same seeded random commands to Ringwood and to Valkey, and
//! compares the replies.
//!
//! Commands go out in pipelined batches, which alternate between RESP2 and RESP3. After each batch
//! the test checks one random choice and one scan. It prints each kind of difference once, with the
//! latest commands that named the same keys, and continues with empty databases.
//! Redis 7.4 can take the place of Valkey. It refuses the dump of a hash with TTLs on its fields, and
//! its `DBSIZE` in a script can count expired keys.

mod compare;
mod differences;
mod everyday;
mod generate;
mod habits;
pub(crate) mod live_move;
mod pubsub;
pub(crate) mod round_trip;
mod scripts;
mod sentinel;
mod sizes;
mod streams;
mod tracking;
mod unspecified;

use std::fmt::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ringwood_testkit::resp::{Connection, Value};
use ringwood_testkit::{Process, ports, wait};
use serde_json::json;

use self::differences::{Differences, describe, kind};
use self::generate::Generator;
use crate::server::Server;
use crate::system::ring_test::Nodes;
use crate::{binary, http, process};

/// The number of commands in a batch.
const BATCH_LEN: usize = 200;

/// The number of earlier commands that a failure shows.
const HISTORY_LEN: usize = 25;

/// The namespace that the test creates if it needs several shards.
const SHARDED: &str = "sharded";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of commands.
    #[arg(long, default_value_t = 200_000)]
    commands: usize,
    /// Seed of the commands.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of shards of the namespace, a power of two.
    #[arg(long, default_value_t = 1)]
    shards: u32,
    /// Number of nodes.
    #[arg(long, default_value_t = 1)]
    nodes: u16,
    /// Also send a string, a bitmap, a transaction and a reply of this many MiB through each node.
    #[arg(long, conflicts_with = "shards")]
    large_mib: Option<usize>,
    /// Fail if the shard changes its leader during these large commands. A busy machine can cause that.
    #[arg(long, requires = "large_mib")]
    stable_leader: bool,
    /// The reference server: Valkey, or Redis 7.4.
    #[arg(long, default_value = "valkey-server")]
    valkey: PathBuf,
    #[command(flatten)]
    binary: binary::Choice,
}

/// The connections to both servers, and the commands that they have received.
struct Comparison {
    ours: Connection,
    theirs: Connection,
    is_valkey: bool,
    /// The number of followers that store a write before Ringwood acknowledges it.
    followers: u16,
    history: Vec<Vec<String>>,
    differences: Differences,
    /// The keys of the commands that have differed. Their contents may differ too.
    diverged: Vec<String>,
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = arguments.binary.path(root)?;
    let directory = tempfile::tempdir()?;
    let (_reference, mut theirs) = start_reference(&arguments.valkey, directory.path())?;
    // The guards keep the processes running.
    let (_server, nodes, url, address) = if arguments.nodes == 1 {
        let address = ports::free_address()?;
        let settings = [format!("resp_listen={address}")];
        let server = Server::start_with(&binary, directory.path(), &settings)?;
        let url = server.url().to_owned();
        (Some(server), None, url, address)
    } else {
        let nodes = Nodes::start_demo(&binary, directory.path(), arguments.nodes, &["--resp"])?;
        let (url, address) = (nodes.urls().get().remove(0), nodes.resp_address());
        (None, Some(nodes), url, address)
    };
    let mut ours = connect(address)?;
    if arguments.shards > 1 {
        let policy = json!({ "mode": "strong", "shards": arguments.shards });
        let namespace = json!({ "name": SHARDED, "policy": policy }).to_string();
        http::call("POST", &url, "/v1/namespaces", &namespace)?;
        let selected = ours.call(&["select", SHARDED])?;
        ensure!(
            !selected.is_error(),
            "cannot select the namespace: {selected:?}"
        );
    }
    let mut comparison = Comparison {
        is_valkey: theirs
            .call(&["info", "server"])?
            .text()
            .contains("valkey_version"),
        followers: arguments.nodes.min(3) / 2,
        ours,
        theirs,
        history: Vec::new(),
        differences: Differences::default(),
        diverged: Vec::new(),
    };
    comparison.play_fixed_cases()?;
    if arguments.nodes == 1 {
        comparison.compare_sentinel(arguments, directory.path())?;
    }
    let seed = arguments.seed;
    let random = Generator::new(seed, arguments.shards > 1);
    (comparison.run(random, arguments.commands)).with_context(|| format!("seed {seed}"))?;
    let mut random = Generator::new(seed, arguments.shards > 1);
    comparison
        .compare_long_strings(&mut random)
        .with_context(|| format!("seed {seed}"))?;
    if let Some(mib) = arguments.large_mib {
        let urls = nodes
            .as_ref()
            .map_or_else(|| vec![url], |nodes| nodes.urls().get());
        let elections = comparison.compare_large_commands(mib << 20, address, &urls)?;
        println!("commands of {mib} MiB: {elections} elections");
        ensure!(
            elections == 0 || !arguments.stable_leader,
            "the leader has changed"
        );
    }
    process::check_no_panic(directory.path())?;
    (comparison.differences.check()).with_context(|| format!("seed {seed}"))?;
    println!(
        "{} commands with seed {seed}: no difference",
        comparison.history.len()
    );
    Ok(())
}

impl Comparison {
    fn play_fixed_cases(&mut self) -> Result<()> {
        let (ours, theirs) = (self.ours.server_address()?, self.theirs.server_address()?);
        let played = pubsub::check(ours, theirs, &mut self.differences);
        self.differences.add_failure("pub/sub", played);
        let played = tracking::check(ours, theirs, &mut self.differences);
        self.differences.add_failure("client tracking", played);
        let played = habits::check(&mut self.ours, &mut self.theirs);
        self.differences
            .add_failure("order, replies and statistics", played);
        scripts::check(&mut self.ours, &mut self.theirs, &mut self.differences)?;
        self.reset_after(0)
    }

    fn run(&mut self, mut random: Generator, commands: usize) -> Result<()> {
        let mut streams = streams::StreamCommands::default();
        while self.history.len() < commands {
            let hello = random.fill("hello 2|3");
            for server in [&mut self.ours, &mut self.theirs] {
                ensure!(!server.call(&hello)?.is_error(), "{hello:?} failed");
            }
            let mut batch = random.batch(BATCH_LEN);
            // The lag of a group differs in Redis.
            if self.is_valkey {
                batch.extend(streams.batch(&mut random));
            } else {
                batch.retain(|command| !compare::needs_valkey(command));
            }
            if random.below(100) == 0 {
                batch.push(random.fill("flushdb [sync|async]"));
            }
            let before = self.differences.count;
            self.compare(batch)?;
            self.reset_after(before)?;
            let before = self.differences.count;
            let checked = unspecified::check(&mut random, &mut self.ours, &mut self.theirs);
            self.differences.add_failure("choices and scans", checked);
            everyday::check(
                &mut random,
                &mut self.ours,
                &mut self.theirs,
                self.followers,
                self.is_valkey,
                &mut self.differences,
            )?;
            self.reset_after(before)?;
        }
        Ok(())
    }

    /// Empties both databases if there have been more than `differences`.
    fn reset_after(&mut self, differences: usize) -> Result<()> {
        if self.differences.count > differences {
            self.diverged.clear();
            self.ours.call(&["flushdb"])?;
            self.theirs.call(&["flushdb"])?;
        }
        Ok(())
    }

    fn compare(&mut self, batch: Vec<Vec<String>>) -> Result<()> {
        let (ours, theirs) = (self.ours.pipeline(&batch)?, self.theirs.pipeline(&batch)?);
        let mut queued = Vec::new();
        for (command, (ours, theirs)) in batch.into_iter().zip(ours.iter().zip(&theirs)) {
            let len = theirs.items().len();
            if command == ["exec"] && len > 0 && len == ours.items().len() {
                for (command, at) in queued.drain(..).zip(0..len) {
                    self.check(command, &ours.items()[at], &theirs.items()[at])?;
                }
            } else if command == ["multi"] {
                queued.clear();
            } else if *theirs == Value::Line(b'+', "QUEUED".to_owned()) && ours == theirs {
                queued.push(command);
            } else {
                self.check(command, ours, theirs)?;
            }
        }
        Ok(())
    }

    fn check(&mut self, command: Vec<String>, ours: &Value, theirs: &Value) -> Result<()> {
        if compare::agrees(&command, ours, theirs)
            || (self.is_valkey && compare::is_valkey_change(&command, ours, theirs))
            || (!self.is_valkey && compare::is_error_of_valkey(&command, ours, theirs))
            || command.iter().any(|arg| self.diverged.contains(arg))
        {
            self.history.push(command);
            return Ok(());
        }
        let is_related = |earlier: &&Vec<String>| {
            let shares_key = |arg: &String| generate::is_key(arg) && earlier.contains(arg);
            command == ["exec"] || command.iter().any(shares_key)
        };
        let related: Vec<_> = self
            .history
            .iter()
            .rev()
            .filter(is_related)
            .take(HISTORY_LEN)
            .collect();
        let mut history = String::new();
        for earlier in related.iter().rev() {
            writeln!(history, "  {:.200}", format!("{earlier:?}"))?;
        }
        let text = format!("{}\nafter:\n{history}", describe(&command, ours, theirs));
        self.differences
            .add(&kind(&command[0], ours, theirs), &text);
        let keys = command.iter().filter(|arg| generate::is_key(arg));
        self.diverged.extend(keys.cloned());
        self.history.push(command);
        Ok(())
    }
}

fn start_reference(binary: &Path, directory: &Path) -> Result<(Process, Connection)> {
    let address = ports::free_address()?;
    let mut command = Command::new(binary);
    command.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
    command.args(["--repl-diskless-sync-delay", "0"]);
    command.args(["--save", "", "--dir"]).arg(directory);
    // `SORT ALPHA` follows the locale.
    command.env("LC_ALL", "C").stdout(Stdio::null());
    let process = Process::spawn(&mut command).context("install Valkey or pass --valkey")?;
    Ok((process, connect(address)?))
}

/// Connects to a server that may still be starting.
fn connect(address: SocketAddr) -> Result<Connection> {
    let (limit, pause) = (Duration::from_secs(60), Duration::from_millis(20));
    wait::retry(limit, pause, || Connection::open(address))
        .with_context(|| format!("no server listens on {address}"))
}
