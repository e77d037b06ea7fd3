//! Collects the latencies and the resource use of a long run, in windows of time.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::Result;
use hdrhistogram::Histogram;
use ringwood_bench_report::number;
use ringwood_testkit::usage::rss_kib;

use crate::targets::disk::sizes;
use crate::targets::variant::Variant;

const HEADER: &str = "\
| Seconds | Per second | CPU, µs | Put p50, ms | Put p99 | Slowest put | Get p99 | Sync p99 | Memory, MiB | Disk, MiB \
| Failed |\n|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|";
const SUMMARY_HEADER: &str = "| Period | Operation | p50, ms | p99 | p99.9 | Slowest | p99 against a sync's |\n|---|---|--:|--:|--:|--:|--:|";
const LATENCY_MAX_US: u64 = 3_600_000_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Put,
    Get,
    Sync,
}

/// The figures of one window. Latencies are in milliseconds, and sizes are those of the largest node.
pub(super) struct Point {
    pub(super) seconds: f64,
    pub(super) put_p50: f64,
    pub(super) put_p99: f64,
    pub(super) put_max: f64,
    pub(super) get_p99: f64,
    pub(super) sync_p99: f64,
    pub(super) memory_mib: f64,
    pub(super) disk_mib: f64,
}

struct Window {
    /// The latencies of each [`Kind`], in microseconds.
    latencies: [Histogram<u32>; 3],
    failed: u64,
}

impl Default for Window {
    fn default() -> Self {
        let empty = |_| Histogram::new_with_max(LATENCY_MAX_US, 2).expect("the bounds are valid");
        Self {
            latencies: std::array::from_fn(empty),
            failed: 0,
        }
    }
}

impl Window {
    fn sum(windows: &[Self]) -> Self {
        let mut sum = Self::default();
        for window in windows {
            sum.failed += window.failed;
            for (total, part) in sum.latencies.iter_mut().zip(&window.latencies) {
                *total += part;
            }
        }
        sum
    }

    fn succeeded(&self) -> u64 {
        self.latencies[Kind::Put as usize].len() + self.latencies[Kind::Get as usize].len()
    }

    fn quantile_ms(&self, kind: Kind, quantile: f64) -> f64 {
        self.latencies[kind as usize].value_at_quantile(quantile) as f64 / 1e3
    }
}

/// The current window, which the threads of the run share.
#[derive(Default)]
pub(super) struct Recorder {
    window: Mutex<Window>,
    has_ended: AtomicBool,
}

impl Recorder {
    pub(super) fn record(&self, kind: Kind, latency: Duration) {
        self.window().latencies[kind as usize].saturating_record(latency.as_micros() as u64);
    }

    /// Counts a failed request, and prints the first one of each window.
    pub(super) fn fail(&self, failure: &str) {
        let mut window = self.window();
        window.failed += 1;
        if window.failed == 1 {
            eprintln!("a request failed: {failure}");
        }
    }

    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    fn window(&self) -> MutexGuard<'_, Window> {
        self.window.lock().expect("no thread panics with the lock")
    }
}

/// The windows that have ended.
pub(super) struct Report<'a> {
    pub(super) points: Vec<Point>,
    windows: Vec<Window>,
    variant: &'a Variant<'a>,
    began: Instant,
    /// The servers' CPU time at the start of the current window.
    cpu: Duration,
}

impl<'a> Report<'a> {
    pub(super) fn begin(variant: &'a Variant<'a>) -> Result<Self> {
        println!("{HEADER}");
        Ok(Self {
            points: Vec::new(),
            windows: Vec::new(),
            variant,
            began: Instant::now(),
            cpu: variant.cpu_time()?,
        })
    }

    /// Ends the current window, and prints its row.
    pub(super) fn close_window(&mut self, recorder: &Recorder) -> Result<()> {
        let (window, system) = (mem::take(&mut *recorder.window()), &self.variant.system);
        let cpu_before = mem::replace(&mut self.cpu, self.variant.cpu_time()?);
        let mut memory_kib = 0;
        for node in 0..system.nodes {
            memory_kib = memory_kib.max(rss_kib(system.cluster.pid(node))?);
        }
        let point = Point {
            seconds: self.began.elapsed().as_secs_f64(),
            put_p50: window.quantile_ms(Kind::Put, 0.5),
            put_p99: window.quantile_ms(Kind::Put, 0.99),
            put_max: window.quantile_ms(Kind::Put, 1.0),
            get_p99: window.quantile_ms(Kind::Get, 0.99),
            sync_p99: window.quantile_ms(Kind::Sync, 0.99),
            memory_mib: (memory_kib >> 10) as f64,
            disk_mib: (sizes(&system.directory).into_iter().fold(0, u64::max) >> 20) as f64,
        };
        let length = point.seconds - self.points.last().map_or(0.0, |last| last.seconds);
        let requests = window.succeeded() as f64;
        let figures = [
            requests / length,
            (self.cpu - cpu_before).as_secs_f64() * 1e6 / requests,
            point.put_p50,
            point.put_p99,
            point.put_max,
            point.get_p99,
            point.sync_p99,
            point.memory_mib,
            point.disk_mib,
        ];
        let cells = figures.map(number).join(" | ");
        println!("| {:.0} | {cells} | {} |", point.seconds, window.failed);
        self.points.push(point);
        self.windows.push(window);
        Ok(())
    }

    /// Prints the percentiles of the whole run and of its second half.
    pub(super) fn summarize(&self, due: u64) {
        let all = Window::sum(&self.windows);
        let late = Window::sum(&self.windows[self.windows.len() / 2..]);
        println!("\n{SUMMARY_HEADER}");
        for (period, window) in [("Whole run", &all), ("Second half", &late)] {
            for kind in [Kind::Put, Kind::Get, Kind::Sync] {
                let figures = [0.5, 0.99, 0.999, 1.0].map(|at| window.quantile_ms(kind, at));
                let ratio = figures[1] / window.quantile_ms(Kind::Sync, 0.99);
                let cells = figures.map(number).join(" | ");
                println!("| {period} | {kind:?} | {cells} | {ratio:.1} |");
            }
        }
        let (succeeded, failed) = (all.succeeded(), all.failed);
        let unsent = due.saturating_sub(succeeded + failed);
        println!("\n{succeeded} requests succeeded, {failed} failed, and {unsent} were not sent.");
    }
}
