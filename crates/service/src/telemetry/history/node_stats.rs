//! The recent work of this node's storage engine, links and namespaces, for `/v1/cluster/node-stats`.
//!
//! Figures of the whole node are kept as series. Those of each peer and each namespace cover only the
//! last ten seconds, so that a large cluster needs little memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use ringwood_api::json::{NamespaceLoad, NodeStats, PeerLoad};
use ringwood_env::UnixMillis;
use ringwood_lsm::{LATENCY_BOUNDS_US, Statistics};
use tokio::time::Instant;

use super::series::{rounded, slots};
use super::{HISTORY_SECONDS, INTERVAL_MS, RequestCounts, SLOTS_MAX};
use crate::telemetry::histogram::{LatencyCounts, percentile_seconds};

/// This many readings span ten seconds.
const READINGS_KEPT: usize = 6;

type Figure = fn(Span<'_>) -> Option<f64>;

#[rustfmt::skip]
const SERIES: [(&str, Figure); 12] = [
    ("syncs_per_second", |span| Some(span.engine_rate(|engine| engine.log_syncs))),
    ("sync_p50_seconds", |span| span.sync_percentile(0.5)),
    ("sync_p99_seconds", |span| span.sync_percentile(0.99)),
    ("log_bytes_per_second", |span| Some(span.engine_rate(|engine| engine.log_bytes))),
    ("flush_bytes_per_second", |span| Some(span.engine_rate(|engine| engine.flush_bytes))),
    ("compaction_bytes_per_second", |span| Some(span.engine_rate(|engine| engine.compaction_written_bytes))),
    ("compaction_debt_bytes", |span| Some(span.compaction_debt() as f64)),
    ("write_stalls_per_second", |span| Some(span.engine_rate(|engine| engine.stalls))),
    ("engine_reads_per_second", |span| Some(span.engine_rate(|engine| engine.gets))),
    ("engine_writes_per_second", |span| Some(span.engine_rate(|engine| engine.records_written))),
    ("peer_p50_seconds", |span| span.peer_percentile(0.5)),
    ("peer_p99_seconds", |span| span.peer_percentile(0.99)),
];

/// The totals of a node at one moment.
pub(crate) struct Reading {
    pub(crate) taken_at: Instant,
    pub(crate) engine: Statistics,
    pub(crate) peers: BTreeMap<String, LatencyCounts>,
    pub(crate) namespaces: BTreeMap<String, RequestCounts>,
}

/// The recent figures of this node.
#[derive(Default)]
pub(crate) struct NodeHistory(Mutex<Recorded>);

#[derive(Default)]
struct Recorded {
    points: BTreeMap<u64, [Option<f64>; SERIES.len()]>,
    readings: VecDeque<Reading>,
}

/// The time between two readings.
#[derive(Clone, Copy)]
struct Span<'a> {
    start: &'a Reading,
    end: &'a Reading,
}

impl NodeHistory {
    /// Adds the reading that ends `slot`.
    pub(crate) fn record(&self, slot: u64, reading: Reading) {
        let mut recorded = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Recorded { points, readings } = &mut *recorded;
        points.retain(|earlier, _| (slot.saturating_sub(SLOTS_MAX)..slot).contains(earlier));
        if let Some(start) = readings.back() {
            let span = Span {
                start,
                end: &reading,
            };
            points.insert(slot, SERIES.map(|(_, figure)| figure(span).map(rounded)));
        }
        if readings.len() == READINGS_KEPT {
            readings.pop_front();
        }
        readings.push_back(reading);
    }

    /// Returns the figures of the last `seconds`. The round trips to the peers are left empty.
    pub(crate) fn report(&self, seconds: u64, now: UnixMillis) -> NodeStats {
        let recorded = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let slots = slots(seconds.min(HISTORY_SECONDS), now);
        let series = SERIES.iter().enumerate().map(|(at, &(name, _))| {
            let points = slots.clone().map(|slot| recorded.points.get(&slot)?[at]);
            (name.to_owned(), points.collect())
        });
        let ends = recorded.readings.front().zip(recorded.readings.back());
        let span = ends.map(|(start, end)| Span { start, end });
        NodeStats {
            start: slots.start * INTERVAL_MS,
            interval_ms: INTERVAL_MS,
            series: series.collect(),
            peers: span.map(Span::peers).unwrap_or_default(),
            namespaces: span.map(Span::namespaces).unwrap_or_default(),
        }
    }
}

impl Span<'_> {
    fn rate(self, count: u64) -> f64 {
        let elapsed = self.end.taken_at - self.start.taken_at;
        rounded(count as f64 / elapsed.as_secs_f64().max(1e-3))
    }

    fn engine_rate(self, total: fn(&Statistics) -> u64) -> f64 {
        self.rate(total(&self.end.engine).saturating_sub(total(&self.start.engine)))
    }

    fn compaction_debt(self) -> u64 {
        self.end
            .engine
            .keyspaces
            .iter()
            .map(|one| one.compaction_debt)
            .sum()
    }

    fn sync_percentile(self, fraction: f64) -> Option<f64> {
        let mut counts = self.end.engine.log_sync_latency.counts;
        for (count, earlier) in counts
            .iter_mut()
            .zip(self.start.engine.log_sync_latency.counts)
        {
            *count = count.saturating_sub(earlier);
        }
        // The last bucket has no upper bound, so its syncs count with the lower one.
        let bound = |at: usize| LATENCY_BOUNDS_US[at.min(LATENCY_BOUNDS_US.len() - 1)];
        percentile_seconds(&counts, bound, fraction)
    }

    fn peer_latency(self, name: &str) -> LatencyCounts {
        self.end.peers[name].since(&self.start.peers.get(name).cloned().unwrap_or_default())
    }

    fn peer_percentile(self, fraction: f64) -> Option<f64> {
        let mut counts = LatencyCounts::default();
        for name in self.end.peers.keys() {
            counts.add(&self.peer_latency(name));
        }
        counts.percentile_seconds(fraction)
    }

    fn peers(self) -> Vec<PeerLoad> {
        let rows = self.end.peers.keys().map(|name| {
            let latency = self.peer_latency(name);
            PeerLoad {
                name: name.clone(),
                round_trip_seconds: None,
                requests_per_second: self.rate(latency.0.iter().sum()),
                latency_p99_seconds: latency.percentile_seconds(0.99).map(rounded),
            }
        });
        rows.collect()
    }

    fn namespaces(self) -> Vec<NamespaceLoad> {
        let rows = self.end.namespaces.iter().filter_map(|(name, totals)| {
            let counts =
                totals.since(&self.start.namespaces.get(name).cloned().unwrap_or_default());
            (counts.reads + counts.writes > 0).then(|| NamespaceLoad {
                name: name.clone(),
                reads_per_second: self.rate(counts.reads),
                writes_per_second: self.rate(counts.writes),
                errors_per_second: self.rate(counts.failed + counts.rejected),
                latency_p99_seconds: counts.latency.percentile_seconds(0.99).map(rounded),
            })
        });
        rows.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn figures_cover_their_own_slot_and_the_history_is_bounded() {
        let (history, origin) = (NodeHistory::default(), Instant::now());
        for slot in (0..=1000).filter(|&slot| slot != 999) {
            let (mut engine, mut peer) = (Statistics::default(), LatencyCounts::default());
            (engine.log_syncs, peer.0[1]) = (10 * slot, 4 * slot);
            engine.log_sync_latency.counts[1] = slot.min(998);
            engine.log_sync_latency.counts[14] = slot / 1000;
            history.record(
                slot,
                Reading {
                    taken_at: origin + Duration::from_millis(slot * INTERVAL_MS),
                    engine,
                    peers: [("n2".to_owned(), peer)].into(),
                    namespaces: [("idle".to_owned(), RequestCounts::default())].into(),
                },
            );
        }
        let stats = history.report(6, 2_001_000);
        assert_eq!(
            stats.series["syncs_per_second"],
            [Some(5.0), None, Some(5.0)]
        );
        assert_eq!(
            stats.series["sync_p50_seconds"],
            [Some(75e-6), None, Some(1.64)]
        );
        assert_eq!(
            (stats.peers[0].requests_per_second, stats.namespaces.len()),
            (2.0, 0)
        );
        assert_eq!(
            history.report(u64::MAX, 2_001_000).series["syncs_per_second"].len(),
            300
        );
        assert_eq!(history.0.lock().unwrap().points.len(), 300);
    }
}
