//! Compares the CPU time of a scan page over 64 range shards with that over one shard.
//!
//! Both namespaces have the same keys. Each page starts at a random key, on a random node. The time is
//! that of all nodes together, and the namespaces take turns so that noise affects both alike.

use std::time::Duration;

use anyhow::{Result, ensure};
use fastrand::Rng;
use ringwood_testkit::usage;
use serde_json::{Value, json};

use super::super::account::until_done;
use super::shards::{self, Round};
use crate::system::ring_test::nodes::Nodes;
use crate::system::ring_test::requests::Requests;

/// The name of each namespace, and how often its shards are split.
const NAMESPACES: [(&str, u32); 2] = [("one", 0), ("many", 6)];
const KEYS: usize = 64_000;
const KEYS_PER_WRITE: usize = 1000;
const VALUE_LEN: usize = 100;
const PAGE_LEN: usize = 100;
const TURNS: u32 = 5;
const PAGES_PER_TURN: u32 = 500;

pub(super) fn compare(nodes: &Nodes, mut draw: Rng) -> Result<Value> {
    let mut requests = Requests::new(nodes.urls().clone(), draw.fork());
    for (name, rounds) in NAMESPACES {
        shards::create_namespace(nodes.urls(), name, "range")?;
        fill(&mut requests, name)?;
        (1..=rounds).try_for_each(|round| Round::begin(nodes.urls(), name)?.finish(1 << round))?;
    }
    let pids = nodes.pids();
    let cpu = || {
        pids.iter()
            .map(|&pid| usage::processor_time(pid))
            .sum::<Result<Duration>>()
    };
    let mut times = [Duration::ZERO; 2];
    for _ in 0..TURNS {
        for ((name, _), time) in NAMESPACES.iter().zip(&mut times) {
            let before = cpu()?;
            for _ in 0..PAGES_PER_TURN {
                read_page(&mut requests, name, draw.usize(..KEYS - PAGE_LEN))?;
            }
            *time += cpu()? - before;
        }
    }
    let [one, many] = times.map(|time| time / (TURNS * PAGES_PER_TURN));
    Ok(json!({
        "cpu_us_over_1_shard": one.as_micros(),
        "cpu_us_over_64_shards": many.as_micros(),
        "ratio": many.div_duration_f64(one),
    }))
}

fn fill(requests: &mut Requests, name: &str) -> Result<()> {
    let path = format!("/v1/namespaces/{name}/txn?encoding=utf8");
    let put = |number| json!({ "op": "put", "key": key(number), "value": "x".repeat(VALUE_LEN) });
    for first in (0..KEYS).step_by(KEYS_PER_WRITE) {
        let body = json!({ "then": Vec::from_iter((first..first + KEYS_PER_WRITE).map(put)) });
        until_done(|| requests.post(&path, &body))?;
    }
    Ok(())
}

fn read_page(requests: &mut Requests, name: &str, first: usize) -> Result<()> {
    let path = format!(
        "/v1/namespaces/{name}/kv?limit={PAGE_LEN}&start={}",
        key(first)
    );
    let page: Value = serde_json::from_str(&until_done(|| requests.get(&path))?.body)?;
    let is_whole = (0..PAGE_LEN).all(|at| page["items"][at]["key"] == key(first + at));
    ensure!(is_whole, "{path} returns other keys: {page}");
    Ok(())
}

fn key(number: usize) -> String {
    format!("key-{number:06}")
}
