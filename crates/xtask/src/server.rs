//! A `ringwood serve` process under test, which can be killed and restarted on the same address.

pub(crate) mod resp;

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::process;

/// The number of log lines to show when the server fails to start.
const LINES_SHOWN: usize = 20;

pub(crate) struct Server {
    program: Program,
    url: String,
    child: Child,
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
        };
        let (child, url, took) = program.spawn(&process::free_address()?.to_string())?;
        Ok(Self {
            program,
            url,
            child,
            kills: 0,
            last_start: took,
            slowest_start: took,
        })
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.program.data_dir
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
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
            self.child.try_wait()?.is_none(),
            "the server ended by itself; see server.log"
        );
        self.child.kill()?;
        self.child.wait()?;
        self.kills += 1;
        Ok(())
    }

    /// Sends a signal by name, such as `STOP` to pause the server or `CONT` to resume it.
    pub(crate) fn signal(&self, name: &str) -> Result<()> {
        let (signal, pid) = (format!("-{name}"), self.child.id().to_string());
        let sent = Command::new("kill").args([&signal, &pid]).status()?;
        ensure!(sent.success(), "the server is gone");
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

    /// Restarts the server with the same address and data.
    pub(crate) fn restart(&mut self) -> Result<()> {
        let address = self.url.trim_start_matches("http://");
        let (child, url, took) = self.program.spawn(address)?;
        (self.child, self.url, self.last_start) = (child, url, took);
        self.slowest_start = self.slowest_start.max(took);
        Ok(())
    }

    /// Sends SIGTERM and waits for a clean shutdown.
    pub(crate) fn stop(&mut self) -> Result<()> {
        self.signal("TERM")?;
        let status = self.child.wait()?;
        ensure!(
            status.success(),
            "the server did not stop in order ({status}); see server.log"
        );
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may already have exited, so ignore errors.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Program {
    fn spawn(&self, listen: &str) -> Result<(Child, String, Duration)> {
        let started = Instant::now();
        let mut command = Command::new(&self.binary);
        command.args(["--output", "json", "serve", "--listen", listen]);
        for setting in &self.settings {
            command.args(["--set", setting]);
        }
        let mut child = command
            .arg("--data-dir")
            .arg(&self.data_dir)
            .stdout(Stdio::piped())
            .stderr(File::options().create(true).append(true).open(&self.log)?)
            .spawn()
            .context("the server does not start")?;
        let mut line = String::new();
        let stdout = child.stdout.take().context("stdout is piped")?;
        BufReader::new(stdout).read_line(&mut line)?;
        let ready: Value = serde_json::from_str(&line).with_context(|| {
            // Quote the log in the error, because the reader may not have access to the file.
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n");
            format!(
                "the server is not ready; {} ends so:\n{last}",
                self.log.display()
            )
        })?;
        let url = ready["url"]
            .as_str()
            .context("the server does not say where it is")?
            .to_owned();
        Ok((child, url, started.elapsed()))
    }
}
