//! Combines the samples of several nodes into the named series of `/v1/cluster/history`.
//!
//! Rates and sizes are added, and a lag is the greatest of all nodes. Percentiles and the hit ratio
//! come from the summed counts, because an average of the nodes' own values would be wrong.

use std::collections::BTreeMap;
use std::ops::Range;

use ringwood_env::UnixMillis;

use super::INTERVAL_MS;
use super::message::{HistoryReport, HistoryRequest};
use super::sample::Sample;
use crate::telemetry::histogram::LatencyCounts;

/// The time that the nodes get to sample a slot before a window includes it.
const SAMPLING_DELAY_MS: u64 = 300;

/// Derives the point of a series from the samples of one slot.
type Figure = fn(&[Sample]) -> Option<f64>;

#[rustfmt::skip]
const SERIES: [(&str, Figure); 17] = [
    ("reads_per_second", |all| rate(all, |one| Some(one.counters.requests.reads))),
    ("writes_per_second", |all| rate(all, |one| Some(one.counters.requests.writes))),
    ("redis_commands_per_second", |all| rate(all, |one| Some(one.counters.requests.redis_commands))),
    ("failed_per_second", |all| rate(all, |one| Some(one.counters.requests.failed))),
    ("rejected_per_second", |all| rate(all, |one| Some(one.counters.requests.rejected))),
    ("latency_p50_seconds", |all| percentile(all, 0.5)),
    ("latency_p99_seconds", |all| percentile(all, 0.99)),
    ("latency_p999_seconds", |all| percentile(all, 0.999)),
    ("cpu_cores", |all| Some(rate(all, |one| one.counters.cpu_us)? / 1e6)),
    ("disk_used_bytes", |all| sum(all, |one| Some(one.gauges.disk_used))),
    ("disk_writable_bytes", |all| sum(all, |one| one.gauges.disk_writable)),
    ("memory_resident_bytes", |all| sum(all, |one| one.gauges.memory_resident)),
    ("memory_engine_bytes", |all| sum(all, |one| Some(one.gauges.memory_engine))),
    ("cache_hit_ratio", hit_ratio),
    ("hints_waiting", |all| sum(all, |one| Some(one.gauges.hints))),
    ("replication_lag_seconds", |all| Some(max(all, |one| Some(one.gauges.hint_age_ms))? / 1e3)),
    ("shard_lag_entries", |all| max(all, |one| one.gauges.shard_lag)),
];

/// Consecutive slots, and the samples that the nodes have for each.
#[derive(Debug)]
pub struct Window {
    first: u64,
    slots: Vec<Vec<Sample>>,
}

impl Window {
    /// Returns an empty window that covers `seconds`, up to the latest slot that has been sampled.
    pub fn new(seconds: u64, now: UnixMillis) -> Self {
        let slots = slots(seconds, now);
        Self {
            first: slots.start,
            slots: slots.map(|_| Vec::new()).collect(),
        }
    }

    /// Returns the request for a node's samples. It allows for a clock that is a slot ahead.
    pub fn request(&self) -> HistoryRequest {
        HistoryRequest {
            slots: self.slots.len() as u64 + 1,
        }
    }

    /// Adds the report of one node, which arrived at `now`. If that node's clock is wrong, its
    /// samples move to the slots of this node's clock.
    pub fn add(&mut self, report: HistoryReport, now: UnixMillis) {
        let interval = i128::from(INTERVAL_MS);
        let skew = (i128::from(now) - i128::from(report.now) + interval / 2).div_euclid(interval);
        for sample in report.samples {
            let index = usize::try_from(i128::from(sample.slot) + skew - i128::from(self.first));
            if let Some(slot) = index.ok().and_then(|index| self.slots.get_mut(index)) {
                slot.push(sample);
            }
        }
    }

    /// Returns the time of the first point.
    pub fn start(&self) -> UnixMillis {
        self.first * INTERVAL_MS
    }

    /// Returns the points of every series.
    pub fn series(&self) -> BTreeMap<String, Vec<Option<f64>>> {
        let points = |figure: Figure| self.slots.iter().map(move |slot| figure(slot).map(rounded));
        let series = SERIES.map(|(name, figure)| (name.to_owned(), points(figure).collect()));
        series.into()
    }
}

/// Returns the slots that cover `seconds`, up to the latest one that has been sampled.
pub(super) fn slots(seconds: u64, now: UnixMillis) -> Range<u64> {
    let end = now.saturating_sub(SAMPLING_DELAY_MS) / INTERVAL_MS + 1;
    end.saturating_sub((seconds * 1000).div_ceil(INTERVAL_MS))..end
}

/// Returns the figures of the latest sample in `report`.
pub fn latest(report: &HistoryReport) -> BTreeMap<String, f64> {
    let last = &report.samples[report.samples.len().saturating_sub(1)..];
    let point =
        |(name, figure): &(&str, Figure)| Some(((*name).to_owned(), rounded(figure(last)?)));
    SERIES.iter().filter_map(point).collect()
}

fn sum(samples: &[Sample], value: fn(&Sample) -> Option<u64>) -> Option<f64> {
    let values = samples.iter().filter_map(value).map(|value| value as f64);
    values.reduce(|a, b| a + b)
}

fn max(samples: &[Sample], value: fn(&Sample) -> Option<u64>) -> Option<f64> {
    Some(samples.iter().filter_map(value).max()? as f64)
}

fn rate(samples: &[Sample], count: fn(&Sample) -> Option<u64>) -> Option<f64> {
    let per_second = |one: &Sample| Some(count(one)? as f64 * 1e3 / one.elapsed_ms.max(1) as f64);
    samples.iter().filter_map(per_second).reduce(|a, b| a + b)
}

fn percentile(samples: &[Sample], fraction: f64) -> Option<f64> {
    let mut counts = LatencyCounts::default();
    for sample in samples {
        counts.add(&sample.counters.requests.latency);
    }
    counts.percentile_seconds(fraction)
}

fn hit_ratio(samples: &[Sample]) -> Option<f64> {
    let hits = sum(samples, |one| Some(one.counters.cache_hits))?;
    let lookups = hits + sum(samples, |one| Some(one.counters.cache_misses))?;
    (lookups > 0.0).then(|| hits / lookups)
}

/// Rounds to few decimals, which keeps the JSON short. Small figures keep their microseconds.
pub(super) fn rounded(value: f64) -> f64 {
    let scale = if value < 1.0 { 1e6 } else { 1e2 };
    (value * scale).round() / scale
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The middle of slot 51.
    const NOW: UnixMillis = 101_000;

    fn sample(slot: u64, elapsed_ms: u64, reads: u64) -> Sample {
        let mut sample = Sample {
            slot,
            elapsed_ms,
            ..Sample::default()
        };
        sample.counters.requests.reads = reads;
        sample
    }

    fn combined(reports: Vec<(UnixMillis, Vec<Sample>)>) -> BTreeMap<String, Vec<Option<f64>>> {
        let mut window = Window::new(6, NOW);
        assert_eq!(window.start(), 96_000);
        for (now, samples) in reports {
            window.add(HistoryReport { now, samples }, NOW);
        }
        window.series()
    }

    #[test]
    fn rates_add_up_and_a_slot_without_samples_has_no_point() {
        let first = vec![
            sample(47, 2000, 9),
            sample(48, 2000, 10),
            sample(50, 4000, 8),
        ];
        let second = vec![sample(50, 2000, 2), sample(51, 2000, 9)];
        let series = combined(vec![(NOW, first), (NOW - 400, second)]);
        assert_eq!(series["reads_per_second"], [Some(5.0), None, Some(3.0)]);
        for unmeasured in ["latency_p50_seconds", "cache_hit_ratio", "cpu_cores"] {
            assert_eq!(series[unmeasured], [None; 3]);
        }
    }

    #[test]
    fn samples_of_a_node_with_a_wrong_clock_line_up() {
        let ahead = (NOW + 3_600_000, vec![sample(1850, 2000, 2)]);
        let behind = (NOW - 10_000, vec![sample(45, 2000, 4)]);
        let series = combined(vec![ahead, behind]);
        assert_eq!(series["reads_per_second"], [None, None, Some(3.0)]);
    }

    #[test]
    fn percentiles_weigh_each_node_by_its_requests_and_lag_is_the_greatest() {
        let (mut busy, mut slow) = (sample(50, 2000, 0), sample(50, 2000, 0));
        busy.counters.requests.latency.0[1] = 9950;
        slow.counters.requests.latency.0[10] = 50;
        (busy.gauges.hint_age_ms, slow.gauges.hint_age_ms) = (1000, 2500);
        let series = combined(vec![(NOW, vec![busy]), (NOW, vec![slow])]);
        assert_eq!(series["latency_p99_seconds"][2], Some(16e-6));
        assert_eq!(series["latency_p999_seconds"][2], Some(7373e-6));
        assert_eq!(series["replication_lag_seconds"][2], Some(2.5));
    }

    #[test]
    fn extreme_figures_from_a_peer_do_not_overflow() {
        let mut extreme = sample(u64::MAX, 0, u64::MAX);
        extreme.counters.requests.latency.0.fill(u64::MAX);
        let current = Sample {
            slot: 50,
            ..extreme.clone()
        };
        let reports = vec![(0, vec![extreme]), (NOW, vec![current.clone(), current])];
        let points = combined(reports).into_values().flatten().flatten();
        assert!(points.map(f64::is_finite).eq([true; 12]));
    }
}
