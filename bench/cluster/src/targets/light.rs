//! The light client, whose latency shows how much other work disturbs short requests.

use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use ringwood_bench_report::neighbours::{Latency, Light};
use ringwood_testkit::wait;
use serde_json::json;

use super::REBUILT_NODE;
use super::generator::{self, Options, Pace};
use super::requests::{Operation, Requests};
use super::system::System;
use crate::load::PATIENCE;

/// The light client has one namespace in each mode, which is named after the mode.
const MODES: [&str; 2] = ["eventual", "strong"];
/// Requests per second in each mode.
const RATE: f64 = 200.0;
const KEYS: u64 = 200;
const CONNECTIONS: usize = 60;

/// Creates and fills the namespaces of the light client.
pub(super) fn create(system: &System) -> Result<()> {
    for mode in MODES.into_iter().filter(|mode| !system.has_namespace(mode)) {
        system.create_namespace(mode, &json!({ "mode": mode }))?;
    }
    fill(system)
}

/// Writes all keys of the light client, through the nodes that are never rebuilt.
pub(super) fn fill(system: &System) -> Result<()> {
    let (cluster, pace) = (&system.cluster, Pace::Count(KEYS));
    let options = Options {
        nodes: Some(REBUILT_NODE),
        ..Options::default()
    };
    let fill = |mode| {
        let mut requests = Requests::sequential(Operation::Put, KEYS);
        requests.namespace = Some(mode);
        let tally = generator::run_with(cluster, CONNECTIONS, requests, pace, options)?;
        tally
            .first_failure
            .map_or(Ok(()), |failure| bail!("cannot fill {mode}: {failure}"))
    };
    wait::retry(PATIENCE, Duration::from_millis(100), || {
        MODES.into_iter().try_for_each(fill)
    })
}

/// Runs `work` while the light client sends requests to the first `nodes`.
pub(super) fn beside<T>(
    system: &System,
    nodes: usize,
    work: impl FnOnce() -> T,
) -> Result<(Light, T)> {
    let end = OnceLock::new();
    let options = Options {
        nodes: Some(nodes),
        end: Some(&end),
        reconnects: true,
        ..Options::default()
    };
    thread::scope(|scope| {
        let clients = MODES.map(|mode| scope.spawn(move || light_client(system, mode, options)));
        let result = work();
        end.get_or_init(Instant::now);
        let [eventual, strong] = clients.map(|one| one.join().expect("the client does not panic"));
        Ok(([eventual?, strong?], result))
    })
}

fn light_client(system: &System, mode: &'static str, options: Options<'_>) -> Result<Latency> {
    let mut requests = Requests::random(Operation::Get, KEYS, 1);
    (requests.namespace, requests.put_one_in) = (Some(mode), Some(2));
    let pace = Pace::Fixed(RATE, Duration::MAX);
    let tally = generator::run_with(&system.cluster, CONNECTIONS, requests, pace, options)?;
    tally.report_failures()?;
    let succeeded = tally.latencies.len();
    ensure!(
        succeeded > 0,
        "the work ended before the first request; use more data"
    );
    Ok(Latency {
        p50_ms: tally.percentile_ms(50),
        p99_ms: tally.percentile_ms(99),
        succeeded,
        failed: tally.failed,
    })
}
