//! A running node, which can be signalled, killed and restarted on the same address and data.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::{Launch, Process, log_tail, run_client, signal};

/// A `ringwood` process. It is killed on drop.
pub struct Server {
    /// How the next restart starts the node.
    pub launch: Launch,
    /// The process, for a test that expects an exit or a failure.
    pub process: Process,
    url: String,
    spawned_at: Instant,
    /// The length of the log before the last start.
    log_offset: u64,
    /// The time that each start took until the node was ready.
    start_times: Vec<Duration>,
    kills: usize,
}

impl Server {
    /// Starts [`Launch::serve`], and waits until the node is ready.
    pub fn start(binary: &Path, directory: &Path) -> Result<Self> {
        Self::start_with(binary, directory, &[])
    }

    /// Like [`Self::start`], with settings of the form `KEY=VALUE`.
    pub fn start_with(binary: &Path, directory: &Path, settings: &[String]) -> Result<Self> {
        let mut launch = Launch::serve(binary, directory)?;
        launch.add_settings(settings);
        Self::launch(launch)
    }

    /// Starts a node, and waits until it is ready.
    pub fn launch(launch: Launch) -> Result<Self> {
        let mut server = Self::spawn(launch)?;
        server.wait_until_ready()?;
        Ok(server)
    }

    /// Starts a node, and does not wait for it. An empty member without seeds founds a cluster.
    pub fn spawn(launch: Launch) -> Result<Self> {
        launch.init_if_founder()?;
        Ok(Self {
            url: format!("http://{}", launch.listen),
            log_offset: log_len(&launch),
            spawned_at: Instant::now(),
            process: launch.spawn()?,
            start_times: Vec::new(),
            kills: 0,
            launch,
        })
    }

    /// Waits until the node announces that it is ready, which it does once after each start. Fails
    /// with the end of the log if the node exits instead.
    pub fn wait_until_ready(&mut self) -> Result<()> {
        self.url = self.process.ready_url().with_context(|| self.log_tail())?;
        self.start_times.push(self.spawned_at.elapsed());
        Ok(())
    }

    /// Starts the node again after a kill or a stop, and waits until it is ready.
    pub fn restart(&mut self) -> Result<()> {
        self.respawn()?;
        self.wait_until_ready()
    }

    /// Like [`Self::restart`], without waiting.
    pub fn respawn(&mut self) -> Result<()> {
        self.log_offset = log_len(&self.launch);
        self.spawned_at = Instant::now();
        self.process = self.launch.spawn()?;
        Ok(())
    }

    /// Sends a signal, such as `STOP`.
    pub fn signal(&self, name: &str) -> Result<()> {
        signal(&self.process.child, name)
    }

    /// Kills the node with SIGKILL. Fails if it has already exited.
    pub fn kill(&mut self) -> Result<()> {
        let is_running = self.process.child.try_wait()?.is_none();
        ensure!(is_running, "the node has exited; {}", self.log_tail());
        self.kills += 1;
        self.process.kill().map(drop)
    }

    /// Kills the node, restarts it, and waits until it is ready.
    pub fn crash(&mut self) -> Result<()> {
        self.kill()?;
        self.restart()
    }

    /// Sends SIGTERM. Fails unless the node shuts down cleanly.
    pub fn stop(&mut self) -> Result<()> {
        let status = self.process.stop()?;
        ensure!(status.success(), "{status}; {}", self.log_tail());
        Ok(())
    }

    /// Runs a client command against this node, with its binary. See [`run_client`].
    pub fn client(&self, words: &[&str]) -> Result<String> {
        run_client(&self.launch.binary, &self.url, words)
    }

    /// Returns the URL for clients.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the address for clients.
    pub fn address(&self) -> Result<SocketAddr> {
        let (_, address) = self.url.split_once("://").context("the URL is invalid")?;
        Ok(address.parse()?)
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> &Path {
        &self.launch.data_dir
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.process.child.id()
    }

    /// Returns the node's stderr since its last start.
    pub fn log(&self) -> Result<String> {
        let bytes = fs::read(&self.launch.log)?;
        let latest = bytes.get(self.log_offset.try_into()?..);
        Ok(String::from_utf8_lossy(latest.context("the log has shrunk")?).into_owned())
    }

    /// Quotes the end of the log, because the reader of a failure may not have the file.
    pub fn log_tail(&self) -> String {
        log_tail(&self.launch.log)
    }

    /// Returns the time that the last start took until the node was ready.
    pub fn last_start(&self) -> Duration {
        self.start_times.last().copied().unwrap_or_default()
    }

    /// Returns the longest time that any start took.
    pub fn slowest_start(&self) -> Duration {
        self.start_times.iter().max().copied().unwrap_or_default()
    }

    /// Returns the number of kills so far.
    pub fn kills(&self) -> usize {
        self.kills
    }
}

fn log_len(launch: &Launch) -> u64 {
    fs::metadata(&launch.log).map_or(0, |file| file.len())
}
