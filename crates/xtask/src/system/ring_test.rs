//! The ring test: fault injection on a cluster of real processes, with clients that check every
//! response.
//!
//! Nodes are killed, paused, partitioned, wiped, added and removed, while each client sends its
//! requests to random nodes. An acknowledged write must stay readable until it is superseded, and
//! an error must report the true outcome of its write. At the end every key is read with each node
//! down in turn, and all replicas must be equal.
//!
//! - `own` covers keys with a single writer, at every consistency level and with TTLs, batches and
//!   scans. Its models are `history` and `walk`.
//! - `shared` covers keys that all clients write. Its models are `elements` and `sum`.
//!
//! `upgrade` and `strong` are separate tests that use the same clients or the same faults.

mod client;
mod clock;
mod cluster;
mod elements;
mod faults;
mod history;
mod nodes;
mod own;
mod requests;
mod shared;
pub(crate) mod strong;
mod sum;
pub(crate) mod upgrade;
mod walk;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use fastrand::Rng;
use ringwood_testkit::threads;
use serde_json::{Value, json};

use client::Client;
pub(crate) use cluster::{Urls, are_equal};
use faults::Faults;
pub(crate) use nodes::Nodes;
use requests::Counts;
use shared::Shared;

use crate::binary;

/// Options of `cargo xtask ring-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Initial number of nodes. Nodes are added and removed during the test.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(4..=20))]
    nodes: u16,
    /// Duration of fault injection, in seconds.
    #[arg(long, default_value_t = 120)]
    seconds: u64,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 8)]
    clients: u64,
    /// Seed for the choice of faults and requests. Their timing is not reproducible.
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    binary: binary::Choice,
}

/// Runs the test, and prints its figures as JSON.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = arguments.binary.path(root)?;
    let directory = tempfile::Builder::new().disable_cleanup(true).tempdir()?;
    let seed = arguments
        .seed
        .unwrap_or_else(|| u64::from(std::process::id()));
    eprintln!("ring test: seed {seed}, in {}", directory.path().display());
    let nodes = Nodes::start(&binary, directory.path(), arguments.nodes)?;
    let figures = trial(nodes, arguments, seed)?;
    println!("{figures:#}");
    // Clean up only on success, so that a failed run can be inspected.
    std::fs::remove_dir_all(directory.path())?;
    Ok(())
}

fn trial(mut nodes: Nodes, arguments: &Arguments, seed: u64) -> Result<Value> {
    let formed = nodes.urls().until_whole()?;
    let shared = Shared::default();
    let mut clients: Vec<_> = (0..arguments.clients)
        .map(|number| Client::new(number, nodes.urls(), &shared, seed))
        .collect();
    let broken = under_load(&mut clients, |has_failed| {
        let mut faults = Faults::new(&mut nodes, Rng::with_seed(seed));
        let until = Instant::now() + Duration::from_secs(arguments.seconds);
        while Instant::now() < until && !has_failed() {
            faults.next()?;
        }
        Ok(faults.to_json())
    })?;
    let healed = nodes.urls().until_whole()?;
    clients.iter_mut().try_for_each(Client::check_levels)?;
    let checked = check_without_each(&nodes, &mut clients)?;
    check_replicas(nodes.urls(), &clients)?;
    nodes.stop()?;
    Ok(json!({
        "seed": seed,
        "formed_ms": u64::try_from(formed.as_millis())?,
        "faults": broken,
        "healed_ms": u64::try_from(healed.as_millis())?,
        "answers": total_counts(&clients).to_json(),
        "keys_checked": checked,
    }))
}

/// Reads every key with each node down in turn, and returns the number of reads.
fn check_without_each(nodes: &Nodes, clients: &mut [Client<'_>]) -> Result<usize> {
    let mut checked = 0;
    for node in nodes.names() {
        checked += nodes.without(node, || {
            clients.iter_mut().map(Client::check).sum::<Result<usize>>()
        })?;
    }
    ensure!(checked > 0, "nothing was checked");
    Ok(checked)
}

/// Runs `disturb` while the clients work. Its argument tells whether a client has found a violation.
fn under_load<T>(
    clients: &mut [Client<'_>],
    disturb: impl FnOnce(&dyn Fn() -> bool) -> Result<T>,
) -> Result<T> {
    Ok(threads::during(clients, |client, ended| client.work(ended), disturb)?.1)
}

/// Waits until the replicas of every key that the clients used are equal.
fn check_replicas(urls: &Urls, clients: &[Client<'_>]) -> Result<()> {
    for name in clients.iter().flat_map(Client::names) {
        urls.until_equal("default", &name)?;
    }
    for (namespace, name) in Shared::names() {
        urls.until_equal(namespace, &name)?;
    }
    Ok(())
}

fn total_counts(clients: &[Client<'_>]) -> Counts {
    let mut counts = Counts::default();
    for client in clients {
        counts.add(client.counts());
    }
    counts
}
