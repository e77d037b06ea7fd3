//! Splits the shards of a namespace, and measures how evenly they spread over the nodes.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ringwood_testkit::wait;
use serde_json::{Value, json};

use crate::http;
use crate::system::ring_test::cluster::{PATIENCE, POLL, Urls};
use crate::system::ring_test::nodes::Nodes;

/// The target for the distance of every node from the mean, in percent.
const DEVIATION_MAX: u64 = 25;
/// How long the test waits for that balance. The snapshots of the last backup keep leaders in place
/// for a minute.
const BALANCED_WITHIN: Duration = Duration::from_secs(90);

/// A request to split every shard of a namespace once.
pub(super) struct Round {
    url: String,
    path: String,
    /// Names the shards that existed at the beginning, so that a repeated request splits no others.
    body: String,
}

impl Round {
    pub(super) fn begin(urls: &Urls, namespace: &str) -> Result<Self> {
        let (url, path) = (
            urls.get().swap_remove(0),
            format!("/v1/namespaces/{namespace}/split"),
        );
        let rows = rows(urls, namespace)?;
        let last = rows.iter().filter_map(|row| row["shard"].as_u64()).max();
        let body = json!({ "below": last.context("the namespace has no shard")? + 1 }).to_string();
        let round = Self { url, path, body };
        wait::retry(PATIENCE, POLL, || {
            let reply = round.request()?;
            ensure!(
                reply["running"] != json!([]) || reply["done"] == true,
                "no split begins: {reply}"
            );
            Ok(())
        })?;
        Ok(round)
    }

    /// Waits until the round has ended with this number of shards.
    pub(super) fn finish(self, shards: u64) -> Result<()> {
        wait::retry(PATIENCE, POLL / 4, || {
            let reply = self.request()?;
            ensure!(
                reply["done"] == true && reply["shards"] == shards,
                "the namespace does not reach {shards} shards: {reply}"
            );
            Ok(())
        })
    }

    fn request(&self) -> Result<Value> {
        let reply = http::call("POST", &self.url, &self.path, &self.body)?;
        Ok(serde_json::from_str(&reply)?)
    }
}

/// Creates a strong namespace with one shard that may split. Its history outlasts the test.
pub(super) fn create_namespace(urls: &Urls, name: &str, partitioning: &str) -> Result<()> {
    let policy = json!({
        "mode": "strong", "auto_split": true, "partitioning": partitioning, "history_seconds": 3600,
    });
    urls.create_namespace(name, &policy)
}

/// Returns the leaders of the shards that take part in a split.
pub(super) fn busy_leaders(urls: &Urls, namespace: &str) -> Result<Vec<String>> {
    let rows = rows(urls, namespace)?.into_iter();
    let busy = rows.filter(|row| row["role"] == "splitting" || row["role"] == "filling");
    Ok(busy
        .filter_map(|row| Some(row["leader"].as_str()?.to_owned()))
        .collect())
}

/// Waits a while for the balance, and returns the bytes and the leaders of each node.
pub(super) fn balance(nodes: &Nodes, namespace: &str) -> Result<Value> {
    let began = Instant::now();
    loop {
        let mut rows = rows(nodes.urls(), namespace)?;
        rows.retain(|row| row["role"] == "serving");
        let shares = nodes.names().iter().map(|name| share(&rows, &json!(name)));
        let (bytes, leaders): (Vec<_>, Vec<_>) = shares.unzip();
        let deviation = deviation_percent(&bytes).max(deviation_percent(&leaders));
        if deviation <= DEVIATION_MAX || began.elapsed() > BALANCED_WITHIN {
            return Ok(json!({
                "after_ms": began.elapsed().as_millis(),
                "bytes": bytes,
                "bytes_deviation_percent": deviation_percent(&bytes),
                "leaders": leaders,
                "leaders_deviation_percent": deviation_percent(&leaders),
            }));
        }
        thread::sleep(POLL);
    }
}

/// Returns the bytes that a node stores, and the number of shards that it leads.
fn share(rows: &[Value], name: &Value) -> (u64, u64) {
    let is_voter = |row: &&Value| {
        row["voters"]
            .as_array()
            .is_some_and(|all| all.contains(name))
    };
    let bytes = rows
        .iter()
        .filter(is_voter)
        .filter_map(|row| row["bytes"].as_u64());
    let led = rows.iter().filter(|row| row["leader"] == *name);
    (bytes.sum(), led.count() as u64)
}

/// Returns the greatest distance from the mean, in percent of the mean.
fn deviation_percent(shares: &[u64]) -> u64 {
    let (total, count) = (shares.iter().sum::<u64>().max(1), shares.len() as u64);
    let distances = shares.iter().map(|share| (share * count).abs_diff(total));
    (100 * distances.max().unwrap_or(0)).div_ceil(total)
}

fn rows(urls: &Urls, namespace: &str) -> Result<Vec<Value>> {
    let reply = http::ask(&urls.get()[0], "/v1/cluster/shards")?;
    let rows = reply["shards"]
        .as_array()
        .context("shards are listed")?
        .iter();
    Ok(rows
        .filter(|row| row["namespace"] == namespace)
        .cloned()
        .collect())
}
