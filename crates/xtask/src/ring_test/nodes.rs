//! The nodes of the cluster, and what happens to them.
//!
//! They are those of `ringwood demo`, which does to them what people ask it for: it can cut their network already, and
//! so its orders are tried too.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, PoisonError, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::clock::{Millis, now};
use crate::http::{self, ask};
use crate::process;

/// In it everything must have as many replicas as it should, once nothing is broken any more.
const PATIENCE: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(200);
/// A demonstration listens on so many ports from its own on.
const PORTS: u16 = 300;
/// Where concurrent writes stay.
pub(super) const SIBLINGS: &str = "siblings";

/// Where clients find nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Urls(Arc<RwLock<Vec<String>>>);

impl Urls {
    pub(crate) fn get(&self) -> Vec<String> {
        let urls = self.0.read().unwrap_or_else(PoisonError::into_inner);
        urls.clone()
    }

    fn set(&self, urls: Vec<String>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = urls;
    }
}

pub(crate) struct Nodes {
    binary: PathBuf,
    base_port: u16,
    demo: Child,
    names: Vec<String>,
    urls: Urls,
}

impl Nodes {
    /// Starts a cluster of so many.
    pub(crate) fn start(binary: &Path, directory: &Path, count: u16) -> Result<Self> {
        let base_port = process::free_ports(PORTS)?;
        let log = File::create(directory.join("demo.log"))?;
        let demo = Command::new(binary)
            .args(["demo", "--nodes", &count.to_string()])
            .args(["--base-port", &base_port.to_string()])
            .arg("--dir")
            .arg(directory)
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("the cluster does not start")?;
        let mut nodes = Self {
            binary: binary.to_owned(),
            base_port,
            demo,
            names: Vec::new(),
            urls: Urls::default(),
        };
        // The first of them. It is obeyed once all are up.
        nodes
            .urls
            .set(vec![format!("http://127.0.0.1:{}", base_port + 1)]);
        let begun = Instant::now();
        while nodes.order(&["heal"]).is_err() {
            let ended = nodes.demo.try_wait()?;
            ensure!(ended.is_none(), "the cluster ended; see demo.log");
            ensure!(begun.elapsed() < PATIENCE, "the cluster does not start");
            thread::sleep(POLL);
        }
        nodes.find()?;
        let namespace = json!({ "name": SIBLINGS, "policy": { "conflicts": "siblings" } });
        let url = format!("{}/v1/namespaces", nodes.urls.get()[0]);
        let made = http::agent().post(url).send(namespace.to_string())?;
        ensure!(made.status().is_success(), "no namespace is made: {made:?}");
        Ok(nodes)
    }

    pub(crate) fn urls(&self) -> &Urls {
        &self.urls
    }

    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    /// Finds out which nodes there are.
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

    /// Whether every node says that every partition has all its replicas, and that they have what they missed.
    pub(crate) fn is_whole(&self) -> bool {
        let counts = [
            "partitions_under_replicated",
            "rebuilding",
            "moves",
            "hints_waiting",
            "hints_dropped",
        ];
        let is_whole = |url: &String| {
            let cluster = ask(url, "/v1/cluster");
            cluster.is_ok_and(|cluster| counts.iter().all(|count| cluster[count] == 0))
        };
        self.urls.get().iter().all(is_whole)
    }

    /// Waits until everything is whole; returns how long that took.
    pub(crate) fn until_whole(&self) -> Result<Duration> {
        let began = Instant::now();
        while !self.is_whole() {
            ensure!(
                began.elapsed() < PATIENCE,
                "not every partition has its replicas {PATIENCE:?} after the last fault"
            );
            thread::sleep(POLL);
        }
        Ok(began.elapsed())
    }

    /// Waits until all replicas of a key hold the same.
    pub(super) fn until_equal(&self, namespace: &str, key: &str) -> Result<()> {
        let url = &self.urls.get()[0];
        let path = format!("/v1/cluster/where?versions=true&namespace={namespace}&key={key}");
        let began = Instant::now();
        loop {
            let found = ask(url, &path)?;
            let replicas = found["replicas"].as_array().context("it has replicas")?;
            if are_equal(replicas, now()) {
                return Ok(());
            }
            ensure!(
                began.elapsed() < PATIENCE,
                "the replicas of {key} still differ after {PATIENCE:?}: {found:#}"
            );
            thread::sleep(POLL);
        }
    }

    /// Has the demonstration do something.
    pub(crate) fn order(&self, words: &[&str]) -> Result<()> {
        let done = Command::new(&self.binary)
            .args(["demo", "--base-port", &self.base_port.to_string()])
            .args(words)
            .stdin(Stdio::null())
            .output()?;
        let said = String::from_utf8_lossy(&done.stderr);
        ensure!(done.status.success(), "`demo {}`: {said}", words.join(" "));
        Ok(())
    }

    /// As [`Self::order`], for what changes which nodes there are.
    pub(crate) fn change(&mut self, words: &[&str]) -> Result<()> {
        self.order(words)?;
        self.find()
    }

    /// Does something while a node is gone, of which clients know.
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
        self.until_whole()?;
        Ok(done)
    }

    pub(crate) fn stop(mut self) -> Result<()> {
        terminate(&self.demo)?;
        let status = self.demo.wait()?;
        ensure!(
            status.success(),
            "the cluster did not stop in order; see demo.log"
        );
        Ok(())
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        // In order: killed, it would leave its nodes behind.
        if matches!(self.demo.try_wait(), Ok(None)) && terminate(&self.demo).is_ok() {
            let _ = self.demo.wait();
        }
    }
}

/// Whether replicas hold the same of a key. What is deleted or has expired each forgets in its own time.
fn are_equal(replicas: &[Value], now: Millis) -> bool {
    let is_empty = |one: &Value| one["siblings"] == 0 && one["failure"].is_null();
    let is_over = |one: &Value| one["expires_at"].as_u64().is_some_and(|at| at <= now);
    let is_dead = |one: &Value| is_empty(one) || one["tombstone"] == true || is_over(one);
    let may_forget = replicas.iter().all(is_dead);
    let mut held = replicas
        .iter()
        .filter(|one| !(may_forget && is_empty(one)))
        .map(|one| ["version", "siblings", "tombstone", "failure"].map(|field| &one[field]));
    let first = held.next();
    held.all(|one| Some(one) == first)
}

fn terminate(process: &Child) -> Result<()> {
    let told = Command::new("kill")
        .arg(process.id().to_string())
        .status()?;
    ensure!(told.success(), "the cluster is gone");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_may_lack_only_what_is_deleted_or_has_expired() {
        let none = || json!({ "siblings": 0 });
        let value = || json!({ "siblings": 1, "version": "a", "expires_at": 10 });
        let delete = |version| json!({ "siblings": 1, "version": version, "tombstone": true });
        assert!(are_equal(&[value(), value()], 9) && are_equal(&[none(), none()], 9));
        assert!(!are_equal(&[value(), none()], 9) && are_equal(&[value(), none()], 10));
        assert!(are_equal(&[none(), delete("b"), delete("b")], 9));
        assert!(!are_equal(&[none(), delete("b"), delete("c")], 9));
        assert!(!are_equal(&[none(), delete("b"), value()], 9));
    }
}
