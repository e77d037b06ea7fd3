//! Estimates the recent latency of each replica, so that coordinators can avoid a slow one.
//!
//! A replica with a sick disk still responds, so the failure detector reports it as healthy. The lanes
//! therefore time their requests, and this module keeps a decaying average for each node and class.
//! A request tries a replica last if the replica is an *outlier*: far slower than the median of the request's
//! healthy replicas in this region. Replicas that are equally slow keep their usual order, which makes
//! batches large.
//!
//! Every write reaches all replicas, so the estimates for writes stay current. To detect the recovery of a
//! replica with slow reads, one read in each [`PROBE_INTERVAL`] ignores the estimates for reads.
//!
//! The estimates only order the replicas. No quorum rule depends on them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use ringwood_protocol::Time;
use ringwood_protocol::quorum::{REPLICAS_MAX, ReplicaTargets};
use ringwood_types::NodeId;

use super::slow_peers::OpClass;
use crate::coverage::sometimes;

/// An outlier takes longer than this multiple of the median, plus [`MARGIN`].
const OUTLIER_FACTOR: u32 = 3;
/// The margin exceeds the time for which a stream holds back a spare write.
const MARGIN: Duration = Duration::from_millis(15);
/// Longer samples count as this long, so that the estimate soon falls after a recovery.
const SAMPLE_MAX: Duration = Duration::from_secs(2);
/// An estimate is dropped after this time without a sample.
const LIFETIME: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PUBLISH_INTERVAL: Duration = Duration::from_millis(100);

/// The time that a replica has taken for one short request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LatencySample {
    /// The replica, which may be this node.
    pub node: NodeId,
    /// The class of the request.
    pub class: OpClass,
    /// The time from the request until `at`.
    pub latency: Duration,
    /// Whether the replica has served the request. After a refusal or without a response, `latency` is a
    /// lower bound.
    pub is_served: bool,
    /// When the sample was taken.
    pub at: Time,
}

/// The estimates of one coordinating node. Requests read a copy of them without a lock.
#[derive(Debug, Default)]
pub(crate) struct ReplicaLatencies {
    state: Mutex<State>,
    published: ArcSwap<Estimates>,
    /// Whether any estimate exceeds [`MARGIN`]. Otherwise `published` is neither updated nor read.
    may_have_outlier: AtomicBool,
    next_probe_micros: AtomicU64,
}

type Estimates = BTreeMap<(NodeId, OpClass), Estimate>;

#[derive(Debug, Default)]
struct State {
    estimates: Estimates,
    publish_at: Time,
}

#[derive(Clone, Copy, Debug, Default)]
struct Estimate {
    latency: Duration,
    updated_at: Time,
}

impl ReplicaLatencies {
    pub(crate) fn record(&self, sample: LatencySample) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (sample.node, sample.class);
        state.estimates.entry(key).or_default().add(sample);
        if sample.at < state.publish_at {
            return;
        }
        state.publish_at = sample.at.after(PUBLISH_INTERVAL);
        state.estimates.retain(|_, one| one.is_recent(sample.at));
        let may_have_outlier = state.estimates.values().any(|one| one.latency > MARGIN);
        if may_have_outlier {
            self.published.store(Arc::new(state.estimates.clone()));
        }
        self.may_have_outlier.store(may_have_outlier, Relaxed);
    }

    /// Makes a request that starts at `now` contact the outliers of `class` last.
    #[inline]
    pub(crate) fn avoid_outliers(&self, targets: &mut ReplicaTargets, class: OpClass, now: Time) {
        if self.may_have_outlier.load(Relaxed) {
            self.compare_replicas(targets, class, now);
        }
    }

    fn compare_replicas(&self, targets: &mut ReplicaTargets, class: OpClass, now: Time) {
        let estimates = self.published.load();
        let replicas = targets.replicas();
        let mut ranked = [(Duration::ZERO, NodeId::new(0)); REPLICAS_MAX];
        let mut count = 0;
        let usable = targets.healthy().and(targets.readers());
        for index in usable.and(replicas.local_members()).iter() {
            let node = replicas.nodes()[index];
            let latency = match estimates.get(&(node, class)) {
                Some(estimate) if estimate.is_recent(now) => estimate.latency,
                // Reads use only some of the replicas, so assume that another one is fast.
                _ if class == OpClass::Read => Duration::ZERO,
                _ => continue,
            };
            ranked[count] = (latency, node);
            count += 1;
        }
        // Keep a majority in front. An outlier would otherwise rank no higher than a suspected replica.
        let majority = replicas.local_members().len() / 2 + 1;
        if count <= majority {
            return;
        }
        let ranked = &mut ranked[..count];
        ranked.sort_unstable();
        let limit = ranked[majority - 1].0 * OUTLIER_FACTOR + MARGIN;
        let outliers = &ranked[ranked.partition_point(|&(latency, _)| latency <= limit)..];
        if outliers.is_empty() || class == OpClass::Read && self.take_probe(now) {
            return;
        }
        sometimes!(OutlierAvoided);
        *targets = targets.deprioritize_slow(|node| outliers.iter().any(|one| one.1 == node));
    }

    /// Returns whether a probe is due, to at most one caller in each interval.
    fn take_probe(&self, now: Time) -> bool {
        let next = |due| (due <= now.micros()).then(|| now.after(PROBE_INTERVAL).micros());
        self.next_probe_micros
            .try_update(Relaxed, Relaxed, next)
            .is_ok()
    }
}

impl Estimate {
    fn add(&mut self, sample: LatencySample) {
        // One late response must not make an outlier.
        let mut latency = sample
            .latency
            .min(self.latency * 4 + MARGIN)
            .min(SAMPLE_MAX);
        if !sample.is_served {
            latency = latency.max(self.latency);
        }
        // Give infrequent samples, such as those of probes, more weight.
        self.latency = if sample.at.since(self.updated_at) < PROBE_INTERVAL / 4 {
            (self.latency * 7 + latency) / 8
        } else {
            (self.latency + latency) / 2
        };
        self.updated_at = sample.at;
    }

    fn is_recent(&self, now: Time) -> bool {
        now.since(self.updated_at) < LIFETIME
    }
}

#[cfg(test)]
mod tests {
    use ringwood_protocol::quorum::{Health, Replica, ReplicaSet, Stage};
    use ringwood_types::Epoch;

    use super::OpClass::{Read, Write};
    use super::*;

    /// The estimates for the replicas 1, 2 and 3.
    #[derive(Default)]
    struct Fixture {
        latencies: ReplicaLatencies,
        now: Time,
        is_silent: bool,
    }

    impl Fixture {
        /// Records a sample for each of the first replicas in each round.
        fn record(&mut self, class: OpClass, millis: &[u64], rounds: usize) {
            for _ in 0..rounds {
                for (number, &millis) in (1..).zip(millis) {
                    self.now = self.now.after(PUBLISH_INTERVAL);
                    self.latencies.record(LatencySample {
                        node: NodeId::new(number),
                        class,
                        latency: Duration::from_millis(millis),
                        is_served: !self.is_silent,
                        at: self.now,
                    });
                }
            }
        }

        fn avoided(&self, class: OpClass) -> Vec<u64> {
            let replicas = [1, 2, 3].map(|number| Replica::in_sync(NodeId::new(number)));
            let replicas = ReplicaSet::new(Epoch::default(), Stage::Settled, &replicas).unwrap();
            let mut targets = ReplicaTargets::new(replicas, |_| Health::Healthy);
            self.latencies.avoid_outliers(&mut targets, class, self.now);
            let avoided = targets.reachable().without(targets.healthy());
            avoided
                .iter()
                .map(|at| replicas.nodes()[at].get())
                .collect()
        }
    }

    #[test]
    fn only_a_replica_far_above_the_median_is_avoided() {
        let cases: [(&[u64], &[u64]); 7] = [
            (&[1, 500, 1], &[2]),
            (&[40, 40, 500], &[3]),
            (&[1, 1, 12], &[]),
            (&[200, 300, 500], &[]),
            (&[1, 500, 500], &[]),
            (&[1, 500], &[]),
            (&[500], &[]),
        ];
        for (millis, expected) in cases {
            let mut fixture = Fixture::default();
            fixture.record(Write, millis, 30);
            assert_eq!(fixture.avoided(Write), expected, "{millis:?}");
        }
    }

    #[test]
    fn one_late_response_makes_no_outlier() {
        let mut fixture = Fixture::default();
        fixture.record(Write, &[1, 1, 1], 10);
        fixture.record(Write, &[5000, 1, 1], 1);
        assert!(fixture.avoided(Write).is_empty());
    }

    #[test]
    fn only_responses_lower_an_estimate() {
        let mut fixture = Fixture::default();
        fixture.record(Write, &[60_000, 1, 1], 30);
        fixture.is_silent = true;
        fixture.record(Write, &[1, 1, 1], 8);
        assert_eq!(fixture.avoided(Write), [1]);
        fixture.is_silent = false;
        fixture.record(Write, &[1, 1, 1], 8);
        assert!(fixture.avoided(Write).is_empty());
    }

    #[test]
    fn one_read_in_each_interval_probes_an_outlier_until_its_estimate_expires() {
        let mut fixture = Fixture::default();
        fixture.record(Read, &[500], 30);
        for _ in 0..10 {
            assert!(fixture.avoided(Read).is_empty());
            assert_eq!(fixture.avoided(Read), [1]);
            fixture.now = fixture.now.after(PROBE_INTERVAL);
        }
        assert!((0..2).all(|_| fixture.avoided(Read).is_empty()));
    }
}
