//! The description of a node's process: its binary, flags, environment and files.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::{Process, ports};

/// How to start a node. A change to a running server's `Launch` applies to its next restart.
pub struct Launch {
    /// The `ringwood` binary of any release, or a script that wraps one.
    pub binary: PathBuf,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The file to which the node's stderr is appended.
    pub log: PathBuf,
    /// The client address. By default, it is a free loopback address that stays reserved during a
    /// restart.
    pub listen: String,
    /// The subcommand, and all further flags.
    pub arguments: Vec<String>,
    /// The whole environment. By default, it is that of this process.
    pub environment: BTreeMap<OsString, OsString>,
}

impl Launch {
    /// Describes `ringwood serve`, with `data` and `server.log` in `directory`.
    pub fn serve(binary: &Path, directory: &Path) -> Result<Self> {
        let log = directory.join("server.log");
        Self::new(binary, "serve", directory.join("data"), log)
    }

    /// Describes `ringwood dev`. The log has the path of `data_dir` with the suffix `.log`.
    pub fn dev(binary: &Path, data_dir: &Path) -> Result<Self> {
        let log = data_dir.with_added_extension("log");
        Self::new(binary, "dev", data_dir.to_owned(), log)
    }

    fn new(binary: &Path, subcommand: &str, data_dir: PathBuf, log: PathBuf) -> Result<Self> {
        Ok(Self {
            binary: binary.to_owned(),
            data_dir,
            log,
            listen: ports::free_address()?.to_string(),
            arguments: vec![subcommand.to_owned()],
            environment: env::vars_os().collect(),
        })
    }

    /// Adds flags.
    pub fn add_flags(&mut self, flags: &[&str]) {
        self.arguments.extend(flags.iter().map(ToString::to_string));
    }

    /// Adds settings of the form `KEY=VALUE`.
    pub fn add_settings(&mut self, settings: impl IntoIterator<Item = impl AsRef<str>>) {
        for setting in settings {
            self.add_flags(&["--set", setting.as_ref()]);
        }
    }

    /// Sets an environment variable.
    pub fn set_variable(&mut self, name: &str, value: impl Into<OsString>) {
        self.environment.insert(name.into(), value.into());
    }

    /// Makes the node a member that joins through `seeds`, or founds a cluster if there are none.
    /// [`Cluster`](crate::Cluster) chooses these addresses.
    pub fn make_member(&mut self, name: &str, peer: SocketAddr, seeds: &[SocketAddr]) {
        self.add_flags(&["--name", name, "--peer-listen", &peer.to_string()]);
        if !seeds.is_empty() {
            let seeds = Vec::from_iter(seeds.iter().map(ToString::to_string));
            self.add_flags(&["--join", &seeds.join(",")]);
        }
    }

    /// Runs `ringwood init` if the node is an empty member without seeds, so that it founds a cluster
    /// alone. A release without that command does so anyway, and the exit code is ignored.
    pub fn init_if_founder(&self) -> Result<()> {
        let has = |prefixes: [&str; 2]| {
            let mut words = self.arguments.iter();
            words.any(|word| prefixes.iter().any(|prefix| word.starts_with(prefix)))
        };
        if has(["--peer-listen", "cluster.peer_listen="])
            && !has(["--join", "cluster.join="])
            && !self.data_dir.join("CURRENT").exists()
        {
            let mut command = Command::new(&self.binary);
            command.arg("init").arg(&self.data_dir);
            command.env_clear().envs(&self.environment).output()?;
        }
        Ok(())
    }

    /// Starts the process, and does not wait for it. Most callers use a [`Server`](crate::Server).
    pub fn spawn(&self) -> Result<Process> {
        fs::create_dir_all(self.log.parent().context("the log has no directory")?)?;
        let mut command = Command::new(&self.binary);
        command.args(&self.arguments);
        command.env_clear().envs(&self.environment);
        command.stderr(File::options().create(true).append(true).open(&self.log)?);
        Process::node(&mut command, &self.listen, &self.data_dir)
    }
}
