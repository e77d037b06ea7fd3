//! A `ringwood serve` process under test, which can be killed and restarted on the same address.

pub(crate) mod resp;

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ringwood_testkit::{Process, log_tail, ports};

pub(crate) struct Server {
    program: Program,
    url: String,
    process: Process,
    kills: usize,
    last_start: Duration,
    slowest_start: Duration,
}

/// The binary, paths and settings used to start the server.
struct Program {
    binary: PathBuf,
    data_dir: PathBuf,
    log: PathBuf,
    settings: Vec<String>,
    environment: &'static [(&'static str, &'static str)],
}

impl Server {
    /// Starts a server on a free loopback port, with its data and log in `directory`.
    pub(crate) fn start(binary: &Path, directory: &Path) -> Result<Self> {
        Self::start_with(binary, directory, &[])
    }

    /// Like [`Server::start`], with settings of the form `KEY=VALUE`.
    pub(crate) fn start_with(binary: &Path, directory: &Path, settings: &[String]) -> Result<Self> {
        Self::start_beside(binary, directory, directory, settings)
    }

    /// Like [`Server::start_with`], with the log in the separate directory `logs`.
    pub(crate) fn start_beside(
        binary: &Path,
        directory: &Path,
        logs: &Path,
        settings: &[String],
    ) -> Result<Self> {
        let program = Program {
            binary: binary.to_owned(),
            data_dir: directory.join("data"),
            log: logs.join("server.log"),
            settings: settings.to_vec(),
            environment: &[],
        };
        let (process, url, took) = program.spawn(&ports::free_address()?.to_string())?;
        Ok(Self {
            program,
            url,
            process,
            kills: 0,
            last_start: took,
            slowest_start: took,
        })
    }

    /// Starts a cluster member in a new subdirectory `name`. If `seed` is empty, the member founds
    /// the cluster and stores its peer address there. Otherwise it joins through `seed`.
    pub(crate) fn member(
        binary: &Path,
        directory: &Path,
        name: &str,
        seed: &mut Option<SocketAddr>,
        settings: &[String],
    ) -> Result<Self> {
        let (peer, mut settings) = (ports::free_address()?, settings.to_vec());
        settings.push(format!("cluster.name={name}"));
        settings.push(format!("cluster.peer_listen={peer}"));
        settings.extend(seed.map(|seed| format!("cluster.join={seed}")));
        seed.get_or_insert(peer);
        fs::create_dir(directory.join(name))?;
        Self::start_with(binary, &directory.join(name), &settings)
    }

    /// Starts a cluster of the members `n1` to `n{count}`.
    pub(crate) fn cluster(
        binary: &Path,
        directory: &Path,
        count: u16,
        settings: &[String],
    ) -> Result<Vec<Self>> {
        let mut seed = None;
        let start = |n| Self::member(binary, directory, &format!("n{n}"), &mut seed, settings);
        (1..=count).map(start).collect()
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.program.data_dir
    }

    /// Sends a signal, such as `STOP`.
    pub(crate) fn signal(&self, name: &str) -> Result<()> {
        ringwood_testkit::signal(&self.process.child, name)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.child.id()
    }

    /// Returns the time that the last start took until the server was ready.
    pub(crate) fn last_start(&self) -> Duration {
        self.last_start
    }

    pub(crate) fn kills(&self) -> usize {
        self.kills
    }

    /// Returns the longest time that any start took.
    pub(crate) fn slowest_start(&self) -> Duration {
        self.slowest_start
    }

    /// Kills the server with SIGKILL. Fails if it has already exited.
    pub(crate) fn kill(&mut self) -> Result<()> {
        ensure!(
            self.process.child.try_wait()?.is_none(),
            "the server ended by itself; see server.log"
        );
        self.process.kill()?;
        self.kills += 1;
        Ok(())
    }

    /// Kills and restarts the server `times` times. Tests use this for the kills that remain when
    /// the workload finishes early.
    pub(crate) fn kill_times(&mut self, times: usize) -> Result<()> {
        for _ in 0..times {
            self.kill()?;
            self.restart()?;
        }
        Ok(())
    }

    /// Makes the next restart run another binary.
    pub(crate) fn replace_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.program.binary);
    }

    /// Adds settings of the form `KEY=VALUE` for the next restart.
    pub(crate) fn add_settings(&mut self, settings: impl IntoIterator<Item = String>) {
        self.program.settings.extend(settings);
    }

    /// Replaces the additional environment variables for the next restart.
    pub(crate) fn set_environment(&mut self, variables: &'static [(&'static str, &'static str)]) {
        self.program.environment = variables;
    }

    /// Restarts the server with the same address and data.
    pub(crate) fn restart(&mut self) -> Result<()> {
        let address = self.url.trim_start_matches("http://");
        let (process, url, took) = self.program.spawn(address)?;
        (self.process, self.url, self.last_start) = (process, url, took);
        self.slowest_start = self.slowest_start.max(took);
        Ok(())
    }

    /// Sends SIGTERM and waits for a clean shutdown.
    pub(crate) fn stop(&mut self) -> Result<()> {
        let status = self.process.stop()?;
        ensure!(
            status.success(),
            "the server did not stop in order ({status}); see server.log"
        );
        Ok(())
    }
}

impl Program {
    fn spawn(&self, listen: &str) -> Result<(Process, String, Duration)> {
        let started = Instant::now();
        let mut command = Command::new(&self.binary);
        command.arg("serve").envs(self.environment.iter().copied());
        for setting in &self.settings {
            command.args(["--set", setting]);
        }
        command.stderr(File::options().create(true).append(true).open(&self.log)?);
        let mut process = Process::node(&mut command, listen, &self.data_dir)?;
        // Quote the log in the error, because the reader may not have access to the file.
        let url = process.ready_url().with_context(|| log_tail(&self.log))?;
        Ok((process, url, started.elapsed()))
    }
}
