//! The latencies and the failures of one load.

use std::time::Duration;

use hdrhistogram::Histogram;
use ringwood_bench_report::number;

use crate::targets::connection::Outcome;
use crate::targets::requests::Operation;

const OPERATIONS: [Operation; 3] = [Operation::Get, Operation::Put, Operation::Page];
const LATENCY_MAX_US: u64 = 3_600_000_000;
/// The limit on the p99 of gets and puts.
const TARGET: Duration = Duration::from_millis(10);

pub(super) struct Latencies {
    /// The successful requests of each of [`OPERATIONS`], in microseconds.
    histograms: [Histogram<u64>; 3],
    failed: u64,
    /// The number of requests that an open loop should send.
    due: u64,
    /// The gets and the puts of an open loop, by the second in which they were due.
    windows: Vec<[Count; 2]>,
}

#[derive(Clone, Copy, Default)]
struct Count {
    all: u32,
    /// The requests that have failed or have exceeded [`TARGET`].
    late: u32,
}

impl Default for Latencies {
    fn default() -> Self {
        let empty = |_| Histogram::new_with_max(LATENCY_MAX_US, 2).expect("the bounds are valid");
        Self {
            histograms: OPERATIONS.map(empty),
            failed: 0,
            due: 0,
            windows: Vec::new(),
        }
    }
}

impl Latencies {
    pub(super) fn of_open_loop(rate: f64, time: Duration) -> Self {
        Self {
            due: (rate * time.as_secs_f64()) as u64,
            windows: vec![Default::default(); time.as_secs() as usize],
            ..Self::default()
        }
    }

    /// Records a response, and prints the first failure. `due` counts from the start of the load.
    pub(super) fn record(
        &mut self,
        operation: Operation,
        due: Duration,
        latency: Duration,
        outcome: Outcome,
    ) {
        let kind = OPERATIONS.iter().position(|&one| one == operation);
        let kind = kind.expect("the loads have no other operations");
        let window = self.windows.get_mut(due.as_secs() as usize);
        if let Some(count) = window.and_then(|window| window.get_mut(kind)) {
            count.all += 1;
            count.late += u32::from(latency > TARGET || outcome.is_err());
        }
        match outcome {
            Ok(()) => self.histograms[kind].saturating_record(latency.as_micros() as u64),
            Err(failure) => {
                if self.failed == 0 {
                    eprintln!("a request failed: {failure}");
                }
                self.failed += 1;
            }
        }
    }

    pub(super) fn succeeded(&self) -> u64 {
        self.histograms.iter().map(Histogram::len).sum()
    }

    pub(super) fn puts(&self) -> u64 {
        self.histograms[1].len()
    }

    /// Returns the percentiles of each operation, the late windows, and the failed and unsent requests.
    pub(super) fn cells(&self) -> [String; 5] {
        let [gets, puts, pages] = self.histograms.each_ref().map(|histogram| {
            if histogram.is_empty() {
                return String::new();
            }
            let millis = |at| number(histogram.value_at_quantile(at) as f64 / 1e3);
            [0.5, 0.99, 0.999].map(millis).join(", ")
        });
        // A window without requests was never sent, because the server had fallen behind.
        let is_late = |[gets, puts]: &&[Count; 2]| {
            gets.all + puts.all == 0 || gets.late > gets.all / 100 || puts.late > puts.all / 100
        };
        let late = match self.windows.len() {
            0 => String::new(),
            all => format!("{} of {all}", self.windows.iter().filter(is_late).count()),
        };
        let unsent = self.due.saturating_sub(self.succeeded() + self.failed);
        let lost = format!("{}, {unsent}", self.failed);
        [gets, puts, pages, late, lost]
    }
}
