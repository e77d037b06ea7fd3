//! Starts, pauses and stops the `ringwood serve` process of one demo node.

use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use ringwood_cli_core::client::{Client, Probe};
use ringwood_cli_core::outcome::UsageError;
use ringwood_service::runtime::Joining;
use rustix::process::{Pid, Signal, kill_process};

use crate::config::DefaultMode;

/// How long a node may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of one readiness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a graceful shutdown may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of log lines that a startup error includes.
const LOG_TAIL_LINES: usize = 8;
/// The file in a node's directory that names its region.
const REGION_FILE: &str = "region";

/// The launch parameters of a node.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) name: String,
    /// The directory that holds its data and its log.
    pub(super) dir: PathBuf,
    /// Address of the HTTP API.
    pub(super) listen: SocketAddr,
    /// Address of the Redis listener, if it is on.
    pub(super) resp_listen: Option<SocketAddr>,
    /// Address of the peer listener.
    pub(super) peer_listen: SocketAddr,
    /// Address of the fault proxy, which the node advertises to its peers.
    pub(super) proxy_address: SocketAddr,
    /// The member to join through, or `None` for the first node.
    pub(super) join: Option<SocketAddr>,
    /// The nodes that found the cluster together with this one. Unless it is empty, `join` is ignored.
    pub(super) founders: Vec<SocketAddr>,
    pub(super) region: Option<String>,
    pub(super) partitions: Option<u32>,
    pub(super) default_mode: DefaultMode,
}

impl Node {
    /// Returns the region with which the node in `dir` last started.
    pub(super) fn stored_region(dir: &Path) -> Option<String> {
        std::fs::read_to_string(dir.join(REGION_FILE)).ok()
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.listen)
    }

    /// Returns the node's data directory.
    pub(super) fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Checks that the node's ports are free. The node itself would report a busy port only in its
    /// log, and would suggest an option that the demo does not have.
    pub(super) fn check_ports(&self) -> Result<(), UsageError> {
        let addresses = [Some(self.listen), self.resp_listen, Some(self.peer_listen)];
        for address in addresses.into_iter().flatten() {
            TcpListener::bind(address).map_err(|error| cannot_listen(address, &error))?;
        }
        Ok(())
    }

    fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Returns an error that says `what` happened to the node, followed by the end of its log.
    fn failure(&self, what: &str) -> anyhow::Error {
        let text = std::fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
        anyhow!("{} {what}. Its log ends with:\n{tail}", self.name)
    }

    fn command(&self) -> Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log())
            .with_context(|| format!("cannot write {}", self.log().display()))?;
        command
            .args(["serve", "--quiet", "--name", &self.name])
            .arg("--data-dir")
            .arg(self.data())
            .args(["--listen", &self.listen.to_string()])
            .args(["--peer-listen", &self.peer_listen.to_string()])
            .args(["--peer-advertise", &self.proxy_address.to_string()])
            // Many nodes share this machine.
            .args(["--memory-budget", "128MiB"])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        if let Some(address) = self.resp_listen {
            command.args(["--resp-listen", &address.to_string()]);
        }
        if let Some(region) = &self.region {
            std::fs::write(self.dir.join(REGION_FILE), region)?;
            command.args(["--region", region]);
        }
        if self.default_mode == DefaultMode::Strong {
            command.arg("--default-mode=strong");
        }
        if let Some(partitions) = self.partitions {
            command.args(["--partitions", &partitions.to_string()]);
        }
        if !self.founders.is_empty() {
            let founders = Vec::from_iter(self.founders.iter().map(SocketAddr::to_string));
            command.args(["--bootstrap-expect", &founders.len().to_string()]);
            command.args(["--join", &founders.join(",")]);
        } else if let Some(join) = self.join {
            command.args(["--join", &join.to_string()]);
        } else if !self.data().is_dir() {
            // The first node of a new demo may be the only one, so it must not wait for a second.
            Joining::permit_new_cluster(&self.data())
                .with_context(|| format!("cannot write to {}", self.data().display()))?;
        }
        // The user's `RINGWOOD_*` variables must not configure the nodes.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("RINGWOOD_") {
                command.env_remove(name);
            }
        }
        // Keep Ctrl-C from reaching the node. The demo shuts its nodes down itself.
        ringwood_cli_core::os::in_own_process_group(&mut command);
        // SIGKILL also ends a paused node.
        ringwood_cli_core::os::signal_on_parent_death(&mut command, Signal::KILL);
        Ok(command)
    }

    /// Spawns the process. It is killed when the returned value is dropped.
    ///
    /// # Errors
    /// If the process cannot be spawned.
    pub(super) fn start(&self) -> Result<Process> {
        std::fs::create_dir_all(&self.dir)
            .with_context(|| format!("cannot create {}", self.dir.display()))?;
        let child = self.command()?.spawn();
        let child = child.with_context(|| format!("cannot start {}", self.name))?;
        Ok(Process {
            child,
            paused: false,
        })
    }
}

pub(super) fn cannot_listen(address: SocketAddr, error: &std::io::Error) -> UsageError {
    UsageError::new(format!("cannot listen on {address}: {error}"))
        .with_help("free the port, or start the demo on other ports with --base-port")
}

/// A node's process, which is killed on drop.
#[derive(Debug)]
pub(super) struct Process {
    child: Child,
    paused: bool,
}

impl Process {
    pub(super) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused
    }

    /// Returns the exit status if the process has exited.
    pub(super) fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Waits until the node is ready for clients.
    ///
    /// # Errors
    /// If the process exits or times out. The error includes the end of its log.
    pub(super) async fn ready(&mut self, node: &Node) -> Result<()> {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.ended() {
                return Err(node.failure(&format!("failed ({status})")));
            }
            let client = Client::for_server(node.url(), PROBE_TIMEOUT)?;
            if client.admin().probe(Probe::Ready).await.is_ok() {
                return Ok(());
            }
            if begun.elapsed() > READY_TIMEOUT {
                let seconds = READY_TIMEOUT.as_secs();
                return Err(node.failure(&format!("is not ready after {seconds} s")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Pauses or resumes the process.
    ///
    /// # Errors
    /// If the signal cannot be sent.
    pub(super) fn pause(&mut self, pause: bool) -> Result<()> {
        self.signal(if pause { Signal::STOP } else { Signal::CONT })?;
        self.paused = pause;
        Ok(())
    }

    /// Kills the process and waits for it.
    pub(super) fn kill(&mut self) {
        // These calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Requests a graceful shutdown.
    pub(super) fn terminate(&mut self) {
        // On an error, the process has already exited or will be killed after the timeout.
        let _ = self.signal(Signal::TERM);
        let _ = self.pause(false);
    }

    /// Waits for the process to exit, and kills it after a timeout.
    pub(super) async fn stopped(&mut self) {
        let begun = Instant::now();
        while self.ended().is_none() {
            if begun.elapsed() > SHUTDOWN_TIMEOUT {
                return self.kill();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn signal(&mut self, signal: Signal) -> Result<()> {
        // Check first, because the id of a reaped process can be reused.
        if self.ended().is_some() {
            return Err(anyhow!("the process has exited"));
        }
        kill_process(Pid::from_child(&self.child), signal)?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
