//! The region test: a serving cluster gains a second region, loses the link to it, and heals.
//!
//! Six real processes run behind the proxies of `ringwood demo`, with 80 ms between the regions.
//! Clients in both regions put, delete and read their own keys throughout. The test checks that:
//!
//! - both regions serve at `quorum` during the cut;
//! - a write that needs the other region fails, its error names that region, and its outcome is true;
//! - the reported lag does not understate the length of the cut;
//! - afterwards all six replicas are equal, no acknowledged write is lost and no deleted key returns;
//! - conflicting writes resolve by the policy of their namespace.
//!
//! `client` holds the clients and their model, `conflicts` the keys that both regions write, and
//! `bench` the measurement of latency, lag and WAN traffic.

pub(crate) mod bench;
mod client;
mod conflicts;

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ringwood_testkit::threads::{self, in_parallel};
use serde_json::{Value, json};

use self::client::{Client, Counts};
use super::ring_test::Nodes;
use crate::http::ask;
use crate::{binary, process};

const PATIENCE: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(200);
/// The interval between the writes that need the other region during the cut.
const STRICT_WRITE_INTERVAL: Duration = Duration::from_secs(5);

/// Options of `cargo xtask region-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Duration of the cut, in seconds.
    #[arg(long, default_value_t = 300)]
    cut_seconds: u64,
    /// Number of clients in each region. Each sends up to 25 requests per second.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=64))]
    clients: u64,
    /// Number of partitions. The time to fill the second region grows with it.
    #[arg(long, default_value_t = 256)]
    partitions: u32,
    #[command(flatten)]
    binary: binary::Choice,
}

/// The client URLs of the nodes of one region.
#[derive(Clone, Debug)]
struct Region {
    name: &'static str,
    urls: Vec<String>,
}

/// Runs the test, and prints a line of JSON for each step.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = arguments.binary.path(root)?;
    let directory = tempfile::Builder::new().disable_cleanup(true).tempdir()?;
    eprintln!("region test: in {}", directory.path().display());
    let partitions = format!("--partitions={}", arguments.partitions);
    let options = ["--regions=1", &partitions];
    let mut nodes = Nodes::start_demo(&binary, directory.path(), 3, &options)?;
    nodes.urls().until_whole()?;
    let eu = Region::find(&nodes, "eu")?;
    conflicts::prepare(&eu)?;
    let mut clients = eu.clients(arguments.clients)?;
    step("add region", &mut clients, || {
        nodes.change(&["add-region", "us"]).map(|()| Value::Null)
    })?;
    let regions = [eu, Region::find(&nodes, "us")?];
    clients.extend(regions[1].clients(arguments.clients)?);
    until_shipped(&regions)?;

    let mut strict = regions
        .each_ref()
        .map(|one| Client::new(one, arguments.clients));
    nodes.order(&["cut"])?;
    clients.iter_mut().try_for_each(Client::delete_old_keys)?;
    let duration = Duration::from_secs(arguments.cut_seconds);
    step("cut", &mut clients, || cut(&regions, &mut strict, duration))?;
    step("heal", &mut clients, || {
        nodes.order(&["heal"])?;
        until_shipped(&regions).map(|()| Value::Null)
    })?;

    nodes.urls().until_whole()?;
    clients.extend(strict);
    let keys = in_parallel(&mut clients, |client| client.check(&regions))?;
    conflicts::check(&regions)?;
    let keys: usize = keys.iter().sum();
    println!("{}", json!({ "step": "compare", "keys": keys }));
    nodes.stop()?;
    process::check_no_panic(directory.path())?;
    // Clean up only on success, so that a failed run can be inspected.
    Ok(std::fs::remove_dir_all(directory.path())?)
}

impl Region {
    fn find(nodes: &Nodes, name: &'static str) -> Result<Self> {
        let reply = ask(&nodes.urls().get()[0], "/v1/cluster/nodes")?;
        let rows = reply["nodes"].as_array().context("nodes are listed")?;
        let members = rows.iter().filter(|row| row["region"] == name);
        let addresses = members.filter_map(|row| row["client_address"].as_str());
        let urls = Vec::from_iter(addresses.map(|address| format!("http://{address}")));
        ensure!(!urls.is_empty(), "no node is in {name}: {reply}");
        Ok(Self { name, urls })
    }

    /// Creates the clients of this region, and writes their first keys.
    fn clients(&self, count: u64) -> Result<Vec<Client>> {
        let clients = (0..count).map(|number| Client::new(self, number));
        let mut clients = Vec::from_iter(clients);
        in_parallel(&mut clients, Client::fill)?;
        Ok(clients)
    }

    /// Returns the other region as this one sees it.
    fn view_of_other(&self) -> Result<Value> {
        let rows = ask(&self.urls[0], "/v1/cluster/regions")?;
        let other = (rows.as_array().into_iter().flatten()).find(|row| row["name"] != self.name);
        other.cloned().context("the other region is not listed")
    }
}

/// Runs `action` while the clients work, and checks that each of them was served.
fn step(name: &str, clients: &mut [Client], action: impl FnOnce() -> Result<Value>) -> Result<()> {
    let began = Instant::now();
    let result = threads::during(clients, Client::work, |_| action());
    let (counts, figures) = result.with_context(|| format!("the step {name:?} failed"))?;
    let line = json!({
        "step": name,
        "seconds": began.elapsed().as_secs_f64(),
        "figures": figures,
        "served": Vec::from_iter(counts.iter().map(|one| one.served)),
        "failed": Vec::from_iter(counts.iter().map(|one| one.failures.len())),
    });
    println!("{line}");
    counts.iter().try_for_each(Counts::ensure_served)
}

/// Keeps the link cut for `duration`, and checks what clients and operators see meanwhile.
fn cut(regions: &[Region; 2], strict: &mut [Client], duration: Duration) -> Result<Value> {
    conflicts::write(regions)?;
    let began = Instant::now();
    let first_errors = in_parallel(&mut *strict, Client::write_to_both_regions)?;
    // Once the other region is known to be down, such a write must be refused without an effect.
    let last_errors = loop {
        thread::sleep(STRICT_WRITE_INTERVAL.min(duration.saturating_sub(began.elapsed())));
        let errors = in_parallel(&mut *strict, Client::write_to_both_regions)?;
        let are_refused = errors.iter().all(|one| one["outcome"] == "not_applied");
        if are_refused && began.elapsed() >= duration {
            break errors;
        }
        let is_early = began.elapsed() < duration + PATIENCE;
        ensure!(is_early, "the outcome stays unknown: {errors:?}");
    };
    let mut views = Vec::new();
    for region in regions {
        // Both regions have had an unshipped write since `began`.
        let least = began.elapsed().as_secs_f64() - 1.0;
        let other = region.view_of_other()?;
        let lag = other["reported_lag_seconds"].as_f64().unwrap_or(0.0);
        let name = region.name;
        ensure!(
            lag >= least,
            "{name} understates a lag of {least} s: {other}"
        );
        ensure!(other["nodes_reachable"] == 0, "{name} sees no cut: {other}");
        let states = &ask(&region.urls[0], "/v1/cluster")?["nodes"];
        ensure!(
            states["permanently_failed"] == 0,
            "{name} has declared nodes of the other region permanently failed: {states}"
        );
        views.push(other);
    }
    Ok(json!({ "regions": views, "first_errors": first_errors, "last_errors": last_errors }))
}

/// Waits until each region reaches the other, and knows its lag to be below one second.
fn until_shipped(regions: &[Region]) -> Result<()> {
    let began = Instant::now();
    for region in regions {
        loop {
            let other = region.view_of_other()?;
            let is_current = other["lag_seconds"].as_f64().is_some_and(|lag| lag < 1.0);
            if is_current && other["nodes_reachable"] == other["nodes"] {
                break;
            }
            ensure!(began.elapsed() < PATIENCE, "the region still lags: {other}");
            thread::sleep(POLL);
        }
    }
    Ok(())
}
