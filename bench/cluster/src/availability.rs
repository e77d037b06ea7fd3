//! What clients notice when one of three nodes is killed, stopped, or has a slow disk.
//!
//! Requests are due at a steady rate, whatever became of the last ones, and each takes as long as it is late. Whoever
//! hears nothing for a second, or an error, has failed, and turns to the next node.

use std::path::Path;
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::ValueEnum;
use ringwood_bench_report::machine;
use ringwood_testkit::generator::{self, Pace};
use ringwood_testkit::http::Connection;
use ringwood_testkit::threads;

use crate::cluster::{Cluster, Program};
use crate::load;
use crate::targets::generator::fill;

const PATIENCE: Duration = Duration::from_secs(1);
/// Clients that share the rate.
const CLIENTS: usize = 30;
const KEYS: u64 = 10_000;
/// How long a part the figure is of that says when all is well again, and between two such parts.
const PART: Duration = Duration::from_secs(5);
const STEP: Duration = Duration::from_millis(100);

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// What happens; all of it in turn if nothing is said.
    #[arg(long)]
    fault: Vec<Fault>,
    /// Requests a second, half of them puts.
    #[arg(long, default_value_t = 900)]
    rate: u32,
    /// Seconds before it happens.
    #[arg(long, default_value_t = 20)]
    before: u64,
    /// Seconds after.
    #[arg(long, default_value_t = 60)]
    after: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Fault {
    Killed,
    Stopped,
    /// Every write takes 500 ms; needs `strace`.
    SlowDisk,
}

/// A request.
struct Sample {
    /// When it was to be sent, since the beginning.
    due: Duration,
    /// How late its answer was; `None`: there was none.
    took: Option<Duration>,
}

/// Prints a table, for `docs/benchmarks.md`.
pub(crate) fn measure(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<()> {
    println!("{}, {} requests a second\n", machine(), arguments.rate);
    println!(
        "| | healthy p99.9 | without the node: answered | p99.9 | back under twice the healthy after | p99.9 from 5 s on |"
    );
    println!("|---|---|---|---|---|---|");
    let faults = match &arguments.fault[..] {
        [] => Fault::value_variants(),
        some => some,
    };
    for &fault in faults {
        let directory = directory.join(format!("{fault:?}"));
        std::fs::create_dir(&directory)?;
        let cluster = Cluster::start(Program::Ringwood, binary, &directory)?;
        fill(&cluster, CLIENTS, KEYS)?;
        let samples = run(&cluster, fault, arguments)?;
        tell(fault, &samples, Duration::from_secs(arguments.before));
    }
    Ok(())
}

fn run(cluster: &Cluster, fault: Fault, arguments: &Arguments) -> Result<Vec<Sample>> {
    let happens = Duration::from_secs(arguments.before);
    let end = happens + Duration::from_secs(arguments.after);
    let rate = f64::from(arguments.rate);
    let mut clients = Vec::from_iter((0..CLIENTS).map(|node| Client {
        node,
        ..Client::default()
    }));
    let begun = Instant::now();
    let load = |_: &_| {
        generator::run(&mut clients, Pace::Fixed(rate, end), |client, number| {
            let due = Duration::from_secs_f64(number as f64 / rate);
            let answered = client.send(cluster, load::next(number));
            let took = answered.ok().map(|()| begun.elapsed().saturating_sub(due));
            client.samples.push(Sample { due, took });
            Ok(())
        })
    };
    let (_, broken) = threads::beside(load, || {
        thread::sleep(happens);
        fault.happens(cluster.pid(2))
    })?;
    if let Some(mut broken) = broken {
        broken.kill()?;
        broken.wait()?;
    }
    Ok(clients.into_iter().flat_map(|one| one.samples).collect())
}

#[derive(Default)]
struct Client {
    node: usize,
    connection: Option<Connection>,
    samples: Vec<Sample>,
}

impl Client {
    /// Alternates puts and gets. After a failure, the client connects to the next node.
    fn send(&mut self, cluster: &Cluster, draw: u64) -> Result<()> {
        let path = format!("/kv/{}", load::name(draw % KEYS));
        let connection = self.connection.take();
        let connection = connection.map_or_else(|| cluster.http(self.node, PATIENCE), Ok);
        let result = connection.and_then(|mut connection| {
            match self.samples.len() % 2 {
                0 => connection.ask("PUT", &path, &load::value(draw))?,
                _ => connection.ask("GET", &path, b"")?,
            };
            self.connection = Some(connection);
            Ok(())
        });
        result.inspect_err(|_| self.node += 1)
    }
}

impl Fault {
    /// Returns what goes on as long as it does.
    fn happens(self, pid: u32) -> Result<Option<Child>> {
        let pid = pid.to_string();
        let signal = match self {
            Self::Killed => "-KILL",
            Self::Stopped => "-STOP",
            Self::SlowDisk => {
                let mut strace = Command::new("strace");
                strace.args([
                    "-qq",
                    "-o",
                    "/dev/null",
                    "-e",
                    "trace=pwrite64,fdatasync,fsync",
                ]);
                strace.args(["-e", "inject=pwrite64,fdatasync,fsync:delay_enter=500000"]);
                // Only those that write to the disk: all other calls of whoever is watched take longer too.
                for thread in threads_of_the_engine(&pid)? {
                    strace.args(["-p", &thread]);
                }
                let strace = strace.spawn()?;
                return Ok(Some(strace));
            }
        };
        let sent = Command::new("kill").args([signal, &pid]).status()?;
        ensure!(sent.success(), "the node is gone");
        Ok(None)
    }
}

fn threads_of_the_engine(pid: &str) -> Result<Vec<String>> {
    let mut threads = Vec::new();
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = thread?;
        let name = std::fs::read_to_string(thread.path().join("comm"))?;
        if name.starts_with("ringwood-") {
            threads.push(thread.file_name().to_string_lossy().into_owned());
        }
    }
    ensure!(!threads.is_empty(), "no thread writes to the disk");
    Ok(threads)
}

fn tell(fault: Fault, samples: &[Sample], happened: Duration) {
    let healthy = p999(samples, Duration::ZERO, happened);
    let after = samples.iter().filter(|sample| sample.due >= happened);
    let (answered, all) = after.fold((0, 0), |(answered, all), sample| {
        (answered + usize::from(sample.took.is_some()), all + 1)
    });
    let last = samples
        .iter()
        .map(|sample| sample.due)
        .max()
        .unwrap_or_default();
    let mut parts = (0..).map(|step| happened + STEP * step);
    let back =
        parts.find(|&part| part + PART > last || p999(samples, part, part + PART) < 2 * healthy);
    let back = back.filter(|&part| part + PART <= last);
    let back = back.map_or("not at all".to_owned(), |part| {
        format!("{:?}", part - happened)
    });
    println!(
        "| {fault:?} | {healthy:.1?} | {answered} of {all}, {:.3} % | {:.1?} | {back} | {:.1?} |",
        answered as f64 / all as f64 * 100.0,
        p999(samples, happened, last),
        p999(samples, happened + PART, last),
    );
}

/// Of the requests that were due then. Those without an answer took as long as their clients waited.
fn p999(samples: &[Sample], from: Duration, to: Duration) -> Duration {
    let due = samples
        .iter()
        .filter(|sample| (from..to).contains(&sample.due));
    let mut took: Vec<Duration> = due.map(|sample| sample.took.unwrap_or(PATIENCE)).collect();
    took.sort_unstable();
    took.get(took.len() * 999 / 1000)
        .copied()
        .unwrap_or_default()
}
