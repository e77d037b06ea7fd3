//! The strong test: the faults of the ring test, on a cluster with a strong namespace.
//!
//! Four kinds of clients send their requests to random nodes:
//!
//! - `bank` transfers amounts between accounts in different shards. The total never changes.
//! - `counter` increments one key with compare-and-set. No increment is lost or applied twice.
//! - `watcher` follows all keys, and must see every write once and in order.
//! - `scripts` runs Redis scripts across the shards, and checks its own history.
//!
//! `clients` runs them, and `history` checks strict serializability. `growth` is a separate test with
//! the same clients.

mod account;
mod bank;
mod clients;
mod counter;
pub(crate) mod growth;
mod history;
mod redis;
mod scripts;
mod watcher;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use fastrand::Rng;
use serde_json::{Value, json};

use super::faults::Faults;
use super::nodes::Nodes;
use crate::{binary, process};

use clients::Clients;
use history::History;
use redis::Listeners;
use scripts::Scripts;

/// The name and the path of the strong namespace.
const NAME: &str = "strong";
const NAMESPACE: &str = "/v1/namespaces/strong";

/// Options of `cargo xtask strong-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Initial number of nodes. Nodes are added and removed during the test.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(4..=20))]
    nodes: u16,
    /// Duration of fault injection, in seconds.
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Number of shards.
    #[arg(long, default_value_t = 8)]
    shards: u16,
    /// Number of clients that transfer, and of clients that increment the counter.
    #[arg(long, default_value_t = 3)]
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
    let seed = (arguments.seed).unwrap_or_else(|| u64::from(std::process::id()));
    eprintln!(
        "strong test: seed {seed}, in {}",
        directory.path().display()
    );
    let nodes = Nodes::start_demo(&binary, directory.path(), arguments.nodes, &["--resp"])?;
    println!("{:#}", trial(nodes, arguments, seed)?);
    process::check_no_panic(directory.path())?;
    // Clean up only on success, so that a failed run can be inspected.
    Ok(std::fs::remove_dir_all(directory.path())?)
}

fn trial(mut nodes: Nodes, arguments: &Arguments, seed: u64) -> Result<Value> {
    let urls = nodes.urls().clone();
    urls.until_whole()?;
    // The history outlasts the test, so the watcher's cursor is never compacted.
    let history = arguments.seconds + 3600;
    let policy =
        json!({ "mode": "strong", "shards": arguments.shards, "history_seconds": history });
    urls.create_namespace(NAME, &policy)?;

    let mut clients = Clients::open(&urls, seed, arguments.clients, &[])?;
    let scripts = Scripts::new(Listeners(urls.clone()));
    let faults = clients.work_during(scripts.clients(Rng::with_seed(seed)), |has_failed| {
        let mut faults = Faults::new(&mut nodes, Rng::with_seed(seed));
        let until = Instant::now() + Duration::from_secs(arguments.seconds);
        while Instant::now() < until && !has_failed() {
            faults.next()?;
        }
        Ok(faults.to_json())
    })?;
    let healed = urls.until_whole()?;
    let mut figures = clients.check(History::default())?;
    figures["scripts"] = scripts.check()?;
    nodes.stop()?;

    figures["seed"] = seed.into();
    figures["faults"] = faults;
    figures["healed_ms"] = u64::try_from(healed.as_millis())?.into();
    Ok(figures)
}
