//! Reads the data back after a job.
//!
//! All reads have the level `one`, at which a node uses its own replica. A quorum would hide the keys
//! that a rebuilt node lacks.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::input::Input;
use crate::cluster::Cluster;
use crate::http::Connection;
use crate::load::{self, PATIENCE};

const SAMPLE_KEYS: usize = 2000;
/// The largest size of the values of the sample, in bytes. They must fit into one response.
const SAMPLE_LEN: usize = 4 << 20;

/// Compares a sample of the values with the input.
pub(super) fn some_values(cluster: &Cluster, node: usize, input: Input<'_>) -> Result<()> {
    let step = (input.keys as usize).div_ceil(SAMPLE_KEYS.min(SAMPLE_LEN / input.value_len));
    let keys = (0..input.keys).step_by(step).map(load::next);
    let get = |key| json!({"op": "get", "key": format!("{key:016x}")});
    let batch = json!({"items": Vec::from_iter(keys.clone().map(get))}).to_string();
    let reply =
        connect(cluster, node)?.ask("POST", "/v1/namespaces/data/batch", batch.as_bytes())?;
    let reply: Value = serde_json::from_slice(&reply)?;
    for (at, key) in keys.enumerate() {
        let (result, expected) = (&reply["results"][at], input.value(key).concat());
        ensure!(
            result["value"] == str::from_utf8(&expected)?,
            "key {key:016x} is wrong: {result}"
        );
    }
    Ok(())
}

/// Lists all keys, and compares their number and their checksum with the input.
pub(super) fn all_keys(cluster: &Cluster, node: usize, input: Input<'_>) -> Result<()> {
    const FIRST_PAGE: &str = "/v1/namespaces/data/kv?keys_only=true&limit=10000";
    let (mut http, began) = (connect(cluster, node)?, Instant::now());
    let (mut count, mut checksum, mut next) = (0, 0, Some(FIRST_PAGE.to_owned()));
    while let Some(path) = next {
        let page: Value = serde_json::from_slice(&http.ask("GET", &path, b"")?)?;
        for item in page["items"].as_array().context("the page has no items")? {
            let key = item["key"].as_str().context("an item has no key")?;
            checksum ^= u64::from_str_radix(key, 16)?;
            count += 1;
        }
        next = (page["cursor"].as_str()).map(|cursor| format!("{FIRST_PAGE}&cursor={cursor}"));
    }
    let expected = (0..input.keys).fold(0, |sum, number| sum ^ load::next(number));
    ensure!(
        count == input.keys,
        "n{node} lists {count} of {} keys",
        input.keys
    );
    ensure!(checksum == expected, "n{node} lists a wrong key");
    eprintln!("n{node} listed all {count} keys in {:.1?}", began.elapsed());
    Ok(())
}

fn connect(cluster: &Cluster, node: usize) -> Result<Connection> {
    let http = cluster.http(node, PATIENCE)?;
    Ok(http.with_header("Ringwood-Consistency", "one"))
}
