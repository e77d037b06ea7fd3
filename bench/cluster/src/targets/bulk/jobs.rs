//! Runs the bulk jobs as an operator does, through the command line.

use std::fs;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use ringwood_testkit::{http, wait};
use serde_json::Value;

use super::Arguments;
use super::input::Input;
use crate::cluster::Program;
use crate::load::PATIENCE;
use crate::targets::system::System;
use crate::targets::{MAIN_NODES, REBUILT_NODE};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const JOB_TIMEOUT: Duration = Duration::from_secs(4 * 3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Job {
    /// `import ndjson` of keys in random order.
    Import,
    /// `export ndjson`.
    Export,
    /// A node starts with an empty disk.
    Rebuild,
    /// A full backup to a directory.
    Backup,
    /// Each shard splits once.
    Split,
    /// The namespace is dropped, and restored from the backup.
    Restore,
    /// One value of random bytes, as large as all other data.
    Upload,
    /// A fourth node joins. The figures count the bytes of its share.
    Add,
}

/// A cluster whose namespace `data` receives the input.
pub(super) struct Site<'a> {
    /// Its `nodes` counts only the running nodes.
    pub(super) system: System,
    arguments: &'a Arguments,
    binary: &'a Path,
    mode: &'a str,
    input: Input<'a>,
    backups: PathBuf,
}

impl<'a> Site<'a> {
    pub(super) fn start(
        arguments: &'a Arguments,
        binary: &'a Path,
        mode: &'a str,
        input: Input<'a>,
        parent: &Path,
    ) -> Result<Self> {
        let name = binary.file_name().unwrap_or_default().to_string_lossy();
        let flags = ["--memory-budget", &arguments.memory_budget];
        let system = System::start(&name, Program::Ringwood, binary, MAIN_NODES, parent, &flags)?;
        let backups = system.directory.path().canonicalize()?.join("backups");
        let site = Self {
            system,
            arguments,
            binary,
            mode,
            input,
            backups,
        };
        execute(&mut site.command("cluster settings --streaming-throughput 10GB/s"))?;
        Ok(site)
    }

    /// Takes the steps before a job that are not measured.
    pub(super) fn prepare(&mut self, job: Job) -> Result<()> {
        match job {
            Job::Import => self.create("data")?,
            Job::Upload => self.create("large")?,
            Job::Rebuild => {
                self.system.cluster.stop(REBUILT_NODE)?;
                self.system.nodes -= 1;
                let directory = self.system.directory.path();
                fs::remove_dir_all(directory.join(format!("n{REBUILT_NODE}")))?;
            }
            Job::Restore => execute(&mut self.command("namespace drop data --yes"))?,
            Job::Add if self.arguments.jobs.contains(&Job::Upload) => {
                execute(&mut self.command("namespace drop large --yes"))?;
            }
            _ => {}
        }
        // A large run needs the space.
        if matches!(job, Job::Upload | Job::Add) && self.backups.exists() {
            fs::remove_dir_all(&self.backups)?;
        }
        Ok(())
    }

    /// Starts the empty node of a rebuild or a join.
    pub(super) fn start_node(&mut self, job: Job) -> Result<()> {
        let (cluster, directory) = (&mut self.system.cluster, self.system.directory.path());
        let flags = ["--memory-budget", &self.arguments.memory_budget];
        match job {
            Job::Rebuild => cluster.restart(REBUILT_NODE, &[])?,
            Job::Add => cluster.add(self.binary, directory, &flags)?,
            _ => return Ok(()),
        }
        self.system.nodes += 1;
        Ok(())
    }

    /// Runs a job to its end, and returns the size of the keys and values that it has moved.
    pub(super) fn run(&self, job: Job) -> Result<u64> {
        let (input, target) = (self.input, format!("file://{}", self.backups.display()));
        match job {
            Job::Import => feed(&mut self.command("-n data import ndjson"), |out| {
                input.write_ndjson(out)
            })?,
            Job::Export => execute(&mut self.command("-n data export ndjson"))?,
            Job::Rebuild => self.settle()?,
            Job::Backup => execute(self.command("backup create --rate 10GB/s").arg(target))?,
            Job::Split => execute(&mut self.command("namespace split data"))?,
            Job::Restore => execute(self.command("restore --rate 10GB/s -n data").arg(target))?,
            Job::Upload => {
                feed(&mut self.command("-n large put large --file -"), |out| {
                    input.write_upload(out)
                })?;
                return Ok(input.upload_size());
            }
            Job::Add => return self.fill_new_node(),
        }
        Ok(input.size())
    }

    fn create(&self, name: &str) -> Result<()> {
        let mut command = self.command(&format!("namespace create {name} --mode {}", self.mode));
        if self.mode == "strong" {
            command.args(["--shards", &self.arguments.shards]);
        }
        execute(&mut command)
    }

    /// Gives the new node its share, and returns the size of that share.
    fn fill_new_node(&self) -> Result<u64> {
        wait::until(
            JOB_TIMEOUT,
            POLL_INTERVAL,
            "the cluster is balanced",
            || {
                self.settle()?;
                // The cluster may reject the request if it has begun to rebalance by itself.
                let reply = self.system.call(0, "POST", "/v1/cluster/rebalance", "");
                Ok(reply.is_ok_and(|reply| reply["moves"] == 0))
            },
        )?;
        let mut shards = self.shards()?;
        shards.retain(|shard| shard["role"] == "serving");
        let name = Value::from(format!("n{MAIN_NODES}"));
        let has_moved = |shard: &&Value| voters(shard).contains(&name);
        let (moved, all) = match shards.len() {
            0 => (MAIN_NODES, self.system.nodes),
            all => (shards.iter().filter(has_moved).count(), all),
        };
        Ok(self.input.size() * moved as u64 / all as u64)
    }

    /// Waits until the last node is ready, and all partitions and shards have their replicas.
    fn settle(&self) -> Result<()> {
        let (cluster, nodes) = (&self.system.cluster, self.system.nodes);
        let last = format!("http://{}", cluster.address(nodes - 1));
        wait::retry(JOB_TIMEOUT, POLL_INTERVAL, || {
            http::call("GET", &last, "/readyz", "")?;
            (0..nodes).try_for_each(|node| cluster.connect(node, PATIENCE)?.whole(nodes))?;
            for shard in self.shards()? {
                let is_ready = shard["state"] == "ready" && shard["lag"] == 0;
                ensure!(is_ready && voters(&shard).len() == MAIN_NODES, "{shard}");
            }
            Ok(())
        })
    }

    /// Returns the shards of `data` that are not retired.
    fn shards(&self) -> Result<Vec<Value>> {
        let mut reply = self.system.call(0, "GET", "/v1/cluster/shards", "")?;
        let mut shards: Vec<Value> = serde_json::from_value(reply["shards"].take())?;
        shards.retain(|shard| shard["namespace"] == "data" && shard["role"] != "retired");
        Ok(shards)
    }

    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(self.binary);
        command.args(["--url", &self.system.cluster.address(0).to_string()]);
        command.args(words.split(' '));
        command
    }
}

fn voters(shard: &Value) -> &[Value] {
    shard["voters"].as_array().map_or(&[], Vec::as_slice)
}

fn execute(command: &mut Command) -> Result<()> {
    feed(command, |_| Ok(()))
}

/// Runs a command whose standard input comes from `write`.
fn feed(command: &mut Command, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<()> {
    command.stdin(Stdio::piped()).stdout(Stdio::null());
    let mut child = command.stderr(Stdio::piped()).spawn()?;
    let stdin = child.stdin.take().context("stdin is not piped")?;
    let mut stdin = BufWriter::with_capacity(64 << 10, stdin);
    let written = write(&mut stdin).and_then(|()| stdin.flush());
    drop(stdin);
    let output = child.wait_with_output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {errors}");
    Ok(written?)
}
