//! Measures a light client's latency beside heavy work, and the throughput under overload.
//!
//! In each round, every neighbour runs beside the light client, alone, and alone on the baseline.
//! The order of these turns rotates. The light client runs for exactly as long as its neighbour, so
//! idle time does not dilute its percentiles.

mod work;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::ValueEnum;
use ringwood_bench_report::cluster::RINGWOOD;
use ringwood_bench_report::neighbours::{Light, Overload, Rate, Row, Run};
use ringwood_bench_report::{commit, machine, number};

use self::work::Site;
use super::generator::Pace;
use super::requests::{BATCH_KEYS, Operation};
use super::rounds::Rounds;
use super::{MAIN_NODES, light};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Another build of Ringwood, on which each neighbour runs alone.
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// The neighbours to run. By default, all run.
    #[arg(long, value_delimiter = ',')]
    neighbours: Vec<Neighbour>,
    #[command(flatten)]
    rounds: Rounds,
    /// Start no further round that would probably end after this many seconds. The overloads follow the rounds.
    #[arg(long, default_value_t = 360)]
    time_limit: u64,
    /// The number of keys, each with 1 KiB. It determines how long a backup, restore or rebuild takes.
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u64).range(BATCH_KEYS..))]
    keys: u64,
    /// The number of connections of `puts`. `overload` uses four times as many.
    #[arg(long, default_value = "900")]
    connections: NonZeroUsize,
    /// The number of members in the result of `zunionstore`.
    #[arg(long, default_value = "80000")]
    members: NonZeroUsize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Neighbour {
    /// 16 clients read pages of 1,000 entries.
    Scans,
    /// Many connections put random keys.
    Puts,
    /// One client streams a single value for the whole duration.
    Upload,
    /// One Redis client repeats a large `ZUNIONSTORE`.
    Zunionstore,
    /// A full backup to a directory.
    Backup,
    /// A restore into a new namespace.
    Restore,
    /// A node starts with an empty disk.
    Rebuild,
    /// Puts at three times the peak rate, without the light client.
    Overload,
}

impl Neighbour {
    fn row(self) -> Row {
        let unit = match self {
            Self::Scans | Self::Upload => "MiB/s",
            Self::Zunionstore => "commands/s",
            _ => "keys/s",
        };
        Row {
            name: format!("{self:?}").to_lowercase(),
            unit: unit.into(),
            ..Row::default()
        }
    }
}

/// Runs the benchmark. Prints progress on standard error, and the results on standard output.
pub(crate) fn measure(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<()> {
    let began = Instant::now();
    let start = |name, binary| Site::start(arguments, name, binary, directory);
    let mut site = start(RINGWOOD, binary)?;
    let old = arguments.baseline.as_deref();
    let mut baseline = old.map(|binary| start("baseline", binary)).transpose()?;
    let mut neighbours = Neighbour::value_variants().to_vec();
    neighbours.retain(|&one| one != Neighbour::Overload && arguments.runs(one));
    let duration = arguments.rounds.duration();
    let mut run = Run {
        commit: commit(),
        machine: machine(),
        versions: [binary]
            .into_iter()
            .chain(old)
            .filter_map(super::version)
            .collect(),
        conditions: format!(
            "of {} s, with {} keys, {} connections that put and {} members in the union",
            duration.as_secs(),
            arguments.keys,
            arguments.connections,
            arguments.members
        ),
        neighbours: neighbours.iter().map(|one| one.row()).collect(),
        ..Run::default()
    };
    for round in 0..arguments.rounds.count.get() {
        let round_began = Instant::now();
        site.system.cpu_time_at_rest()?;
        let (light, ()) = light::beside(&site.system, MAIN_NODES, || thread::sleep(duration))?;
        run.rest.push(light);
        for (&neighbour, row) in neighbours.iter().zip(&mut run.neighbours) {
            for number in round..round + 3 {
                let (site, rates, light) = match (number % 3, &mut baseline) {
                    (0, _) => (&mut site, &mut row.alone, None),
                    (1, _) => (&mut site, &mut row.beside, Some(&mut row.light)),
                    (_, Some(baseline)) => (baseline, &mut row.baseline, None),
                    (_, None) => continue,
                };
                let name = format!("{} on {}", row.name, site.system);
                eprint!("{:.0?}, round {}, {name}: ", began.elapsed(), round + 1);
                rates.push(turn(site, neighbour, light).context(name)?);
            }
        }

        let next_end = began.elapsed() + round_began.elapsed().mul_f64(1.1);
        if next_end > Duration::from_secs(arguments.time_limit) {
            break;
        }
    }
    // The overloads run last, because their overwrites would slow the scans of only one cluster.
    if arguments.runs(Neighbour::Overload) {
        for _ in 0..run.rest.len() {
            run.overload
                .push(overload(&site, arguments).context("overload")?);
        }
    }
    arguments.rounds.report(&run)
}

impl Arguments {
    fn runs(&self, neighbour: Neighbour) -> bool {
        self.neighbours.is_empty() || self.neighbours.contains(&neighbour)
    }
}

/// Runs a neighbour once. With `light`, the light client runs beside it and adds its result there.
fn turn(site: &mut Site<'_>, neighbour: Neighbour, light: Option<&mut Vec<Light>>) -> Result<Rate> {
    site.prepare(neighbour)?;
    let rate = match light {
        Some(rounds) => {
            // Clients avoid the node that has just lost its disk.
            let nodes = MAIN_NODES - usize::from(neighbour == Neighbour::Rebuild);
            let (light, rate) = light::beside(&site.system, nodes, || site.run(neighbour))?;
            eprint!(
                "p99 {} ms, ",
                light.map(|one| number(one.p99_ms)).join(" and ")
            );
            rounds.push(light);
            rate?
        }
        None => site.run(neighbour)?,
    };
    eprintln!("{}/s", number(rate.per_second));
    site.clean_up(neighbour)?;
    Ok(rate)
}

/// Finds the peak rate of puts with few and with many connections, and then offers three times that.
fn overload(site: &Site<'_>, arguments: &Arguments) -> Result<Overload> {
    let (duration, connections) = (arguments.rounds.duration(), arguments.connections.get());
    let puts = |connections, pace| {
        site.system.cpu_time_at_rest()?;
        site.load(Operation::Put, connections, pace)
    };
    let closed = |connections| puts(connections, Pace::Saturate(duration)).map(|one| one.rate());
    let peak = closed(connections.div_ceil(10))?.max(closed(connections)?);
    let tally = puts(4 * connections, Pace::Overload(3.0 * peak, duration))?;
    Ok(Overload {
        peak,
        sent: (tally.latencies.len() as f64 + tally.failed as f64) / duration.as_secs_f64(),
        succeeded: tally.rate(),
    })
}
