//! Starts and controls the nodes of a test cluster through `ringwood demo`.
//!
//! The demo can already kill nodes and partition the network. Using it also tests its commands.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use ringwood_testkit::{Process, ports, wait};
use serde_json::Value;

use super::cluster::{PATIENCE, POLL, Urls};
use crate::http::ask;

/// The number of consecutive ports that a demo cluster uses.
pub(super) const PORTS: u16 = 300;
pub(crate) struct Nodes {
    binary: PathBuf,
    base_port: u16,
    demo: Process,
    names: Vec<String>,
    urls: Urls,
}

impl Nodes {
    /// Starts a cluster of `count` nodes.
    pub(crate) fn start(binary: &Path, directory: &Path, count: u16) -> Result<Self> {
        Self::start_demo(binary, directory, count, &[])
    }

    /// Like [`Self::start`], with further options of `ringwood demo`.
    pub(crate) fn start_demo(
        binary: &Path,
        directory: &Path,
        count: u16,
        options: &[&str],
    ) -> Result<Self> {
        let has_resp = options.contains(&"--resp");
        // Each node that joins later takes the next Redis port.
        let base_port = ports::free_ports(PORTS + if has_resp { PORTS / 2 } else { 0 })?;
        let mut command = Command::new(binary);
        command.args(["demo", "--nodes", &count.to_string()]);
        command.args(["--base-port", &base_port.to_string()]);
        command.args(options).arg("--dir").arg(directory);
        let demo = Process::logged(&mut command, &directory.join("demo.log"))?.terminate_on_drop();
        let mut nodes = Self {
            binary: binary.to_owned(),
            base_port,
            demo,
            names: Vec::new(),
            urls: Urls::default(),
        };
        // Begin with the first node's URL. The demo accepts commands once all nodes are up.
        nodes
            .urls
            .set(vec![format!("http://127.0.0.1:{}", base_port + 1)]);
        wait::until(PATIENCE, POLL, "the cluster has started", || {
            let ended = nodes.demo.child.try_wait()?;
            ensure!(ended.is_none(), "the cluster ended; see demo.log");
            Ok(nodes.order(&["heal"]).is_ok())
        })?;
        nodes.find()?;
        nodes.urls.create_siblings_namespace()?;
        Ok(nodes)
    }

    pub(crate) fn urls(&self) -> &Urls {
        &self.urls
    }

    /// Returns the address of the first node's Redis listener.
    pub(crate) fn resp_address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.base_port + PORTS + 1))
    }

    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns the process ids of the running nodes.
    pub(crate) fn pids(&self) -> Vec<u32> {
        let parent = format!("\nPPid:\t{}\n", self.demo.child.id());
        let child = |entry: fs::DirEntry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            let status = fs::read_to_string(entry.path().join("status")).ok()?;
            status.contains(&parent).then_some(pid)
        };
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(child).collect()
    }

    /// Refreshes the names and URLs of the members.
    fn find(&mut self) -> Result<()> {
        let known = self.urls.get();
        let mut answers = known.iter().map(|url| ask(url, "/v1/cluster/nodes"));
        let answer = answers.find_map(Result::ok);
        let answer = answer.context("no node says who the others are")?;
        let rows = answer["nodes"].as_array().context("nodes are listed")?;
        let members = rows.iter().filter(|row| row["state"] != "removed");
        let text = |row: &Value, field: &str| row[field].as_str().unwrap_or_default().to_owned();
        let (names, urls) = members
            .map(|row| {
                let url = format!("http://{}", text(row, "client_address"));
                (text(row, "name"), url)
            })
            .unzip();
        self.names = names;
        self.urls.set(urls);
        Ok(())
    }

    /// Runs a `ringwood demo` command.
    pub(crate) fn order(&self, words: &[&str]) -> Result<()> {
        self.output(words).map(drop)
    }

    /// Like [`Self::order`], and returns the standard output.
    pub(crate) fn output(&self, words: &[&str]) -> Result<String> {
        let done = Command::new(&self.binary)
            .args(["demo", "--base-port", &self.base_port.to_string()])
            .args(words)
            .stdin(Stdio::null())
            .output()?;
        let said = String::from_utf8_lossy(&done.stderr);
        ensure!(done.status.success(), "`demo {}`: {said}", words.join(" "));
        Ok(String::from_utf8(done.stdout)?)
    }

    /// Like [`Self::order`], for commands that change the membership.
    pub(crate) fn change(&mut self, words: &[&str]) -> Result<()> {
        self.order(words)?;
        self.find()
    }

    /// Runs `does` while `node` is down and excluded from the clients' URLs.
    pub(super) fn without<T>(&self, node: &str, does: impl FnOnce() -> Result<T>) -> Result<T> {
        let (at, urls) = (
            self.names.iter().position(|name| name == node),
            self.urls.get(),
        );
        let others = urls
            .iter()
            .enumerate()
            .filter(|(other, _)| Some(*other) != at);
        self.urls.set(others.map(|(_, url)| url.clone()).collect());
        self.order(&["kill", node])?;
        let done = does().with_context(|| format!("while {node} was gone"))?;
        self.order(&["restart", node])?;
        self.urls.set(urls);
        self.urls.until_whole()?;
        Ok(done)
    }

    pub(crate) fn stop(mut self) -> Result<()> {
        let status = self.demo.stop()?;
        ensure!(
            status.success(),
            "the cluster did not stop in order; see demo.log"
        );
        Ok(())
    }
}
