//! Measures the skew between this node's clock and the clocks of its peers.
//!
//! Peers reject versions whose timestamp is far in their future. Once that time arrived, such a
//! version would win over everything written in the meantime. A node must therefore know whether
//! its own clock is ahead.
//!
//! Every status response carries the responder's own time. It never carries a time learned from
//! another node, because a wrong time would then outlive the clock that produced it. Each sample is
//! an interval that spans the round trip, so network delay cannot make a clock look wrong.
//!
//! # Invariants
//! - `clocks-1` (28): in a last-write-wins namespace, a node assigns no versions while its time is
//!   ahead of most peers by more than they accept. After a start, a node serves nothing until it
//!   has sampled the time of some peers.
//! - `clocks-2` (19): once most nodes show a clock to be wrong, that clock sets no expiry time and
//!   times no request.
//! - `clocks-3` (27): a jump of the system clock is confirmed, however large, if half of the peers
//!   show the same time. That includes the jump over the downtime at a start.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_types::{Hlc, NodeId};

use super::context::Context;
use super::outbox::StatusPurpose;
use crate::coverage::sometimes;
use crate::storage::PeerClockOffset;

/// The usual time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The time between two samples while this node's clock appears to be ahead.
const RESAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The time between two additional samples of the peers whose time is unknown or differs.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of peers to sample before serving. Half of the peers suffice if they agree.
const STARTUP_SAMPLES: usize = 2;
/// After this time the node serves without enough samples, assuming that the peers are down.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The latest time sample of each peer.
#[derive(Debug)]
pub(super) struct ClockSkew {
    /// When this node started.
    since: Time,
    samples: BTreeMap<NodeId, PeerClockOffset>,
    all_peers: Rotation,
    /// A missing or outdated sample can delay expiry, so these peers are sampled more often.
    doubtful_peers: Rotation,
    /// Whether the start-up measurement has finished.
    is_measured: bool,
    is_ahead: bool,
}

/// Chooses peers in round-robin order.
#[derive(Debug)]
struct Rotation {
    last: Option<NodeId>,
    chosen_at: Time,
}

impl ClockSkew {
    pub(super) const fn new(now: Time) -> Self {
        Self {
            since: now,
            samples: BTreeMap::new(),
            all_peers: Rotation::new(now),
            doubtful_peers: Rotation::new(now),
            is_measured: false,
            is_ahead: false,
        }
    }

    /// Returns whether a peer has responded since this node started, and is still an active member.
    pub(super) fn has_responded(&self, node: NodeId) -> bool {
        self.samples.contains_key(&node)
    }

    pub(super) const fn is_measured(&self) -> bool {
        self.is_measured
    }

    /// Records the time in a response to a request that was sent at the monotonic time `sent_at`.
    pub(super) fn on_peer_time(
        &mut self,
        cx: &Context,
        peer: NodeId,
        sent_at: Duration,
        time: Hlc,
    ) {
        let minus = |elapsed: Duration| {
            let elapsed = i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX);
            time.millis().cast_signed() - elapsed
        };
        if peer != cx.me {
            let (earliest, latest) = (minus(cx.node.shared.clock.monotonic()), minus(sent_at));
            self.samples
                .insert(peer, PeerClockOffset { earliest, latest });
            self.evaluate(cx);
        }
    }

    /// Samples the next peer if that is due, and reevaluates the skew.
    pub(super) fn tick(&mut self, cx: &mut Context, now: Time) {
        let topology = cx.metadata.topology();
        let peers: Vec<NodeId> = active_peers(cx).collect();
        self.samples.retain(|node, _| peers.contains(node));
        let store = &cx.node.shared.store;
        // If two clocks disagree, a third one decides.
        let enough = match store.peer_time().is_skewed(store.own_time()) {
            true => peers.len().min(STARTUP_SAMPLES),
            false => peers.len().div_ceil(2).min(STARTUP_SAMPLES),
        };
        let is_late = now.since(self.since) >= STARTUP_TIMEOUT;
        self.is_measured |= topology.is_some() && (self.samples.len() >= enough || is_late);
        let interval = match (self.is_measured, self.is_ahead) {
            (false, _) => Duration::ZERO,
            (true, true) => RESAMPLE_INTERVAL,
            (true, false) => SAMPLE_INTERVAL,
        };
        let is_doubtful = |peer: &NodeId| {
            let agrees = |one: &PeerClockOffset| store.peer_time().agrees(*one, store.db().now());
            !cx.health.is_unhealthy(*peer) && !self.samples.get(peer).is_some_and(agrees)
        };
        let doubtful = peers.iter().copied().filter(is_doubtful);
        let due = [
            self.all_peers.choose(now, interval, peers.iter().copied()),
            self.doubtful_peers.choose(now, RECHECK_INTERVAL, doubtful),
        ];
        for peer in due.into_iter().flatten() {
            cx.outbox.request_status(StatusPurpose::Time, peer, []);
        }
        self.evaluate(cx);
    }

    /// INVARIANT clocks-1: passes the samples to the store, which assigns versions and expires data.
    fn evaluate(&mut self, cx: &Context) {
        let store = &cx.node.shared.store;
        store.peer_time().set(self.samples.values());
        if cx.metadata.topology().is_some() {
            let samples = active_peers(cx).filter_map(|peer| self.samples.get(&peer).copied());
            store.majority.confirm(store.db().now());
            store.majority.set(active_peers(cx).count(), samples);
        }
        // INVARIANT majority-3: a sole replica leaves the expiry of its reads to the engine.
        let (clock, own) = (store.db().clock(), store.db().now());
        clock.hide_by(Some(store.majority.for_reads(own)).filter(|&time| time > own));
        // INVARIANT clocks-3. ORDER: read the wall clock first. A store that follows that clock is
        // then never behind the reading.
        let wall = cx.node.shared.clock.wall();
        let is_held_back = clock.confirmed(store.db().now()) < wall;
        let samples = self.samples.values();
        let agreeing = samples
            .filter(|one| store.peer_time().agrees(**one, wall))
            .count();
        if is_held_back && 2 * agreeing >= self.samples.len().max(1) {
            sometimes!(ClockConfirmed);
            store.db().confirm_clock(wall);
        }
        let time = store.own_time();
        let is_ahead = store.peer_time().is_too_far_ahead(time);
        if std::mem::replace(&mut self.is_ahead, is_ahead) == is_ahead {
            return;
        }
        match is_ahead {
            true => tracing::warn!(
                ahead = ?store.peer_time().lead(time),
                "this node's time is ahead of most other nodes, so they assign versions to its \
                 writes. Correct this machine's clock. If the clocks are already correct, stop the \
                 node and run `ringwood reset-clock`"
            ),
            false => tracing::info!("this node's time is no longer ahead of the other nodes"),
        }
    }
}

impl Rotation {
    const fn new(now: Time) -> Self {
        Self {
            last: None,
            chosen_at: now,
        }
    }

    /// Returns the next of `peers`, if `interval` has passed since the last choice.
    fn choose(
        &mut self,
        now: Time,
        interval: Duration,
        peers: impl Iterator<Item = NodeId>,
    ) -> Option<NodeId> {
        if now.since(self.chosen_at) < interval {
            return None;
        }
        self.chosen_at = now;
        self.last = peers.min_by_key(|&peer| (Some(peer) <= self.last, peer));
        self.last
    }
}

fn active_peers(cx: &Context) -> impl Iterator<Item = NodeId> {
    let topology = cx.metadata.topology();
    let nodes = topology.into_iter().flat_map(|topology| topology.nodes());
    let peers = nodes.filter(|node| node.id != cx.me && node.state.is_active());
    peers.map(|node| node.id)
}
