//! A scale model of a node with a terabyte, eight cores and a memory budget of 22 GiB.
//!
//! One server gets the same memory for each key as that node, and otherwise its default settings.
//! After the load, its tables stay out of the page cache. For gets and the mix, the server has one
//! core and the generator has another.
//!
//! `server` starts the server and stores its data, `figures` formats the rows, and `latencies` records
//! the responses.

mod figures;
mod latencies;
mod server;

use std::cell::Cell;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::thread::sleep;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{ValueEnum, value_parser};
use ringwood_bench_report::machine;

use self::figures::{HEADER, Row, Usage};
use self::latencies::Latencies;
use self::server::{Cores, Kind, NAMESPACE, Server};
use super::generator::{Generator, Options, Pace};
use super::requests::{self, HALVED_LEN, Operation, Requests};
use super::{cold, cpu};
use crate::load;
use crate::workload::shuffled;

const PHASES: &str = "\
Phases run in the given order, and may repeat. S is a number of seconds.
  load         Stores all keys in random order, in batches, on all cores. A kept store skips it.
  rest=S       Waits until the server is idle, for at most S.
  pages=S      Reads pages of 100 entries, one at a time. Only for HTTP.
  overwrite=S  Overwrites --overwrite-percent of the keys, in batches, on all cores, for at most S.
  gets=S       Sends gets at full speed, on one core. It also warms the cache after a start.
  peak=S       Sends 80 % gets and 20 % puts at full speed, on one core.
  open=S       Sends that mix with pages in an open loop, on one core, for S at each of --rates.
The server restarts whenever its number of cores changes.";

const CLOSED_CONNECTIONS: usize = 60;
const OPEN_CONNECTIONS: usize = 384;
const PUT_ONE_IN: u64 = 5;
/// The number of rows that the overwrites are divided into.
const OVERWRITE_ROWS: u64 = 6;
/// The most overwrites between two checks of the time limit.
const OVERWRITE_STEP: u64 = 200_000;

#[derive(clap::Args)]
#[command(after_help = PHASES)]
pub(crate) struct Arguments {
    /// The number of values of 1 KB, which compress to half.
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u64).range(1000..=100_000_000))]
    keys: u64,
    /// The servers to measure, one after another. The default is `http`, and `kvrocks` with --kvrocks.
    #[arg(long, value_delimiter = ',')]
    servers: Vec<Kind>,
    /// The binary of Kvrocks.
    #[arg(long, value_parser = cold::existing, required_if_eq("servers", "kvrocks"))]
    kvrocks: Option<PathBuf>,
    /// The phases and their durations.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "load,rest=120,pages=5,overwrite=300,rest=120,gets=10,peak=20,open=60"
    )]
    phases: Vec<Phase>,
    /// The rates of `open`: requests per second, or percentages of the rate of the last `peak`.
    #[arg(long, value_delimiter = ',', default_value = "33%,67%")]
    rates: Vec<Rate>,
    /// One in this many requests of `open` is a page, if the server uses HTTP. 0 sends none.
    #[arg(long, default_value_t = 200)]
    page_one_in: u64,
    /// The number of puts of `overwrite`, as a percentage of the keys.
    #[arg(long, default_value = "30")]
    overwrite_percent: NonZeroU64,
    /// The number of connections that send batches.
    #[arg(long, default_value = "4")]
    batch_connections: NonZeroUsize,
    /// The server's memory, in MiB. The default is 22 GiB for a billion keys, and at least 64 MiB.
    #[arg(long)]
    memory_mib: Option<u64>,
    /// A setting of Ringwood, as KEY=VALUE. May be repeated.
    #[arg(long = "set")]
    settings: Vec<String>,
    /// Keep each server's data in this directory, and reuse the data that an earlier run has loaded.
    #[arg(long)]
    keep: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Work {
    Load,
    Rest,
    Pages,
    Overwrite,
    Gets,
    Peak,
    Open,
}

#[derive(Clone, Copy)]
struct Phase {
    work: Work,
    time: Duration,
}

impl FromStr for Phase {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (name, seconds) = text.split_once('=').unzip();
        let work = Work::from_str(name.unwrap_or(text), false).map_err(|error| anyhow!(error))?;
        let seconds = match (work, seconds) {
            (Work::Load, None) => 0,
            (Work::Load, Some(_)) => bail!("`load` takes no duration"),
            (_, None) => bail!("this phase needs a duration, such as `{text}=10`"),
            (_, Some(seconds)) => seconds.parse::<NonZeroU64>()?.get(),
        };
        let time = Duration::from_secs(seconds);
        Ok(Self { work, time })
    }
}

#[derive(Clone, Copy)]
enum Rate {
    PerSecond(f64),
    ShareOfPeak(f64),
}

impl FromStr for Rate {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let number = text.trim_end_matches('%').parse::<NonZeroU64>()?.get() as f64;
        Ok(if text.ends_with('%') {
            Self::ShareOfPeak(number / 100.0)
        } else {
            Self::PerSecond(number)
        })
    }
}

/// Prints the rows of each phase as soon as they are measured.
pub(crate) fn measure(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<()> {
    arguments.check_rates()?;
    let mut kinds = arguments.servers.clone();
    if kinds.is_empty() {
        kinds.push(Kind::Http);
        kinds.extend(arguments.kvrocks.as_ref().map(|_| Kind::Kvrocks));
    }
    let memory_mib = arguments.memory_mib();
    let title = format!("{} keys, {memory_mib} MiB of memory", arguments.keys);
    println!("{}\n{title}\n\n{HEADER}", machine());
    for kind in kinds {
        // The data of one server is removed before the next one is loaded.
        let temporary = tempfile::tempdir_in(directory)?;
        let parent = arguments.keep.as_deref().unwrap_or(temporary.path());
        let mut run = Run {
            arguments,
            server: Server::prepare(arguments, kind, binary, parent)?,
            peak: Cell::new(0.0),
            // A kept store must not get the keys of an earlier run again.
            seed: Cell::new(UNIX_EPOCH.elapsed()?.as_secs()),
        };
        for &phase in &arguments.phases {
            run.phase(phase)?;
        }
        run.server.stop()?;
    }
    Ok(())
}

impl Arguments {
    fn memory_mib(&self) -> u64 {
        let share = self.keys * (22 << 10) / 1_000_000_000;
        self.memory_mib.unwrap_or(share.max(64))
    }

    fn check_rates(&self) -> Result<()> {
        let is_share = |rate: &Rate| matches!(rate, Rate::ShareOfPeak(_));
        let works = self.phases.iter().map(|phase| phase.work);
        let mut before_peak = works.take_while(|&work| work != Work::Peak);
        ensure!(
            !(self.rates.iter().any(is_share) && before_peak.any(|work| work == Work::Open)),
            "a percentage in --rates needs the phase `peak` before `open`"
        );
        Ok(())
    }
}

/// The phases on one server.
struct Run<'a> {
    arguments: &'a Arguments,
    server: Server,
    /// The rate of the last `peak`, in requests per second.
    peak: Cell<f64>,
    seed: Cell<u64>,
}

impl Run<'_> {
    fn phase(&mut self, Phase { work, time }: Phase) -> Result<()> {
        ensure!(
            work == Work::Load || self.server.is_loaded(),
            "the server has no data; start with the phase `load`"
        );
        let cores = match work {
            Work::Load if self.server.is_loaded() => return Ok(()),
            Work::Pages if self.server.kind != Kind::Http => return Ok(()),
            Work::Load | Work::Overwrite => Cores::All,
            Work::Rest | Work::Pages => self.server.cores().unwrap_or(Cores::All),
            Work::Gets | Work::Peak | Work::Open => Cores::One,
        };
        self.server.run_on(cores)?;
        let saturate = |name, requests| self.send(name, requests, Pace::Saturate(time));
        let run = || match work {
            Work::Load => self.load(),
            Work::Rest => self.rest(time),
            Work::Pages => saturate("pages", self.requests(Operation::Page)).map(drop),
            Work::Overwrite => self.overwrite(time),
            Work::Gets => saturate("gets", self.requests(Operation::Get)).map(drop),
            Work::Peak => saturate("peak", self.mix()).map(|rate| self.peak.set(rate)),
            Work::Open => self.open_loops(time),
        };
        match work {
            Work::Load => run(),
            _ => self.server.while_evicting(run),
        }
    }

    fn load(&self) -> Result<()> {
        let keys = self.arguments.keys;
        let before = Usage::at_start(&self.server)?;
        self.server.store(keys, |number| shuffled(number, keys))?;
        self.print(Row::puts("load", keys), &before)?;
        self.server.record_load()
    }

    fn rest(&self, limit: Duration) -> Result<()> {
        const INTERVAL: Duration = Duration::from_secs(1);
        let before = Usage::at_start(&self.server)?;
        let pid = self.server.pid()?;
        let began = Instant::now();
        while began.elapsed() < limit {
            let cpu = cpu::of_process(pid)?;
            sleep(INTERVAL);
            if cpu::of_process(pid)? - cpu < INTERVAL / 20 {
                break;
            }
        }
        self.print(Row::puts("rest", 0), &before)
    }

    /// Prints several rows, whose bytes per put agree in a steady state, and one for their second half.
    fn overwrite(&self, limit: Duration) -> Result<()> {
        let keys = self.arguments.keys;
        let total = keys * self.arguments.overwrite_percent.get() / 100;
        let began = Instant::now();
        let mut starts = Vec::new();
        let mut done = 0;
        for row in 1..=OVERWRITE_ROWS {
            // The peak memory is reset only once, so the last row has that of the whole phase.
            let before = match row {
                1 => Usage::at_start(&self.server)?,
                _ => Usage::of(&self.server)?,
            };
            let first = done;
            let end = total * row / OVERWRITE_ROWS;
            while done < end && began.elapsed() < limit {
                let count = (end - done).min(OVERWRITE_STEP);
                let seed = self.next_seed();
                let key = |number| load::next(seed.wrapping_add(number)) % keys;
                self.server.store(count, key)?;
                done += count;
            }
            if done > first {
                let name = format!("overwrite to {:.0} %", 100.0 * done as f64 / keys as f64);
                self.print(Row::puts(&name, done - first), &before)?;
                starts.push((first, before));
            }
        }
        let (first, before) = starts.get(starts.len() / 2).context("no overwrites")?;
        self.print(Row::puts("overwrite, second half", done - first), before)
    }

    fn open_loops(&self, time: Duration) -> Result<()> {
        for rate in &self.arguments.rates {
            let rate = match *rate {
                Rate::PerSecond(rate) => rate,
                Rate::ShareOfPeak(share) => share * self.peak.get(),
            };
            let mut requests = self.mix();
            requests.page_one_in = Some(self.arguments.page_one_in)
                .filter(|&period| period > 0 && self.server.kind == Kind::Http);
            let name = format!("open at {rate:.0}");
            self.send(&name, requests, Pace::Overload(rate, time))?;
        }
        Ok(())
    }

    /// Sends single requests, and prints their row. Returns the successful requests per second.
    fn send(&self, name: &str, mut requests: Requests, pace: Pace) -> Result<f64> {
        let (connections, mut latencies) = match pace {
            Pace::Overload(rate, time) => (OPEN_CONNECTIONS, Latencies::of_open_loop(rate, time)),
            _ if requests.operation == Operation::Page => (1, Latencies::default()),
            _ => (CLOSED_CONNECTIONS, Latencies::default()),
        };
        let options = Options {
            redis: self.server.redis.as_slice(),
            reconnects: true,
            ..Options::default()
        };
        let cluster = &self.server.system()?.cluster;
        let mut generator = Generator::open(cluster, connections, Operation::Get, options)?;
        let before = Usage::at_start(&self.server)?;
        let began = Instant::now();
        let elapsed = generator.drive(&mut requests, pace, |connection, latency, outcome| {
            let due = began.elapsed().saturating_sub(latency);
            latencies.record(connection.operation, due, latency, outcome);
        })?;
        self.print(Row::requests(name, &latencies), &before)?;
        ensure!(latencies.succeeded() > 0, "every request has failed");
        Ok(latencies.succeeded() as f64 / elapsed.as_secs_f64())
    }

    fn mix(&self) -> Requests {
        let mut requests = self.requests(Operation::Get);
        requests.put_one_in = Some(PUT_ONE_IN);
        requests
    }

    fn requests(&self, operation: Operation) -> Requests {
        let mut requests = Requests::random(operation, self.arguments.keys, self.next_seed());
        requests.namespace = Some(NAMESPACE);
        requests.value_len = HALVED_LEN;
        requests.values = |random, _| requests::halved_value(random);
        requests
    }

    /// Returns a new seed. Loads with the same seed would find each other's keys in memory.
    fn next_seed(&self) -> u64 {
        self.seed.set(self.seed.get() + 1);
        load::next(self.seed.get() << 24)
    }

    fn print(&self, row: Row<'_>, before: &Usage) -> Result<()> {
        let cells = row.cells(before, &Usage::of(&self.server)?);
        println!("| {} | {cells} |", self.server.kind.name());
        Ok(())
    }
}
