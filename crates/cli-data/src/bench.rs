//! The `bench` command, a load generator for the YCSB core workloads.
//!
//! By default it runs a closed loop: each connection sends its next request after the previous
//! response. With `--rate` it runs an open loop and measures each latency from the request's
//! scheduled time. That avoids coordinated omission: a stall counts against every request that was
//! due during it.
//!
//! `keys` chooses keys, `mix` chooses operations, `driver` sends requests, `progress` and `report`
//! print the results, and `cleanup` deletes the records.

mod cleanup;
mod driver;
mod keys;
mod mix;
mod progress;
mod report;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use ringwood_cli_core::client::{Client, Probe, Range};
use ringwood_cli_core::interrupt;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::units::{Bytes, Rate, Span};
use ringwood_client::blocking::Wait;
use tokio::runtime::Runtime;

use cleanup::Removal;
use driver::Plan;
use keys::Distribution;
use mix::Mix;
use progress::{Progress, Stop};
use report::Report;

/// The number of shutdown signals received. The first ends the run and starts the cleanup; the next
/// aborts the cleanup.
type SignalCount = Arc<AtomicU64>;

/// Benchmark a server with a YCSB workload.
#[derive(Args, Debug)]
pub struct Bench {
    /// YCSB workload to run.
    #[arg(value_enum, default_value_t = Mix::A, ignore_case = true)]
    workload: Mix,
    /// Number of records to load.
    #[arg(long, default_value_t = 100_000)]
    records: u64,
    /// Size of each value. Half of its bytes are compressible.
    #[arg(long, default_value = "1000")]
    value_len: Bytes,
    /// Number of connections. Each has one request in flight.
    #[arg(long, default_value_t = 16)]
    connections: usize,
    /// Duration of the measurement.
    #[arg(long, value_name = "TIME", default_value = "10s")]
    duration: Span,
    /// Run this many operations instead of a fixed duration.
    #[arg(long, conflicts_with = "duration")]
    operations: Option<u64>,
    /// Target operations per second (open loop), such as 500 or 20k. The default is a closed loop.
    #[arg(long)]
    rate: Option<Rate>,
    /// Key distribution. The default depends on the workload.
    #[arg(long, value_enum)]
    distribution: Option<Distribution>,
    /// Acknowledge writes before they are synced to disk.
    #[arg(long)]
    buffered: bool,
    /// Reuse the records of an earlier run with --keep.
    #[arg(long)]
    skip_load: bool,
    /// Keep the records. By default they are deleted at the end, even after Ctrl-C.
    #[arg(long)]
    keep: bool,
    /// Only delete the records that an earlier run left behind.
    #[arg(long, conflicts_with_all = ["keep", "skip_load"])]
    clean: bool,
    /// Prefix of all keys.
    #[arg(long, default_value = "bench/")]
    prefix: String,
    /// Seed of the random generator.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// The reports of the phases that ran.
struct Measured {
    load: Option<Report>,
    run: Option<Report>,
}

impl Bench {
    /// Loads the records, runs the workload and deletes the records.
    ///
    /// # Errors
    /// If the server is unreachable or rejects a request during setup.
    pub fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        ensure!(
            self.records > 0 && self.connections > 0,
            "--records and --connections must be at least 1"
        );
        ensure!(self.rate != Some(Rate(0)), "--rate must be at least 1");
        // Probe the server first, for a clearer error than a failed load connection gives.
        client.admin().probe(Probe::Ready).wait()?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()?;
        let signals = count_signals(&runtime)?;
        if self.clean {
            return self.clean(client, format, &signals);
        }
        if !self.keep && !self.skip_load && self.is_taken(client)? {
            let taken = anyhow!(
                "keys with the prefix {:?} already exist, and this run would delete its records \
                 at the end; reuse the keys (--skip-load), overwrite and keep them (--keep), \
                 delete the records of an earlier run (--clean), or choose another --prefix",
                self.prefix
            );
            output::error(format, &taken);
            return Ok(Outcome::Precondition);
        }
        let before = if self.skip_load { self.records } else { 0 };
        let records = Arc::new(AtomicU64::new(before));
        let measured = self.measure(client, format, &runtime, &signals, &records);
        // Clean up after a failed run too.
        let made = before..records.load(Ordering::Relaxed);
        let removed = match self.keep {
            true => Removal::default(),
            false => self.remove(client, format, &signals, made.clone()),
        };
        let Measured { load, run } = measured?;
        if format == Format::Json {
            let whole = serde_json::json!({ "load": load, "run": run, "removed": removed.removed });
            output::json(&mut std::io::stdout(), &whole)?;
        }
        let errors: u64 = load.iter().chain(&run).map(Report::errors).sum();
        if self.keep && made.end > made.start {
            // `made` includes the inserts that failed.
            let bound = if errors > 0 { "at most " } else { "" };
            let made = human::count(made.end - made.start);
            let what = format!("kept {bound}{made} records under {:?}", self.prefix);
            output::info(
                format,
                format!("{what}; `ringwood bench --clean` removes them"),
            );
        }
        let whole = run.is_some() && signals.load(Ordering::Relaxed) == 0;
        Ok(if whole && errors == 0 && removed.left == 0 {
            Outcome::Done
        } else {
            Outcome::Partial
        })
    }

    fn measure(
        &self,
        client: &Client,
        format: Format,
        runtime: &Runtime,
        signals: &SignalCount,
        records: &Arc<AtomicU64>,
    ) -> Result<Measured> {
        let page_items = client.limits()?.page_items as u64;
        let drive = |mix, stop, rate| -> Result<Report> {
            let plan = Plan {
                client: client.clone(),
                mix,
                distribution: self.distribution.unwrap_or(mix.distribution()),
                prefix: self.prefix.clone(),
                value_len: self.value_len.len(),
                connections: self.connections,
                stop,
                rate,
                page_items,
                buffered: self.buffered,
                seed: self.seed,
                records: Arc::clone(records),
                done: AtomicU64::new(0),
                signals: Arc::clone(signals),
            };
            runtime.block_on(driver::drive(
                plan,
                Progress::start(format, mix.title(), stop),
            ))
        };
        let interrupted = || signals.load(Ordering::Relaxed) > 0;
        let mut measured = Measured {
            load: None,
            run: None,
        };
        if !self.skip_load {
            let load = drive(Mix::Load, Stop::After(self.records), None)?;
            output::info(format, format!("loaded {}", load.summary()));
            measured.load = Some(load);
        }
        if interrupted() {
            output::info(format, "interrupted before anything was measured");
            return Ok(measured);
        }
        let stop = self
            .operations
            .map_or(Stop::At(Duration::from(self.duration)), Stop::After);
        let run = drive(self.workload, stop, self.rate.map(|Rate(rate)| rate))?;
        if format == Format::Table {
            output::text(output::sanitize(&run.to_string()))?;
        }
        if interrupted() {
            output::info(
                format,
                "interrupted: the results cover only the completed part",
            );
        }
        measured.run = Some(run);
        Ok(measured)
    }

    /// Returns whether any key has the prefix.
    fn is_taken(&self, client: &Client) -> Result<bool> {
        let one = Range {
            prefix: Some(self.prefix.clone().into_bytes()),
            keys_only: true,
            page: 1,
            ..Range::default()
        };
        // The records of an earlier run leave deleted keys behind, which can fill several pages.
        let mut page = client.page(&one, None)?;
        while page.items.is_empty() && page.cursor.is_some() {
            page = client.page(&one, page.cursor.as_deref())?;
        }
        Ok(!page.items.is_empty())
    }

    /// Deletes the records with these numbers and reports the result.
    fn remove(
        &self,
        client: &Client,
        format: Format,
        signals: &SignalCount,
        numbers: std::ops::Range<u64>,
    ) -> Removal {
        let count = numbers.end - numbers.start;
        let names = numbers.map(|number| keys::name(&self.prefix, number));
        let mut progress = Progress::start(format, "removing", Stop::After(count));
        // A signal that ended the run does not abort the cleanup, but a further signal does.
        let calls = u64::from(signals.load(Ordering::Relaxed) > 0);
        let mut removal = cleanup::remove(client, names, &mut progress, || {
            signals.load(Ordering::Relaxed) > calls
        });
        removal.left = count - removal.removed;
        self.report_removal(format, &removal);
        removal
    }

    /// Deletes the records of earlier runs under the prefix.
    fn clean(&self, client: &Client, format: Format, signals: &SignalCount) -> Result<Outcome> {
        let names = cleanup::found(client, &self.prefix)?;
        let mut progress = Progress::start(format, "removing", Stop::After(names.len() as u64));
        let count = names.len() as u64;
        let mut removal = cleanup::remove(client, names.into_iter(), &mut progress, || {
            signals.load(Ordering::Relaxed) > 0
        });
        removal.left = count - removal.removed;
        self.report_removal(format, &removal);
        if format == Format::Json {
            let removed = serde_json::json!({ "removed": removal.removed });
            output::json(&mut std::io::stdout(), &removed)?;
        }
        Ok(if removal.left == 0 {
            Outcome::Done
        } else {
            Outcome::Partial
        })
    }

    fn report_removal(&self, format: Format, removal: &Removal) {
        let removed = human::count(removal.removed);
        output::info(
            format,
            format!("removed {removed} records under {:?}", self.prefix),
        );
        if removal.left > 0 {
            let why = removal.why.as_deref().unwrap_or("interrupted");
            let left = human::count(removal.left);
            output::diagnostic(format_args!(
                "{left} records are left ({why}); `ringwood bench --clean` removes them"
            ));
        }
    }
}

/// Installs handlers that count shutdown signals instead of ending the process.
fn count_signals(runtime: &Runtime) -> Result<SignalCount> {
    let signals = SignalCount::default();
    let mut next = {
        let _entered = runtime.enter();
        interrupt::shutdown_signal()?
    };
    let count = Arc::clone(&signals);
    runtime.spawn(async move {
        loop {
            next.await;
            count.fetch_add(1, Ordering::Relaxed);
            let Ok(another) = interrupt::shutdown_signal() else {
                return;
            };
            next = another;
        }
    });
    Ok(signals)
}
