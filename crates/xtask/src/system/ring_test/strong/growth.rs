//! The growth test: a namespace splits from 1 to 16 shards while its cluster grows from three to six
//! nodes, once by hash and once by range.
//!
//! Each of four rounds splits every shard. A node is killed during the second and the third. The
//! clients of the strong test work throughout, and so do these:
//!
//! - `probe` times writes to all shards, and repeats earlier ones with their idempotency keys.
//! - `backups` takes one backup after another, and finally restores some.
//! - `locks` and `queue` use a lock and a Redis queue, in the run by hash. Only that run has scripts.
//!
//! A wrong result fails the test. The pause, the balance and the cost of `pages` are only reported.

mod backups;
mod locks;
mod old_client;
mod pages;
mod probe;
mod queue;
mod shards;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::ValueEnum;
use fastrand::Rng;
use serde_json::{Value, json};

use super::super::nodes::Nodes;
use super::NAME;
use super::clients::{Clients, Step};
use super::redis::Listeners;
use super::scripts::Scripts;
use crate::{binary, process};

use backups::Backups;
use locks::Lock;
use probe::Probe;
use queue::Queue;
use shards::Round;

const FOUNDERS: u16 = 3;
/// Whether a node is killed, for each round of splits. A node joins between the rounds.
const KILLS: [bool; 4] = [false, true, true, false];
/// How long the clients work before the first round, which shows their latency without a split.
const BASELINE: Duration = Duration::from_secs(3);

/// Options of `cargo xtask growth-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Run only this part.
    #[arg(long)]
    only: Option<Part>,
    /// Only check the results. Do not wait for the balance, and do not compare pages.
    #[arg(long, conflicts_with = "only")]
    short: bool,
    /// Also run the client commands of this earlier `ringwood` binary on the split namespace.
    #[arg(long)]
    old_binary: Option<PathBuf>,
    /// Seed for the choice of faults and requests. Their timing is not reproducible.
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    binary: binary::Choice,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Grow a namespace that is partitioned by hash.
    Hash,
    /// Grow a namespace that is partitioned by range.
    Range,
    /// Compare the CPU time of a scan page over 64 range shards and over one.
    Pages,
}

/// Runs each part on a new cluster, and prints its figures as JSON.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = arguments.binary.path(root)?;
    let seed = (arguments.seed).unwrap_or_else(|| u64::from(std::process::id()));
    let is_wanted = |part: &&Part| match arguments.only {
        Some(only) => only == **part,
        None => !arguments.short || **part != Part::Pages,
    };
    for &part in Part::value_variants().iter().filter(is_wanted) {
        let directory = tempfile::Builder::new().disable_cleanup(true).tempdir()?;
        let directory = directory.path();
        eprintln!(
            "growth test: {part:?}, seed {seed}, in {}",
            directory.display()
        );
        let mut nodes = Nodes::start_demo(
            &binary,
            directory,
            FOUNDERS,
            &["--resp", "--partitions", "64"],
        )?;
        nodes.urls().until_whole()?;
        let figures = match part {
            Part::Pages => pages::compare(&nodes, Rng::with_seed(seed))?,
            Part::Hash | Part::Range => trial(&mut nodes, directory, part, seed, arguments.short)?,
        };
        println!("{:#}", json!({ format!("{part:?}"): figures }));
        if let Some(old) = arguments
            .old_binary
            .as_ref()
            .filter(|_| part != Part::Pages)
        {
            old_client::check(old, &nodes.urls().get()[0], directory, part == Part::Hash)?;
        }
        nodes.stop()?;
        process::check_no_panic(directory)?;
        // Clean up only on success, so that a failed run can be inspected.
        std::fs::remove_dir_all(directory)?;
    }
    Ok(())
}

fn trial(
    nodes: &mut Nodes,
    directory: &Path,
    part: Part,
    seed: u64,
    is_short: bool,
) -> Result<Value> {
    let (urls, is_hashed) = (nodes.urls().clone(), part == Part::Hash);
    shards::create_namespace(&urls, NAME, if is_hashed { "hash" } else { "range" })?;
    let mut seeds = Rng::with_seed(seed);
    let mut draw = || seeds.fork();
    let mut clients = Clients::open(&urls, seed, 2, &probe::keys())?;
    let mut probe = Probe::new(&urls, draw());
    let target = directory.join("backups");
    std::fs::create_dir(&target)?;
    let mut backups = Backups::new(&urls, &target);
    let (lock, queue) = (Lock::default(), Queue::new(Listeners(urls.clone())));
    let scripts = Scripts::new(Listeners(urls.clone()));

    let mut steps: Vec<Step<'_>> = vec![Box::new(|| probe.step()), Box::new(|| backups.step())];
    if is_hashed {
        steps.extend([lock.contender(&urls, draw()), lock.contender(&urls, draw())]);
        steps.extend([queue.producer(draw()), queue.consumer(draw())]);
        steps.extend(scripts.clients(draw()));
    }
    let began = Instant::now();
    let rounds = clients.work_during(steps, |has_failed| grow(nodes, draw(), has_failed))?;
    urls.until_whole()?;

    let describe = |(time, has_kill): (&Range<Instant>, bool)| {
        json!({
            "has_kill": has_kill,
            "ms": (time.end - time.start).as_millis(),
            "longest_write_ms": probe.longest_write(time).as_millis(),
        })
    };
    let mut figures = json!({
        "longest_write_before_ms": probe.longest_write(&(began..began + BASELINE)).as_millis(),
        "rounds": Vec::from_iter(rounds.iter().zip(KILLS).map(describe)),
    });
    if !is_short {
        figures["balance"] = shards::balance(nodes, NAME)?;
    }
    if is_hashed {
        figures["locks"] = lock.check()?.into();
        figures["jobs"] = queue.check()?.into();
        figures["scripts"] = scripts.check()?;
    }
    figures["replays"] = probe.replays.into();
    figures["backups"] = backups.restore(&rounds, &mut probe.history)?;
    figures["clients"] = clients.check(probe.history)?;
    Ok(figures)
}

/// Adds the nodes and runs the rounds of splits. Returns the time of each round.
fn grow(
    nodes: &mut Nodes,
    mut draw: Rng,
    has_failed: &dyn Fn() -> bool,
) -> Result<Vec<Range<Instant>>> {
    thread::sleep(BASELINE);
    let mut rounds = Vec::new();
    for has_kill in KILLS {
        ensure!(!has_failed(), "a client has found a violation");
        if !rounds.is_empty() {
            nodes.change(&["add"])?;
        }
        if !has_kill {
            nodes.urls().until_whole()?;
        }
        let began = Instant::now();
        let round = Round::begin(nodes.urls(), NAME)?;
        if has_kill {
            let victims = shards::busy_leaders(nodes.urls(), NAME)?;
            let victims = if victims.is_empty() {
                nodes.names()
            } else {
                &victims
            };
            let victim = &victims[draw.usize(..victims.len())];
            thread::sleep(Duration::from_millis(draw.u64(..100)));
            nodes.order(&["kill", victim])?;
            thread::sleep(Duration::from_millis(draw.u64(..3000)));
            nodes.order(&["restart", victim])?;
        }
        let shards = 2 << rounds.len();
        round.finish(shards)?;
        rounds.push(began..Instant::now());
        eprintln!("{shards} shards on {} nodes", nodes.names().len());
    }
    Ok(rounds)
}
