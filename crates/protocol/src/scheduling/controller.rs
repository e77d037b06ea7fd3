//! The controller that sets the [`Share`] of heavy work from the latency of short requests.
//!
//! Latency is measured from the start of a request to its end, so it includes the queues of lanes
//! and links and the syncs of all replicas. A late request cuts the share at once, and after a
//! few rounds without one, each further round raises it a little.
//!
//! A cut cannot recall work that has started. A burst therefore starts slowly, as in TCP.
//!
//! Giving way cannot help against a slow disk or a distant replica. If a namespace stays late at the
//! minimum share, its target therefore rises to fit the latency that it has there.
//!
//! Heavy work that one node coordinates also delays the clients of other nodes. A node announces a
//! reduced share, and each node applies the lowest one that it knows.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ringwood_types::{NamespaceId, NodeId};
use ringwood_wire::encoded_fields;

use super::share::Share;
use crate::time::Time;

/// The number of short requests of one namespace that the controller measures in a round.
pub const SAMPLES_PER_ROUND: u8 = 16;
/// The lowest latency at which a short request counts as late.
const TARGET_MIN: Duration = Duration::from_millis(5);
/// The share is cut if at least one in this many samples is late.
const LATE_ONE_IN: u32 = 48;
/// The share rises from this round after a cut on.
const RECOVERY_ROUNDS: u8 = 3;
/// The number of rounds from which a target is derived.
const ROUNDS_PER_TARGET: usize = 16;
/// How long a namespace counts as active after a request.
const ACTIVE_FOR: Duration = Duration::from_secs(1);
/// How long the target of an inactive namespace is kept.
const TARGET_LIFETIME: Duration = Duration::from_secs(60);
/// The time between two announcements, unless the share is cut.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(200);
/// How long an announcement applies.
const PRESSURE_LIFETIME: Duration = Duration::from_millis(500);
/// Heavy work starts slowly again after a pause of this length. A slow start ends after an equal
/// pause in the short requests.
const RESTART_AFTER: Duration = Duration::from_millis(200);
/// The node is congested if no sample of a round is faster than this.
const CONGESTED_LATENCY: Duration = Duration::from_millis(500);
/// The number of samples that such a round must have.
const CONGESTED_SAMPLES: u32 = 8;

/// A node's announcement that its short requests are late.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pressure {
    share: Share,
    /// The namespace of those requests, or `None` if there are several.
    namespace: Option<NamespaceId>,
}

encoded_fields!(Pressure { share, namespace });

#[derive(Debug, Default)]
pub(super) struct Controller {
    latencies: BTreeMap<NamespaceId, Latency>,
    /// The share that this node's own requests call for.
    own: Share,
    /// The value of `own` at the start of the round. The cuts of one round do not multiply.
    base: Share,
    round: Tally,
    previous_samples: u32,
    peers: BTreeMap<NodeId, (Time, Pressure)>,
    /// The lowest share in `peers`.
    remote: Share,
    /// The active namespaces of this node and of `peers`.
    active: Active,
    next_announcement: Time,
    /// The limit on the share of bulk and background work during its slow start.
    ramp: Share,
    /// The slow start is repeated from this time on.
    restart_at: Time,
    /// Like `ramp`, for the window of short requests. Neither is announced.
    short_ramp: Share,
    /// The number of rounds until the share may rise.
    recovery: u8,
    is_congested: bool,
}

/// The samples of all namespaces in one round.
#[derive(Debug, Default)]
struct Tally {
    samples: u32,
    late: u32,
    has_cut: bool,
    /// Whether a sample was faster than [`CONGESTED_LATENCY`].
    has_prompt_sample: bool,
    /// Whether a namespace had a standing queue.
    has_backlog: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Active {
    #[default]
    None,
    One(NamespaceId),
    Several,
}

/// The recent latency of one namespace.
#[derive(Debug, Default)]
struct Latency {
    /// The target, if it exceeds [`TARGET_MIN`].
    learned: Duration,
    seen_at: Time,
    /// The time at which the namespace last became active.
    active_since: Time,
    /// The number of samples in this round, and the slowest of them.
    round: (u8, Duration),
    /// The slowest sample of each round since the target was set.
    history: Vec<Duration>,
    /// The number of those rounds in which the share was near its minimum.
    rounds_at_minimum: usize,
}

impl Controller {
    pub(super) fn share(&self) -> Share {
        self.own.min(self.remote)
    }

    /// Returns the share, limited by the slow start of bulk and background work.
    pub(super) fn slice_share(&self) -> Share {
        self.share().min(self.ramp)
    }

    /// Returns the share, limited by the slow start of short requests.
    pub(super) fn short_share(&self) -> Share {
        self.share().min(self.short_ramp)
    }

    pub(super) const fn is_congested(&self) -> bool {
        self.is_congested
    }

    pub(super) fn is_idle(&self) -> bool {
        self.active == Active::None
    }

    pub(super) fn has_several_namespaces(&self) -> bool {
        self.active == Active::Several
    }

    pub(super) fn has_neighbour(&self, namespace: NamespaceId) -> bool {
        self.active.with(Some(namespace)) == Active::Several
    }

    /// Keeps a namespace with a standing queue active, without measuring its request.
    pub(super) fn on_backlog(&mut self, now: Time, namespace: NamespaceId) {
        self.latencies.entry(namespace).or_default().touch(now);
        self.active = self.active.with(Some(namespace));
        self.round.has_backlog = true;
    }

    /// Handles many concurrent short requests of one namespace. They start slowly if the namespace
    /// has just become active beside another one.
    pub(super) fn on_short_burst(&mut self, now: Time, namespace: NamespaceId) {
        if !self.has_neighbour(namespace) {
            return;
        }
        let latency = self.latencies.entry(namespace).or_default();
        latency.touch(now);
        if now.since(latency.active_since) < super::ROUND {
            (self.short_ramp, self.active) = (Share::START, Active::Several);
        }
    }

    /// Handles a slice that arrives while another one runs. After a pause, slices start slowly on a
    /// node that also serves short requests.
    pub(super) fn on_concurrent_slice(&mut self, now: Time) {
        if now >= self.restart_at && !self.latencies.is_empty() {
            self.ramp = Share::START;
        }
        self.restart_at = now.after(RESTART_AFTER);
    }

    /// Records the latency of a short request.
    pub(super) fn observe(&mut self, now: Time, namespace: NamespaceId, took: Duration) {
        let latency = self.latencies.entry(namespace).or_default();
        let (samples, slowest) = latency.round;
        if samples == SAMPLES_PER_ROUND {
            return;
        }
        latency.touch(now);
        latency.round = (samples + 1, slowest.max(took));
        self.round.has_prompt_sample |= took < CONGESTED_LATENCY;
        self.active = self.active.with(Some(namespace));
        self.round.samples += 1;
        let target = latency.learned.max(TARGET_MIN);
        if took > target {
            self.round.late += 1;
            if self.round.late * LATE_ONE_IN >= self.previous_samples {
                self.own = self.own.min(self.base.cut(target, took, self.round.late));
                self.round.has_cut = true;
            }
        }
    }

    pub(super) fn on_pressure(&mut self, now: Time, from: NodeId, pressure: Pressure) {
        self.peers.insert(from, (now, pressure));
        self.remote = self.remote.min(pressure.share);
        self.active = self.active.with(pressure.namespace);
    }

    /// Ends a round, and returns the announcement that is due.
    pub(super) fn end_round(&mut self, now: Time) -> Option<Pressure> {
        let (share, mut local) = (self.share(), Active::None);
        self.latencies.retain(|&namespace, latency| {
            latency.end_round(share);
            if now.since(latency.seen_at) < ACTIVE_FOR {
                local = local.with(Some(namespace));
            }
            now.since(latency.seen_at) < TARGET_LIFETIME
        });
        let round = mem::take(&mut self.round);
        self.is_congested = match round.has_prompt_sample {
            true => self.is_congested && round.has_backlog,
            false => self.is_congested || round.samples >= CONGESTED_SAMPLES,
        };
        self.recovery = match round.has_cut {
            true => RECOVERY_ROUNDS,
            false => self.recovery.saturating_sub(1),
        };
        if local == Active::None {
            (self.own, self.is_congested) = (Share::FULL, false);
        } else if self.recovery == 0 {
            self.own = self.own.raised();
        }
        let is_quiet = (self.latencies.values()).all(|one| now.since(one.seen_at) >= RESTART_AFTER);
        for ramp in [&mut self.ramp, &mut self.short_ramp] {
            *ramp = match round.has_cut {
                _ if is_quiet || *ramp == Share::FULL => Share::FULL,
                true => ramp.halved(),
                false if self.recovery > 0 => *ramp,
                false => ramp.raised(),
            };
        }
        (self.base, self.previous_samples) = (self.own, round.samples);

        (self.peers).retain(|_, (at, _)| now.since(*at) < PRESSURE_LIFETIME);
        (self.remote, self.active) = (Share::FULL, local);
        for (_, pressure) in self.peers.values() {
            self.remote = self.remote.min(pressure.share);
            self.active = self.active.with(pressure.namespace);
        }

        if self.own == Share::FULL || !round.has_cut && now < self.next_announcement {
            return None;
        }
        self.next_announcement = now.after(ANNOUNCE_INTERVAL);
        Some(Pressure {
            share: self.own,
            namespace: match local {
                Active::One(namespace) => Some(namespace),
                _ => None,
            },
        })
    }
}

impl Active {
    /// Adds one namespace, or several for `None`.
    fn with(self, namespace: Option<NamespaceId>) -> Self {
        match namespace.map(Self::One) {
            Some(one) if self == Self::None || self == one => one,
            _ => Self::Several,
        }
    }
}

impl Latency {
    fn touch(&mut self, now: Time) {
        if now.since(self.seen_at) >= ACTIVE_FOR {
            self.active_since = now;
        }
        self.seen_at = now;
    }

    fn end_round(&mut self, share: Share) {
        let (1.., slowest) = mem::take(&mut self.round) else {
            return;
        };
        self.history.push(slowest);
        self.rounds_at_minimum += usize::from(share.is_near_minimum());
        if self.history.len() < ROUNDS_PER_TARGET {
            return;
        }
        self.history.sort_unstable();
        let median = self.history[ROUNDS_PER_TARGET / 2];
        // A namespace may have its slow requests in only some of the rounds.
        let high = self.history[ROUNDS_PER_TARGET * 3 / 4];
        self.learned = match mem::take(&mut self.rounds_at_minimum) > ROUNDS_PER_TARGET / 2 {
            true => (median * 3 / 2).max(high * 9 / 8),
            false => self.learned.min(high * 2),
        };
        self.history.clear();
    }
}

#[cfg(test)]
mod tests {
    use ringwood_wire::Encoded;

    use super::*;

    const NAMESPACE: NamespaceId = NamespaceId::new(7);

    fn round(controller: &mut Controller, number: u64, took_ms: u64) -> Option<Pressure> {
        let now = Time::from_micros(number * 100_000);
        controller.observe(now, NAMESPACE, Duration::from_millis(took_ms));
        controller.end_round(now)
    }

    #[test]
    fn slow_disk_does_not_reduce_the_share_for_long() {
        let mut controller = Controller::default();
        let reduced = (0..100).filter(|&number| round(&mut controller, number, 40).is_some());
        assert!(matches!(reduced.max(), Some(16..50)));
        assert!(round(&mut controller, 100, 100).is_some());
    }

    #[test]
    fn announcement_has_a_stable_encoding_and_expires() {
        let pressure = round(&mut Controller::default(), 0, 10).unwrap();
        assert_eq!(pressure.to_vec(), [16, 1, 7, 0, 0, 0]);
        assert_eq!(Pressure::decode(&pressure.to_vec()), Ok(pressure));
        assert!(Pressure::decode(&[0, 0]).is_err() && Pressure::decode(&[65, 0]).is_err());

        let mut peer = Controller::default();
        peer.on_pressure(Time::ZERO, NodeId::new(1), pressure);
        assert_eq!(round(&mut peer, 4, 1), None);
        assert_eq!(peer.share(), pressure.share);
        assert!(!peer.has_several_namespaces());
        assert_eq!(round(&mut peer, 5, 1), None);
        assert_eq!(peer.share(), Share::FULL);
    }
}
