//! Chooses the endpoint for each attempt of a request.
//!
//! Any node serves any request, so within a region the choice affects only speed.
//! The order of preference is:
//!
//! 1. a node that stores the key, which saves the hop from a coordinator;
//! 2. any other discovered node;
//! 3. a configured address, which may be a load balancer;
//! 4. a node of another region, once the client's own region is unreachable (see `region`).
//!
//! A request uses a discovered node only while that node is up. Background probes find out which
//! nodes are, so no request waits for an address that the client's network cannot reach.

mod leadership;
mod region;
mod ring;

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, PoisonError, RwLock};

use ringwood_api::error::Code;
use ringwood_api::json::RingReply;

use self::leadership::Leadership;
use self::ring::RingCopy;
pub(crate) use self::ring::{Place, Target};
use crate::config::{Config, Routing};
use crate::transport::{Address, Endpoint};

/// The most endpoints that one choice compares or probes. It bounds the cost in a large cluster.
const SAMPLE_LEN: usize = 8;
/// A node that is cut off from its peers passes every probe, but reports these errors.
const CUT_OFF: [Code; 4] = [
    Code::InsufficientReplicas,
    Code::DeadlineExceeded,
    Code::NoLeader,
    Code::WriteUnconfirmed,
];
const NO_SUSPECT: usize = usize::MAX;

pub(crate) struct Router {
    policy: Routing,
    /// The configured addresses. There is at least one.
    pub(crate) seeds: Vec<Arc<Endpoint>>,
    /// The index of the seed that [`Routing::Failover`] uses.
    current: AtomicUsize,
    /// The index of a seed that may be cut off from its peers, or [`NO_SUSPECT`].
    suspect: AtomicUsize,
    ring: RwLock<Option<Arc<RingCopy>>>,
}

impl Router {
    pub(crate) fn new(addresses: Vec<Address>, config: &Config) -> Self {
        let seed = |address| Endpoint::new(address, None, config);
        Self {
            policy: config.routing,
            seeds: addresses.into_iter().map(seed).collect(),
            current: AtomicUsize::new(0),
            suspect: AtomicUsize::new(NO_SUSPECT),
            ring: RwLock::new(None),
        }
    }

    /// Returns the best endpoint that is not in `tried`, if there is one.
    pub(crate) fn pick(&self, target: &Target, tried: &[Arc<Endpoint>]) -> Option<Arc<Endpoint>> {
        let is_new = |one: &&Arc<Endpoint>| !tried.iter().any(|other| Arc::ptr_eq(one, other));
        if self.policy == Routing::Failover {
            let mut in_order = rotated(&self.seeds, self.current.load(Relaxed));
            return in_order.find(is_new).cloned();
        }
        let is_usable = |one: &&Arc<Endpoint>| is_new(one) && is_up_or_probe(one);
        let ring = self.ring();
        let discovered = |is_remote| {
            let ring = ring.as_ref()?;
            let nodes = if is_remote { &ring.remote } else { &ring.local };
            let owner = || ring.owner(target, is_remote, is_usable);
            let owner = (self.policy == Routing::Ring).then(owner).flatten();
            let other = || least_loaded(shuffled(nodes).take(SAMPLE_LEN), is_usable);
            // The sample can miss the few nodes that have been verified so far.
            let verified = || shuffled(nodes).find(|one| one.is_up() && is_new(one));
            owner.or_else(other).or_else(verified).cloned()
        };
        let seed = || least_loaded(shuffled(&self.seeds), is_usable).cloned();
        let any_seed = || shuffled(&self.seeds).find(is_new).cloned();
        discovered(false).or_else(|| {
            let Some(ring) = ring.as_ref().filter(|ring| !ring.remote.is_empty()) else {
                return seed().or_else(any_seed);
            };
            if !region::is_lost(&ring.local) {
                // A node that is only slow or not verified yet comes before another region.
                let may_work = |one: &&Arc<Endpoint>| is_new(one) && !one.has_failed();
                let needs_seed =
                    !ring.has_remote_seeds && !ring.local.iter().any(|one| one.is_up());
                let seed = needs_seed.then(seed).flatten();
                return seed.or_else(|| shuffled(&ring.local).find(may_work).cloned());
            }
            // The client may reach its region only through a load balancer.
            let has_local_seed = !ring.has_remote_seeds && !region::is_lost(&self.seeds);
            match has_local_seed {
                true => seed().or_else(any_seed),
                false => discovered(true).or_else(seed).or_else(any_seed),
            }
        })
    }

    /// Returns the endpoint for the first attempt of a request, or of a new round of attempts.
    pub(crate) fn pick_any(&self, target: &Target) -> Arc<Endpoint> {
        // `pick` finds nothing only if the health of the nodes changes while it runs.
        (self.pick(target, &[])).unwrap_or_else(|| Arc::clone(&self.seeds[0]))
    }

    /// Returns the voters of the shard of `target` whose leadership is due for a poll.
    pub(crate) fn leadership_polls(
        &self,
        target: &Target,
    ) -> Vec<(Arc<Endpoint>, Arc<Leadership>)> {
        let ring = self.ring().filter(|_| self.policy == Routing::Ring);
        ring.map_or_else(Vec::new, |ring| ring.leadership_polls(target))
    }

    /// Records that an endpoint has failed, so that later requests avoid it.
    pub(crate) fn report_down(&self, endpoint: &Arc<Endpoint>) {
        endpoint.mark_down();
        self.leave(endpoint);
    }

    /// Records that an endpoint is slow or hangs, so that later requests avoid it.
    pub(crate) fn report_slow(&self, endpoint: &Arc<Endpoint>) {
        endpoint.suspend();
        self.leave(endpoint);
    }

    /// Records the error code of a request or of a batch item, so that later requests avoid a node
    /// that may be cut off.
    pub(crate) fn report_rejection(&self, endpoint: &Arc<Endpoint>, code: Option<Code>) {
        if !code.is_some_and(|code| CUT_OFF.contains(&code)) {
            return;
        }
        endpoint.avoid();
        let current = self.current.load(Relaxed);
        let can_move = self.policy == Routing::Failover && self.seeds.len() > 1;
        if can_move && Arc::ptr_eq(&self.seeds[current], endpoint) {
            self.suspect.store(current, Relaxed);
        }
    }

    /// Returns the index of the current seed if it may be cut off. Only one caller gets it.
    pub(crate) fn take_suspect(&self) -> Option<usize> {
        let current = self.current.load(Relaxed);
        let take = |index| (index == current).then_some(NO_SUSPECT);
        self.suspect.try_update(Relaxed, Relaxed, take).ok()
    }

    /// Makes [`Routing::Failover`] use the seed `to`, unless it has already left the seed `from`.
    pub(crate) fn switch_seed(&self, from: usize, to: usize) {
        let _ = self.current.compare_exchange(from, to, Relaxed, Relaxed);
        self.suspect.store(NO_SUSPECT, Relaxed);
    }

    fn leave(&self, endpoint: &Arc<Endpoint>) {
        // When several requests report the same failure, the index advances once.
        let _ = self.current.try_update(Relaxed, Relaxed, |index| {
            Arc::ptr_eq(&self.seeds[index], endpoint).then(|| (index + 1) % self.seeds.len())
        });
    }

    pub(crate) fn current_seed(&self) -> &Endpoint {
        &self.seeds[self.current.load(Relaxed)]
    }

    /// Replaces the ring, unless `reply` is invalid or comes from a node that lags behind. Returns
    /// whether it did.
    pub(crate) fn install(&self, reply: &RingReply, config: &Config) -> bool {
        let old = self.ring();
        if old.as_ref().is_some_and(|old| old.is_newer_than(reply)) {
            return false;
        }
        let Some(ring) = RingCopy::new(reply, old.as_deref(), config).map(Arc::new) else {
            return false;
        };
        *self.ring.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&ring));
        // With a few verified nodes, the client outlives the address that it was given.
        for nodes in [&ring.local, &ring.remote] {
            (shuffled(nodes).take(SAMPLE_LEN)).for_each(Endpoint::probe_if_due);
        }
        true
    }

    /// Returns the addresses of the discovered nodes that are up.
    pub(crate) fn direct_addresses(&self) -> Vec<String> {
        let ring = self.ring();
        let nodes = ring
            .iter()
            .flat_map(|ring| ring.local.iter().chain(&ring.remote));
        let up = nodes.filter(|node| node.is_up());
        up.map(|node| node.address.url.clone()).collect()
    }

    fn ring(&self) -> Option<Arc<RingCopy>> {
        let ring = self.ring.read().unwrap_or_else(PoisonError::into_inner);
        ring.clone()
    }
}

fn is_up_or_probe(endpoint: &Arc<Endpoint>) -> bool {
    let is_up = endpoint.is_up();
    if !is_up {
        endpoint.probe_if_due();
    }
    is_up
}

fn least_loaded<'a>(
    endpoints: impl Iterator<Item = &'a Arc<Endpoint>>,
    is_usable: impl Fn(&&Arc<Endpoint>) -> bool,
) -> Option<&'a Arc<Endpoint>> {
    let usable = endpoints.filter(|one| is_usable(one));
    usable.min_by_key(|one| (one.is_avoided(), one.load()))
}

/// Iterates from a random position, so that ties spread evenly.
fn shuffled<T>(items: &[T]) -> impl Iterator<Item = &T> {
    rotated(items, fastrand::usize(..items.len().max(1)))
}

fn rotated<T>(items: &[T], first: usize) -> impl Iterator<Item = &T> {
    items[first..].iter().chain(&items[..first])
}
