//! The strong test: the faults of the ring test, on a cluster with a strong namespace.
//!
//! Three kinds of clients send their requests to random nodes:
//!
//! - `bank` transfers amounts between accounts in different shards. The total never changes.
//! - `counter` increments one key with compare-and-set. No increment is lost or applied twice.
//! - `watcher` follows all keys, and must see every write once and in order.

mod account;
mod bank;
mod counter;
mod watcher;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::faults::Faults;
use super::nodes::Nodes;
use super::requests::{Counts, Requests};
use crate::draw::Draw;
use crate::{binary, process};

use watcher::Watcher;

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

/// Makes one attempt to write, and returns whether it was committed.
type Act = fn(&mut Requests, &mut Draw) -> Result<bool>;

/// One client that writes.
struct Writer {
    requests: Requests,
    draw: Draw,
    act: Act,
    committed: u64,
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
    let nodes = Nodes::start(&binary, directory.path(), arguments.nodes)?;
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

    let mut seeds = Draw(!seed);
    let mut draw = || Draw(seeds.below(u64::MAX));
    let mut own = Requests::new(urls.clone(), draw());
    let keys = bank::keys().chain([counter::KEY.to_owned()]);
    account::open_all(&mut own, &mut draw(), keys)?;
    let mut watcher = Watcher::start(&mut own, urls.clone(), draw())?;
    let mut spawn = |act: Act| -> Vec<_> {
        let writer = |_| Writer {
            requests: Requests::new(urls.clone(), draw()),
            draw: draw(),
            act,
            committed: 0,
        };
        (0..arguments.clients).map(writer).collect()
    };
    let (mut bank, mut counters) = (spawn(bank::act), spawn(counter::increment));

    let writers = bank.iter_mut().chain(&mut counters);
    let faults = under_load(writers, &mut watcher, |has_failed| {
        let mut faults = Faults::new(&mut nodes, Draw(seed));
        let until = Instant::now() + Duration::from_secs(arguments.seconds);
        while Instant::now() < until && !has_failed() {
            faults.next()?;
        }
        Ok(faults.to_json())
    })?;
    let healed = urls.until_whole()?;

    let committed = |writers: &[Writer]| writers.iter().map(|one| one.committed).sum::<u64>();
    let (transfers, increments) = (committed(&bank), committed(&counters));
    ensure!(transfers > 0 && increments > 0, "no write was committed");
    let (accounts, _) = account::scan(&mut own)?;
    bank::check(&accounts, transfers)?;
    counter::check(&accounts, increments)?;
    let events = watcher.catch_up(&accounts)?;
    nodes.stop()?;

    let mut answers = Counts::default();
    (bank.iter().chain(&counters)).for_each(|one| answers.add(one.requests.counts()));
    Ok(json!({
        "seed": seed,
        "faults": faults,
        "healed_ms": u64::try_from(healed.as_millis())?,
        "transfers": transfers,
        "increments": increments,
        "events": events,
        "answers": answers.to_json(),
    }))
}

/// Runs `disturb` while the clients work. Its argument tells whether a client has found a violation.
fn under_load<'a, T>(
    writers: impl Iterator<Item = &'a mut Writer>,
    watcher: &mut Watcher,
    disturb: impl FnOnce(&dyn Fn() -> bool) -> Result<T>,
) -> Result<T> {
    let ended = AtomicBool::new(false);
    let has_ended = || ended.load(Ordering::Relaxed);
    thread::scope(|scope| {
        let mut threads = vec![scope.spawn(|| watcher.follow(|_| has_ended()))];
        threads.extend(writers.map(|writer| scope.spawn(move || writer.work(has_ended))));
        let disturbed = disturb(&|| threads.iter().any(ScopedJoinHandle::is_finished));
        ended.store(true, Ordering::Relaxed);
        for thread in threads {
            (thread.join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        disturbed
    })
}

impl Writer {
    fn work(&mut self, has_ended: impl Fn() -> bool) -> Result<()> {
        while !has_ended() {
            self.committed += u64::from((self.act)(&mut self.requests, &mut self.draw)?);
            self.requests.check_understood()?;
            thread::sleep(Duration::from_millis(self.draw.below(10)));
        }
        Ok(())
    }
}
