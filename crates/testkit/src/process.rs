//! Starts, signals and stops child processes.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// A child process that is killed on drop, so that a failed test leaves none behind.
pub struct Process {
    /// The handle, for the process id, the pipes and the exit status.
    pub child: Child,
    terminates_on_drop: bool,
}

impl Process {
    /// Starts a command.
    pub fn spawn(command: &mut Command) -> Result<Self> {
        let child = command.spawn();
        Ok(Self {
            child: child.with_context(|| format!("cannot start {:?}", command.get_program()))?,
            terminates_on_drop: false,
        })
    }

    /// Starts a command that writes its stdout and stderr to a new file.
    pub fn logged(command: &mut Command, log: &Path) -> Result<Self> {
        let log = File::create(log)?;
        Self::spawn(command.stdout(log.try_clone()?).stderr(log))
    }

    /// Starts a `ringwood serve` or `ringwood dev` command, without waiting for it.
    pub fn node(command: &mut Command, listen: &str, data_dir: &Path) -> Result<Self> {
        command.args(["--output", "json", "--listen", listen, "--data-dir"]);
        Self::spawn(command.arg(data_dir).stdout(Stdio::piped()))
    }

    /// Makes the drop send SIGTERM instead, for a process that must stop its own children.
    pub fn terminate_on_drop(mut self) -> Self {
        self.terminates_on_drop = true;
        self
    }

    /// Waits until a [node](Self::node) is ready, and returns its URL.
    pub fn ready_url(&mut self) -> Result<String> {
        let ready: Value = serde_json::from_str(&self.first_line()?).unwrap_or_default();
        let url = ready["url"].as_str().map(str::to_owned);
        url.context("the server did not become ready")
    }

    /// Reads one line from the piped stdout, and closes the pipe.
    pub fn first_line(&mut self) -> Result<String> {
        let stdout = self.child.stdout.take().context("stdout is not piped")?;
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line)?;
        Ok(line)
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) -> Result<ExitStatus> {
        self.child.kill()?;
        Ok(self.child.wait()?)
    }

    /// Sends SIGTERM and waits for the exit.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        signal(&self.child, "TERM")?;
        Ok(self.child.wait()?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The id of a process that has exited may already belong to another one.
        let _ = match self.child.try_wait() {
            Ok(None) if self.terminates_on_drop => self.stop(),
            _ => self.kill(),
        };
    }
}

/// Runs a client command of `binary` against `url`, and returns its stdout. Fails with its stderr
/// unless it succeeds.
pub fn run_client(binary: &Path, url: &str, words: &[&str]) -> Result<String> {
    let mut command = Command::new(binary);
    let output = command.args(["--url", url]).args(words).output();
    let output = output.with_context(|| format!("cannot start {}", binary.display()))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{words:?} failed: {errors}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Sends a signal by name, such as `STOP` to pause a process or `CONT` to resume it.
pub fn signal(child: &Child, name: &str) -> Result<()> {
    let signal = match name {
        "CONT" => Signal::CONT,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "QUIT" => Signal::QUIT,
        "STOP" => Signal::STOP,
        "TERM" => Signal::TERM,
        _ => bail!("the test kit does not know SIG{name}"),
    };
    kill_process(Pid::from_child(child), signal)
        .with_context(|| format!("cannot send SIG{name} to {}", child.id()))
}

/// Quotes the last 20 lines of a log above the debug level, to explain a failure.
pub fn log_tail(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let is_shown = |line: &&str| !line.contains("TRACE") && !line.contains("DEBUG");
    let lines = Vec::from_iter(text.lines().filter(is_shown));
    let tail = lines[lines.len().saturating_sub(20)..].join("\n");
    format!("the end of {}:\n{tail}", log.display())
}
