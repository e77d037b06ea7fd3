//! Measures etcd's protocol: three nodes beside three members of etcd, and one node with much data.
//!
//! Both clusters get the same bytes from the same client, in alternating turns. `calls` has the
//! loads that the generator does not cover, and `large` has the single node.

mod calls;
mod large;

use std::net::SocketAddr;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use ringwood_bench_report::cluster::{ETCD, RINGWOOD, Sample};
use ringwood_bench_report::{machine, number};
use ringwood_testkit::{ports, wait};

use super::generator::{self, Options, Pace};
use super::paired::ratio::{BLOCKS, Ratio, mean};
use super::requests::{Operation, Requests};
use super::system::System;
use super::{MAIN_NODES, version};
use crate::cluster::{Cluster, Program};
use crate::load::PATIENCE;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The etcd program.
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// The loads to run.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "get,list,bulk-list,update,watch,large"
    )]
    loads: Vec<Load>,
    /// The number of keys in each cluster. Each has a value of 1 KiB.
    #[arg(long, default_value = "100000")]
    keys: NonZeroU64,
    /// The number of connections for gets and updates, over all nodes.
    #[arg(long, default_value = "60")]
    connections: NonZeroUsize,
    /// The duration of one turn of gets or updates, in milliseconds.
    #[arg(long, default_value = "1000")]
    turn_ms: NonZeroU64,
    /// The size of the values of `large`, in megabytes.
    #[arg(long, default_value = "10000")]
    megabytes: NonZeroU64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Load {
    /// Linearizable gets of random keys.
    Get,
    /// Lists all keys at one revision in pages of 500, like kubectl. The figures are per key.
    List,
    /// Like `list`, with the pages of 10,000 that fill an API server's cache.
    BulkList,
    /// Conditional updates as Kubernetes sends them. Each connection has its own key.
    Update,
    /// Puts that 1,000 watchers receive. The figures are per delivered event.
    Watch,
    /// The memory and the restart of one node with a budget of 1 GiB.
    Large,
}

/// A cluster, and the addresses at which it serves etcd's protocol.
struct Contender {
    system: System,
    endpoints: Vec<SocketAddr>,
}

/// Runs the benchmark. Prints progress on standard error, and the results on standard output.
pub(crate) fn measure(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<()> {
    println!("{}", machine());
    let mut loads = arguments.loads.clone();
    loads.retain(|&load| load != Load::Large);
    if !loads.is_empty() {
        let name = version(&arguments.etcd).context("cannot run etcd; pass its path as --etcd")?;
        let contenders = [
            start_etcd(&arguments.etcd, directory)?,
            start_ringwood(binary, directory)?,
        ];
        for contender in &contenders {
            calls::fill(&contender.endpoints, arguments.keys.get())?;
        }
        println!("\n| Load | {name}, per second | {RINGWOOD}, per second | Ratio | CPU time, µs |");
        println!("|---|--:|--:|--:|--:|");
        for load in loads {
            arguments.compare(&contenders, load)?;
        }
    }
    if arguments.loads.contains(&Load::Large) {
        large::measure(binary, &directory.join("large"), arguments.megabytes.get())?;
    }
    Ok(())
}

impl Arguments {
    /// Prints the row of one load.
    fn compare(&self, contenders: &[Contender; 2], load: Load) -> Result<()> {
        let mut turns = [[Sample::default(); 2]; BLOCKS];
        for (turn, samples) in turns.iter_mut().enumerate() {
            for side in [turn % 2, 1 - turn % 2] {
                let contender = &contenders[side];
                eprint!("turn {}, {load:?}, ", turn + 1);
                let sample = self.sample(contender, load, turn);
                samples[side] =
                    sample.with_context(|| format!("{load:?} on {}", contender.system))?;
            }
        }
        let rates = |side: usize| turns.map(|samples| samples[side].per_second);
        let cpu_us = |side: usize| number(mean(turns.map(|samples| samples[side].cpu_us)));
        println!(
            "| {load:?} | {} | {} | {} | {} and {} |",
            number(mean(rates(0))),
            number(mean(rates(1))),
            Ratio::of(rates(1), rates(0)),
            cpu_us(0),
            cpu_us(1),
        );
        Ok(())
    }

    fn sample(&self, contender: &Contender, load: Load, turn: usize) -> Result<Sample> {
        let Contender { system, endpoints } = contender;
        let keys = self.keys.get();
        let saturate = |operation: Operation| {
            let requests = Requests::random(operation, keys, turn as u64);
            let pace = Pace::Saturate(Duration::from_millis(self.turn_ms.get()));
            let options = Options {
                etcd: endpoints.as_slice(),
                ..Options::default()
            };
            let connections = self.connections.get();
            system.sample(1, || {
                let tally =
                    generator::run_with(&system.cluster, connections, requests, pace, options)?;
                tally.check()?;
                Ok(tally)
            })
        };
        // The nodes take turns, so that the result does not depend on which node is the leader.
        let endpoint = endpoints[turn % endpoints.len()];
        match load {
            Load::Get => saturate(Operation::StrongGet),
            Load::Update => saturate(Operation::Update),
            Load::List => system.sample(keys, || calls::list(endpoint, keys, 500)),
            Load::BulkList => system.sample(keys, || calls::list(endpoint, keys, 10_000)),
            Load::Watch => {
                let mut streams = calls::open_watches(endpoints)?;
                system.sample(calls::EVENTS, || calls::fan_out(endpoints, &mut streams))
            }
            Load::Large => unreachable!("this load is not paired"),
        }
    }
}

fn start_etcd(binary: &Path, parent: &Path) -> Result<Contender> {
    let system = System::start(ETCD, Program::Etcd, binary, MAIN_NODES, parent, &[])?;
    let endpoints = Vec::from_iter((0..MAIN_NODES).map(|node| system.cluster.address(node)));
    Ok(Contender { system, endpoints })
}

fn start_ringwood(binary: &Path, parent: &Path) -> Result<Contender> {
    let directory = tempfile::tempdir_in(parent)?;
    let addresses = (0..3 * MAIN_NODES).map(|_| ports::free_address());
    let mut addresses = addresses.collect::<Result<Vec<_>>>()?;
    let endpoints = addresses.split_off(2 * MAIN_NODES);
    let mut cluster = Cluster::at(Program::Ringwood, addresses);
    for endpoint in &endpoints {
        let address = endpoint.to_string();
        cluster.spawn_next(
            binary,
            directory.path(),
            &["--etcd-listen", address.as_str()],
        )?;
    }
    cluster.until_whole()?;
    let path = directory.path().to_owned();
    let system = System::adopt(RINGWOOD, MAIN_NODES, cluster, path, Some(directory))?;
    // The first request creates the namespace.
    for &endpoint in &endpoints {
        wait::retry(PATIENCE, Duration::from_millis(200), || {
            calls::exists(endpoint, 0)
        })?;
    }
    Ok(Contender { system, endpoints })
}
