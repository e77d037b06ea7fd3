//! Runs a cluster for a long time at half its peak rate, to reveal drift and stalls.
//!
//! The gets read keys that never expire, so the data stays above ten times the memory budget and a
//! missing key is a failure. The puts write keys with a TTL, which sort between those keys. The load is
//! an open loop. Beside it, a thread syncs a file on the same disk, which shows how much of the latency
//! the disk causes.
//!
//! `windows` collects the figures, and `plot` draws them.

mod plot;
mod windows;

use std::io::Write;
use std::num::{NonZeroU32, NonZeroU64};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::value_parser;
use ringwood_bench_report::machine;

use self::windows::{Kind, Recorder, Report};
use super::generator::Pace;
use super::requests::Operation;
use super::variant::{self, Data, Settings, Variant};

/// The size of the data as a multiple of the memory budget.
const DATA_FACTOR: u64 = 10;
const WINDOWS: u32 = 240;
const PEAK_TIME: Duration = Duration::from_secs(30);
/// This must not divide 100 ms, the usual period of a CPU quota. The syncs could otherwise miss all the
/// pauses that the quota causes, or meet all of them.
const SYNC_INTERVAL: Duration = Duration::from_micros(19_700);

#[derive(clap::Args)]
#[command(after_help = variant::HELP)]
pub(crate) struct Arguments {
    /// The settings of the cluster and its requests. Here the TTL defaults to a quarter of the run.
    #[arg(default_value = "")]
    settings: String,
    /// The consistency mode.
    #[arg(long, default_value = "strong", value_parser = ["eventual", "strong"])]
    mode: String,
    /// The duration of the run, without the initial load.
    #[arg(long, default_value_t = 2400, value_parser = value_parser!(u32).range(4..))]
    seconds: u32,
    /// The memory budget of each node, in MiB.
    #[arg(long, default_value = "256")]
    memory_mib: NonZeroU64,
    /// The number of keys that are loaded first. By default, they fill ten times the memory budget.
    #[arg(long, value_parser = value_parser!(u64).range(10..))]
    keys: Option<u64>,
    /// The size of the values, in bytes.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u16).range(1..=50_000))]
    value_len: u16,
    /// One in this many requests is a put, and the others are gets.
    #[arg(long, default_value = "2")]
    put_one_in: NonZeroU64,
    /// Requests per second over all nodes. The default is half the rate of a trial at saturation.
    #[arg(long)]
    rate: Option<NonZeroU32>,
    /// The SVG file of the plot. It is rewritten as the run proceeds.
    #[arg(long, default_value = "steady.svg")]
    plot: PathBuf,
}

/// Prints a row for each window of time, and a summary at the end.
pub(crate) fn measure(arguments: &Arguments, binary: &Path, directory: &Path) -> Result<()> {
    let (budget, ttl) = (arguments.memory_mib.get(), arguments.seconds / 4);
    let common = format!("name=Ringwood,ttl={ttl},flags=--memory-budget={budget}MiB");
    let settings = Settings::parse(binary, false, &common, &arguments.settings)?;
    std::fs::write(&arguments.plot, "").context("cannot write the plot")?;
    let default_keys = DATA_FACTOR * (budget << 20) / u64::from(arguments.value_len);
    let data = Data {
        is_cold: false,
        mode: &arguments.mode,
        keys: arguments.keys.unwrap_or(default_keys),
        value_len: arguments.value_len.into(),
        ttl: None,
    };
    let variant = Variant::start(&settings, data, directory)?;
    variant.rest(Duration::from_secs(1))?;
    arguments.run(&variant)
}

impl Arguments {
    fn run(&self, variant: &Variant<'_>) -> Result<()> {
        let duration = Duration::from_secs(self.seconds.into());
        let mut requests = variant.requests(Operation::Get, 1)?;
        (requests.put_one_in, requests.put_suffix) = (Some(self.put_one_in.get()), "-new");
        let mut generator = variant.connect(true)?;
        let rate = if let Some(rate) = self.rate {
            rate.get().into()
        } else {
            let peak = generator.run(&mut requests, Pace::Saturate(PEAK_TIME.min(duration / 4)))?;
            peak.report_failures()?;
            peak.rate() / 2.0
        };
        let title = format!(
            "{}, {}, {rate:.0} requests per second",
            variant.system, self.mode
        );
        println!("{}\n{title}\n", machine());
        let (recorder, mut report) = (Recorder::default(), Report::begin(variant)?);
        let pace = Pace::Overload(rate, duration);
        let result = thread::scope(|scope| {
            let load = scope.spawn(|| {
                let result =
                    generator.drive(&mut requests, pace, |connection, latency, outcome| {
                        match (outcome, connection.operation) {
                            (Ok(()), Operation::Put) => recorder.record(Kind::Put, latency),
                            (Ok(()), _) => recorder.record(Kind::Get, latency),
                            (Err(failure), _) => recorder.fail(&failure),
                        }
                    });
                recorder.end();
                result
            });
            let syncs = scope.spawn(|| sync_repeatedly(&variant.system.directory, &recorder));
            let (began, windows) = (Instant::now(), WINDOWS.min(self.seconds));
            for window in (1..windows).take_while(|_| !recorder.has_ended()) {
                sleep((duration * window / windows).saturating_sub(began.elapsed()));
                report.close_window(&recorder)?;
                std::fs::write(&self.plot, plot::draw(&title, &report.points))?;
            }
            load.join().expect("the load does not panic")?;
            syncs.join().expect("the syncs do not panic")?;
            report.close_window(&recorder)
        });
        std::fs::write(&self.plot, plot::draw(&title, &report.points))?;
        report.summarize((rate * duration.as_secs_f64()) as u64);
        result
    }
}

/// Overwrites and syncs one block at a fixed rate. As for requests, the latency counts from the time
/// at which a sync was due.
fn sync_repeatedly(directory: &Path, recorder: &Recorder) -> Result<()> {
    let (mut file, block) = (tempfile::NamedTempFile::new_in(directory)?, [1; 4096]);
    file.write_all(&block)?;
    let file = file.as_file();
    file.sync_all()?;
    let mut due = Instant::now();
    while !recorder.has_ended() {
        file.write_all_at(&block, 0)?;
        file.sync_data()?;
        recorder.record(Kind::Sync, due.elapsed());
        due += SYNC_INTERVAL;
        sleep(due.saturating_duration_since(Instant::now()));
    }
    Ok(())
}
