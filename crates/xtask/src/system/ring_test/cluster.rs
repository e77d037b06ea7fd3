//! A running cluster as its clients see it: the URLs of its nodes, and waits for it to heal.

use std::sync::{Arc, PoisonError, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ringwood_testkit::{Server, wait};
use serde_json::{Value, json};

use super::clock::{Millis, now};
use crate::http::{self, ask};

/// The longest that a cluster may take to heal after the last fault.
pub(super) const PATIENCE: Duration = Duration::from_secs(180);
/// How long replicas may differ before the test starts an anti-entropy repair.
const REPAIR_AFTER: Duration = Duration::from_secs(15);
pub(super) const POLL: Duration = Duration::from_millis(200);
/// The namespace that keeps concurrent writes as siblings.
pub(super) const SIBLINGS: &str = "siblings";

/// The client URLs of the nodes. Clones share one list.
#[derive(Clone, Debug, Default)]
pub(crate) struct Urls(Arc<RwLock<Vec<String>>>);

impl Urls {
    pub(crate) fn of(nodes: &[Server]) -> Self {
        let urls = nodes.iter().map(|node| node.url().to_owned());
        Self(Arc::new(RwLock::new(urls.collect())))
    }

    pub(crate) fn get(&self) -> Vec<String> {
        let urls = self.0.read().unwrap_or_else(PoisonError::into_inner);
        urls.clone()
    }

    pub(crate) fn set(&self, urls: Vec<String>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = urls;
    }

    pub(super) fn create_siblings_namespace(&self) -> Result<()> {
        self.create_namespace(SIBLINGS, &json!({ "conflicts": "siblings" }))
    }

    pub(crate) fn create_namespace(&self, name: &str, policy: &Value) -> Result<()> {
        let namespace = json!({ "name": name, "policy": policy }).to_string();
        http::call("POST", &self.get()[0], "/v1/namespaces", &namespace).map(drop)
    }

    /// Whether every node reports full replication, and no rebuild, move or hint is pending.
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
        self.get().iter().all(is_whole)
    }

    /// Waits until the cluster has healed, and returns the time that took.
    pub(crate) fn until_whole(&self) -> Result<Duration> {
        let goal = "every partition has its replicas";
        wait::until(PATIENCE, POLL, goal, || Ok(self.is_whole()))
    }

    /// Waits until all replicas of a key hold the same versions.
    ///
    /// A write whose coordinator was killed leaves no hint, and the periodic repair may be ten
    /// minutes away. A lasting difference therefore starts one repair.
    pub(super) fn until_equal(&self, namespace: &str, key: &str) -> Result<()> {
        let url = &self.get()[0];
        let path = format!("/v1/cluster/where?versions=true&namespace={namespace}&key={key}");
        let began = Instant::now();
        let mut has_repaired = false;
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
            if !has_repaired && began.elapsed() > REPAIR_AFTER {
                eprintln!("the replicas of {key} differ; starting a repair: {found}");
                let repair = http::agent().post(format!("{url}/v1/cluster/repair"));
                has_repaired = repair.send_empty()?.status().is_success();
            }
            thread::sleep(POLL);
        }
    }
}

/// Whether all replicas of a key agree. Each purges deleted and expired versions in its own time.
pub(crate) fn are_equal(replicas: &[Value], now: Millis) -> bool {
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
