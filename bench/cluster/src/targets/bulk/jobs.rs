//! Runs the bulk jobs as an operator does, through the command line.

use std::fs;
use std::io::{self, BufWriter, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use ringwood_testkit::{Process, http, wait};
use serde_json::Value;

use super::input::Input;
use super::{Arguments, check, kept};
use crate::cluster::Program;
use crate::load::PATIENCE;
use crate::targets::system::System;
use crate::targets::{MAIN_NODES, REBUILT_NODE, batches};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The longest wait for the disk space of a dropped namespace.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, ValueEnum)]
pub(super) enum Job {
    /// Batches of keys in random order, sent straight to the nodes. It runs if no import does.
    Load,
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
    pub(super) input: Input<'a>,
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
        let system = match &arguments.keep {
            Some(directory) => kept::start(&name, binary, directory, &flags, input.timeout())?,
            None => System::start(&name, Program::Ringwood, binary, MAIN_NODES, parent, &flags)?,
        };
        let backups = system.directory.canonicalize()?.join("backups");
        let site = Self {
            system,
            arguments,
            binary,
            mode,
            input,
            backups,
        };
        // An earlier release may have loaded the cluster. Releases before 0.17.0 lack this command.
        if arguments.keep.is_some() && site.execute("cluster upgrade --help").is_ok() {
            wait::retry(PATIENCE, POLL_INTERVAL, || {
                site.execute("cluster upgrade finish")
            })?;
        }
        // Those releases also need a limit.
        site.execute("cluster settings --streaming-throughput 0")
            .or_else(|_| site.execute("cluster settings --streaming-throughput 10GB/s"))?;
        Ok(site)
    }

    /// Takes the steps before a job that are not measured. Returns whether they have caused
    /// background work in the nodes.
    pub(super) fn prepare(&mut self, job: Job) -> Result<bool> {
        // A backup must not be incremental, and the later jobs of a large run need the space.
        if matches!(job, Job::Backup | Job::Upload | Job::Add) && self.backups.exists() {
            fs::remove_dir_all(&self.backups)?;
        }
        match job {
            Job::Load | Job::Import => self.create("data")?,
            Job::Upload => self.create("large")?,
            Job::Rebuild => {
                self.system.cluster.stop(REBUILT_NODE)?;
                self.system.nodes -= 1;
                fs::remove_dir_all(self.system.directory.join(format!("n{REBUILT_NODE}")))?;
            }
            Job::Restore => return self.remove("data"),
            Job::Add => return self.remove("large"),
            Job::Export | Job::Backup | Job::Split => {}
        }
        Ok(false)
    }

    /// Starts the empty node of a rebuild or a join.
    pub(super) fn start_node(&mut self, job: Job) -> Result<()> {
        let (cluster, directory) = (&mut self.system.cluster, &self.system.directory);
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
            Job::Load => {
                let fields = |number, out: &mut Vec<u8>| input.write_fields(number, out);
                batches::store(
                    &self.system,
                    "data",
                    input.keys,
                    input.value_len,
                    batches::CONNECTIONS,
                    fields,
                )?;
            }
            Job::Import => {
                self.feed("-n data import ndjson", None, |out| input.write_ndjson(out))?
            }
            Job::Export => self.execute("-n data export ndjson")?,
            Job::Rebuild => self.settle()?,
            Job::Backup => self.feed("backup create --rate 10GB/s", Some(target), |_| Ok(()))?,
            Job::Split => self.execute("namespace split data")?,
            Job::Restore => self.feed("restore --rate 10GB/s -n data", Some(target), |_| Ok(()))?,
            Job::Upload => {
                self.feed("-n large put large --file -", None, |out| {
                    input.write_upload(out)
                })?;
                return Ok(input.upload_size());
            }
            Job::Add => return self.fill_new_node(),
        }
        Ok(input.size())
    }

    /// Checks the data after a job that has moved it.
    pub(super) fn check(&self, job: Job) -> Result<()> {
        if !matches!(job, Job::Rebuild | Job::Split | Job::Restore | Job::Add) {
            return Ok(());
        }
        let (cluster, nodes) = (&self.system.cluster, self.system.nodes);
        // A split or a restore ends once a quorum has the data, so one replica may lag.
        let lag = match job {
            Job::Split | Job::Restore => PATIENCE,
            _ => Duration::ZERO,
        };
        for node in 0..nodes {
            let check = || check::some_values(cluster, node, self.input);
            wait::retry(lag, POLL_INTERVAL, check).with_context(|| format!("on n{node}"))?;
        }
        if self.arguments.check_all_keys {
            check::all_keys(cluster, nodes - 1, self.input)?;
        }
        Ok(())
    }

    /// Stops a kept cluster cleanly, so that the next run does not begin with a crash recovery.
    pub(super) fn close(mut self) -> Result<()> {
        if self.arguments.keep.is_some() {
            (0..self.system.nodes).try_for_each(|node| self.system.cluster.stop(node))?;
        }
        Ok(())
    }

    fn create(&self, name: &str) -> Result<()> {
        self.remove(name)?;
        let mut words = format!("namespace create {name} --mode {}", self.mode);
        if self.mode == "strong" {
            words += &format!(" --shards {}", self.arguments.shards);
        }
        self.execute(&words)
    }

    /// Drops a namespace, and returns whether it existed. If the disk has no room for another copy of
    /// the data, this waits for the nodes to free the space.
    fn remove(&self, name: &str) -> Result<bool> {
        if !self.system.has_namespace(name) {
            return Ok(false);
        }
        // Releases before 0.18.0 have no trash, and reject the option.
        self.execute(&format!("namespace drop {name} --purge --yes"))
            .or_else(|_| self.execute(&format!("namespace drop {name} --yes")))?;
        let room = wait::until(RECLAIM_TIMEOUT, POLL_INTERVAL, "the disk has room", || {
            let writable = self.system.cluster.count("ringwood_disk_writable_bytes")?;
            // The nodes share the disk, so each of them reports the same space.
            Ok(writable / self.system.nodes as f64 > 2.5 * self.input.size() as f64)
        });
        if let Err(error) = room {
            eprintln!("{error}; the job starts anyway");
        }
        Ok(true)
    }

    /// Gives the new node its share, and returns the size of that share.
    fn fill_new_node(&self) -> Result<u64> {
        wait::until(
            self.input.timeout(),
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
        wait::retry(self.input.timeout(), POLL_INTERVAL, || {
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

    fn execute(&self, words: &str) -> Result<()> {
        self.feed(words, None, |_| Ok(()))
    }

    /// Runs a command whose standard input comes from `write`.
    fn feed(
        &self,
        words: &str,
        target: Option<String>,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send,
    ) -> Result<()> {
        let (mut command, mut errors) = (Command::new(self.binary), tempfile::tempfile()?);
        command.args(["--url", &self.system.cluster.address(0).to_string()]);
        command.args(words.split(' ')).args(target);
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        thread::scope(|scope| {
            // After a timeout, the drop kills the process, which also ends the writer.
            let mut process = Process::spawn(command.stderr(errors.try_clone()?))?;
            let stdin = process.child.stdin.take().context("stdin is not piped")?;
            let mut stdin = BufWriter::with_capacity(64 << 10, stdin);
            let writer = scope.spawn(move || write(&mut stdin).and_then(|()| stdin.flush()));
            let has_ended = || Ok(process.child.try_wait()?.is_some());
            wait::until(
                self.input.timeout(),
                Duration::from_millis(10),
                "the command ends",
                has_ended,
            )?;
            errors.rewind()?;
            let errors = io::read_to_string(errors)?;
            ensure!(process.child.wait()?.success(), "{command:?}: {errors}");
            Ok(writer.join().expect("the writer does not panic")?)
        })
    }
}

fn voters(shard: &Value) -> &[Value] {
    shard["voters"].as_array().map_or(&[], Vec::as_slice)
}
