//! A writer of a strong namespace, which runs beside the eventual clients of the ring test.

use std::time::Duration;

use anyhow::{Result, ensure};
use ringwood_testkit::{generator, http, wait};
use serde_json::json;

use super::super::cluster::{PATIENCE, POLL, Urls};

const PAUSE: Duration = Duration::from_millis(50);

/// Writes new keys through all nodes while `work` runs. Then checks that every acknowledged key exists,
/// and returns their number.
pub(super) fn during(urls: &Urls, work: impl FnOnce() -> Result<()>) -> Result<usize> {
    urls.create_namespace("load", &json!({"mode": "strong", "shards": 2}))?;
    let urls = urls.get();
    let path = |number: u64| format!("/v1/namespaces/load/kv/{number}");
    let mut acknowledged = Vec::new();
    let write = |number: u64| {
        let body = json!({"value": number.to_string(), "encoding": "utf8"}).to_string();
        let url = &urls[usize::try_from(number)? % urls.len()];
        if http::call("PUT", url, &path(number), &body).is_ok() {
            acknowledged.push(number);
        }
        Ok(())
    };
    generator::probe(PAUSE, write, work)?;
    ensure!(!acknowledged.is_empty(), "no strong write succeeded");
    for &number in &acknowledged {
        let path = format!("{}?encoding=utf8", path(number));
        let entry = wait::retry(PATIENCE, POLL, || http::ask(&urls[0], &path))?;
        ensure!(
            entry["value"] == number.to_string().as_str(),
            "{path} returned {entry}"
        );
    }
    Ok(acknowledged.len())
}
