//! Measures the performance targets of a cluster, for builds of Ringwood beside etcd and Valkey.
//!
//! All clusters run for the whole benchmark, but only one is under load at a time. Each round runs
//! every load on every cluster, and rotates the order of the clusters. A change in the machine's
//! speed therefore affects all systems alike.
//!
//! `system` prepares a cluster, `requests` generates a load, and `generator` sends it over
//! `connection`s. `swap` encodes the compare-and-set load. `clients` uses the same parts to compare
//! client protocols. The targets themselves are in `ringwood_bench_report::cluster`.

pub(crate) mod clients;
mod connection;
mod generator;
mod requests;
pub(crate) mod security;
mod swap;
mod system;
mod tls;

use std::collections::BTreeMap;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use ringwood_bench_report::cluster::{ETCD, RINGWOOD, Row, Run, Sample, StrongRun, VALKEY};
use ringwood_bench_report::{Results, keep, machine};

use self::generator::Pace;
use self::requests::{BATCH_KEYS, Operation, Requests};
use self::system::System;
use crate::cluster::Program;

/// The size of the clusters of etcd and Valkey, and of the cluster that most targets refer to.
const MAIN_NODES: usize = 3;
const PAGE_CONNECTIONS: usize = 6;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Another build of Ringwood to measure. May be repeated; relative targets use the first.
    #[arg(long)]
    baseline: Vec<PathBuf>,
    /// The loads to run.
    #[arg(long, value_delimiter = ',')]
    #[arg(default_value = "put,get,half-put,half-get,batch,page,group-page")]
    loads: Vec<Load>,
    /// Run every load on Ringwood clusters of these sizes. By default, `put` and `get` run on 1, 3
    /// and 6 nodes, `strong-put` on 1 and 3, and the other loads on 3.
    #[arg(long, value_delimiter = ',')]
    nodes: Vec<NonZeroUsize>,
    /// Measure neither etcd nor Valkey.
    #[arg(long)]
    only_ringwood: bool,
    /// The number of rounds. Each round runs every load on every cluster.
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
    /// The duration of one load on one cluster.
    #[arg(long, default_value = "3")]
    seconds: NonZeroU64,
    /// The number of connections for puts and gets, over all nodes.
    #[arg(long, default_value = "60")]
    connections: NonZeroUsize,
    /// The number of keys. Each has a value of 1 KiB.
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u64).range(BATCH_KEYS..))]
    keys: u64,
    /// The number of shards of the strong namespace.
    #[arg(long, default_value_t = 1)]
    shards: u32,
    /// The etcd program.
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// The Valkey program.
    #[arg(long, default_value = "valkey-server")]
    valkey: PathBuf,
    /// Record the results in `benchmarks/` below this directory. By default they are only printed.
    #[arg(long)]
    docs: Option<PathBuf>,
}

/// The loads, in the order in which a round runs them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Load {
    /// Puts of random keys, at saturation.
    Put,
    /// Gets of random keys, at saturation.
    Get,
    /// Puts in an open loop, at half the rate that `put` reached in the same round.
    HalfPut,
    /// Gets in an open loop, at half the rate that `get` reached in the same round.
    HalfGet,
    /// Puts of a single key, at saturation.
    HotPut,
    /// Gets of a single key, at saturation.
    HotGet,
    /// Batches of 1,000 puts from one client. Rate and CPU time are per key.
    Batch,
    /// First pages of 100 entries of a whole namespace, from six clients.
    Page,
    /// First pages of 100 entries of one routing group, from six clients.
    GroupPage,
    /// Puts of random keys in a strong namespace, at saturation.
    StrongPut,
    /// Linearizable gets of random keys in a strong namespace, at saturation.
    StrongGet,
    /// Conditional puts in a strong namespace, at saturation. Each connection has its own key.
    CompareAndSet,
}

impl Load {
    fn name(self) -> String {
        let value = self.to_possible_value().expect("no load is hidden");
        value.get_name().into()
    }

    fn operation(self) -> Operation {
        match self {
            Self::Put | Self::HalfPut | Self::HotPut => Operation::Put,
            Self::Get | Self::HalfGet | Self::HotGet => Operation::Get,
            Self::Batch => Operation::Batch,
            Self::Page => Operation::Page,
            Self::GroupPage => Operation::GroupPage,
            Self::StrongPut => Operation::StrongPut,
            Self::StrongGet => Operation::StrongGet,
            Self::CompareAndSet => Operation::CompareAndSet,
        }
    }

    /// For an open loop, returns the load that determines its rate.
    fn saturating(self) -> Option<Self> {
        match self {
            Self::HalfPut => Some(Self::Put),
            Self::HalfGet => Some(Self::Get),
            _ => None,
        }
    }
}

/// Runs the benchmark. Prints progress on standard error, and the results on standard output.
pub(crate) fn measure(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<()> {
    let mut builds = vec![(RINGWOOD.to_owned(), binary)];
    for baseline in &arguments.baseline {
        let name = baseline.file_name().context("a baseline must be a file")?;
        let name = name.to_string_lossy().into_owned();
        ensure!(
            builds.iter().all(|build| build.0 != name),
            "two builds are named {name}"
        );
        builds.push((name, baseline));
    }
    let systems = arguments.start(&builds, directory)?;
    let mut samples = BTreeMap::<(Load, usize), Vec<Sample>>::new();
    for round in 0..arguments.rounds.get() {
        for load in arguments.loads() {
            for turn in 0..systems.len() {
                let at = (round + turn) % systems.len();
                let system = &systems[at];
                if arguments.runs(load, system.cluster.program(), system.nodes) {
                    let saturated = load.saturating().map(|load| samples[&(load, at)][round]);
                    let sample = arguments.sample(system, load, round, saturated);
                    let sample = sample.with_context(|| format!("{} on {system}", load.name()))?;
                    samples.entry((load, at)).or_default().push(sample);
                }
            }
        }
    }
    let row = |((load, at), rounds): ((Load, usize), _)| Row {
        load: load.name(),
        system: systems[at].name.clone(),
        nodes: systems[at].nodes,
        rounds,
    };
    let run = Run {
        machine: machine(),
        rounds: arguments.rounds.get(),
        seconds: arguments.seconds.get(),
        connections: arguments.connections.get(),
        keys: arguments.keys,
        builds: builds.into_iter().map(|(name, _)| name).collect(),
        rows: samples.into_iter().map(row).collect(),
    };
    let is_strong = arguments.loads().any(|load| load.operation().is_strong());
    match &arguments.docs {
        Some(docs) if is_strong => keep(docs, &StrongRun(run))?,
        Some(docs) => keep(docs, &run)?,
        None => println!("{}", run.page()),
    }
    Ok(())
}

impl Arguments {
    /// Returns the selected loads and the loads that they depend on, in order.
    fn loads(&self) -> impl Iterator<Item = Load> {
        Load::value_variants().iter().copied().filter(|&load| {
            let needs = |&selected: &Load| selected == load || selected.saturating() == Some(load);
            self.loads.iter().any(needs)
        })
    }

    fn runs(&self, load: Load, program: Program, nodes: usize) -> bool {
        let operation = load.operation();
        if program == Program::Ringwood {
            let is_default = match load {
                Load::Put | Load::Get => true,
                Load::StrongPut => nodes <= MAIN_NODES,
                _ => nodes == MAIN_NODES,
            };
            is_default || !self.nodes.is_empty()
        } else {
            let is_supported = matches!(operation, Operation::Put | Operation::Get)
                || program == Program::Etcd && operation.is_strong();
            is_supported && !self.only_ringwood
        }
    }

    /// Starts and fills every cluster on which a load will run.
    fn start(&self, builds: &[(String, &Path)], directory: &Path) -> Result<Vec<System>> {
        let mut sizes: Vec<_> = self.nodes.iter().map(|nodes| nodes.get()).collect();
        if sizes.is_empty() {
            sizes = vec![1, MAIN_NODES, 6];
        }
        let mut clusters = Vec::new();
        for nodes in sizes {
            for (name, binary) in builds {
                clusters.push((name.as_str(), Program::Ringwood, *binary, nodes));
            }
        }
        clusters.push((ETCD, Program::Etcd, &self.etcd, MAIN_NODES));
        clusters.push((VALKEY, Program::Valkey, &self.valkey, MAIN_NODES));

        let mut systems = Vec::new();
        for (name, program, binary, nodes) in clusters {
            let loads = self.loads().filter(|&load| self.runs(load, program, nodes));
            let loads: Vec<_> = loads.collect();
            if loads.is_empty() {
                continue;
            }
            let system = System::start(name, program, binary, nodes, directory, &[])?;
            system.fill(self.keys)?;
            if loads.contains(&Load::GroupPage) {
                system.fill_groups()?;
            }
            let is_strong = |load: &Load| load.operation().is_strong();
            if program == Program::Ringwood && loads.iter().any(is_strong) {
                system.fill_strong(self.shards, self.keys)?;
            }
            system.cpu_time_at_rest()?;
            systems.push(system);
        }
        Ok(systems)
    }

    /// Runs one load once. An open loop runs at half the rate of `saturated`.
    fn sample(
        &self,
        system: &System,
        load: Load,
        round: usize,
        saturated: Option<Sample>,
    ) -> Result<Sample> {
        let duration = Duration::from_secs(self.seconds.get());
        let pace = saturated.map_or(Pace::Saturate(duration), |saturated| {
            Pace::Fixed(saturated.per_second / 2.0, duration)
        });
        let (connections, keys) = match load {
            Load::Batch => (1, self.keys),
            Load::Page | Load::GroupPage => (PAGE_CONNECTIONS, self.keys),
            Load::HotPut | Load::HotGet => (self.connections.get(), 1),
            _ => (self.connections.get(), self.keys),
        };
        let requests =
            Requests::random(load.operation(), keys, ((round as u64) << 8) | load as u64);

        eprint!("round {}, {}, ", round + 1, load.name());
        system.sample(load.operation().weight(), || {
            generator::run(&system.cluster, connections, requests, pace)
        })
    }
}
