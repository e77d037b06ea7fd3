//! The client's copy of the ring: the nodes, and the replicas of each partition and shard.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_api::json::{RingNamespace, RingNode, RingReply};
use ringwood_types::{PartitionCount, Ring, Routing};
use tokio::time::Instant;

use super::leadership::Leadership;
use super::{region, shuffled};
use crate::config::Config;
use crate::transport::{Address, Endpoint};

/// The data that a request concerns.
#[derive(Clone, Debug, Default)]
pub(crate) struct Target {
    pub(crate) namespace: Option<Arc<str>>,
    pub(crate) place: Place,
    /// Whether the followers of a shard serve the request as well as its leader.
    pub(crate) any_replica: bool,
    /// Whether every node can serve the request from its hot key cache, if the namespace is eventual.
    pub(crate) is_cacheable: bool,
}

/// A position within a namespace.
#[derive(Clone, Debug, Default)]
pub(crate) enum Place {
    #[default]
    Anywhere,
    Key(Bytes),
    Prefix(Bytes),
    Lease(u64),
}

pub(super) struct RingCopy {
    cluster: String,
    epoch: u64,
    ring: Ring,
    /// In the order of the reply. A node with an invalid address is `None`.
    nodes: Vec<Option<Node>>,
    /// The region in which the client works.
    region: Option<String>,
    /// The endpoints of the nodes in `region`, or of all nodes if it is `None`.
    pub(super) local: Vec<Arc<Endpoint>>,
    /// The endpoints of the other nodes.
    pub(super) remote: Vec<Arc<Endpoint>>,
    /// Whether the configured addresses are known to lead to another region than `region`.
    pub(super) has_remote_seeds: bool,
    partitions: Vec<Vec<usize>>,
    namespaces: HashMap<String, Layout>,
}

struct Node {
    endpoint: Arc<Endpoint>,
    leadership: Arc<Leadership>,
    is_in_other_zone: bool,
    is_remote: bool,
}

struct Layout {
    routing: Routing,
    /// For a strong namespace: the mapping to shards, and the voters of each shard.
    shards: Option<(Ring, Vec<Vec<usize>>)>,
}

impl RingCopy {
    /// Builds the copy, and keeps the connections of `old`. Returns `None` for a standalone node
    /// and for an invalid reply.
    pub(super) fn new(reply: &RingReply, old: Option<&Self>, config: &Config) -> Option<Self> {
        let (cluster, seed) = (reply.cluster.clone()?, reply.seed.parse().ok()?);
        let adopted = old.and_then(|old| old.region.as_deref());
        let region = region::choose(reply, adopted, config);
        let is_remote = |other: &str| region.as_ref().is_some_and(|own| own != other);
        let known = old.iter().flat_map(|old| old.nodes.iter().flatten());
        let known: HashMap<_, _> = known.map(|one| (&one.endpoint.identity, one)).collect();
        let node = |node: &RingNode| {
            let identity = Some(format!("{cluster}/{}", node.id));
            let address = Address::parse(&node.address, config.uses_tls).ok()?;
            let (endpoint, leadership) = match known.get(&identity).copied() {
                Some(old) if old.endpoint.address.url == address.url => {
                    (Arc::clone(&old.endpoint), Arc::clone(&old.leadership))
                }
                _ => (Endpoint::new(address, identity, config), Arc::default()),
            };
            let is_in_other_zone = config.zone.as_ref().is_some_and(|own| *own != node.zone);
            Some(Node {
                endpoint,
                leadership,
                is_in_other_zone,
                is_remote: is_remote(&node.region),
            })
        };
        let nodes: Vec<_> = reply.nodes.iter().map(node).collect();
        let layout = |one: &RingNamespace| Some((one.name.clone(), Layout::new(one, seed)?));
        let endpoints = |is_remote| {
            let chosen = (nodes.iter().flatten()).filter(|node| node.is_remote == is_remote);
            chosen.map(|node| Arc::clone(&node.endpoint)).collect()
        };
        Some(Self {
            epoch: reply.epoch,
            ring: ring_of(&reply.partitions, seed)?,
            local: endpoints(false),
            remote: endpoints(true),
            // The first ring comes from a configured address.
            has_remote_seeds: match old.filter(|old| old.region.is_some()) {
                Some(old) => old.has_remote_seeds,
                None => is_remote(&reply.region),
            },
            region,
            partitions: reply.partitions.clone(),
            namespaces: reply.namespaces.iter().filter_map(layout).collect(),
            nodes,
            cluster,
        })
    }

    pub(super) fn is_newer_than(&self, reply: &RingReply) -> bool {
        reply.cluster.as_ref() == Some(&self.cluster) && self.epoch > reply.epoch
    }

    /// Returns the usable node that serves `target` with the fewest hops.
    ///
    /// In an eventual namespace, every in-sync replica assigns versions and reads its own copy. All
    /// of them save the same hop, so the zone and the load decide. `is_remote` selects the nodes
    /// outside the client's region. It does not apply to the leader of a shard, which gives the same
    /// result to clients of every region.
    pub(super) fn owner(
        &self,
        target: &Target,
        is_remote: bool,
        is_usable: impl Fn(&&Arc<Endpoint>) -> bool,
    ) -> Option<&Arc<Endpoint>> {
        let namespace = target.namespace.as_deref()?;
        let layout = self.namespaces.get(namespace)?;
        let (ring, table) = match &layout.shards {
            Some((ring, voters)) => (ring, voters),
            None if target.is_cacheable => return None,
            None => (&self.ring, &self.partitions),
        };
        let slice = slice_of(ring, layout.routing, &target.place)?;
        let replicas = table.get(slice)?;
        let usable = |&index: &usize| self.node(index).filter(|one| is_usable(&&one.endpoint));
        let best = match layout.shards.is_some() && !target.any_replica {
            // If no voter has reported that it leads, the first one is the most likely leader.
            true => (replicas.iter().filter_map(usable)).min_by_key(|node| {
                let leads = node.leadership.leads(namespace, slice);
                (node.endpoint.is_avoided(), !leads)
            }),
            false => (shuffled(replicas).filter_map(usable))
                .filter(|node| node.is_remote == is_remote)
                .min_by_key(|node| {
                    (
                        node.endpoint.is_avoided(),
                        node.is_in_other_zone,
                        node.endpoint.load(),
                    )
                }),
        };
        best.map(|node| &node.endpoint)
    }

    pub(super) fn leadership_polls(
        &self,
        target: &Target,
    ) -> Vec<(Arc<Endpoint>, Arc<Leadership>)> {
        let Some(voters) = self.voters(target).filter(|voters| voters.len() > 1) else {
            return Vec::new();
        };
        let now = Instant::now();
        let voters = voters.iter().filter_map(|&index| self.node(index));
        let due = voters.filter(|one| one.endpoint.is_up() && one.leadership.claim_poll(now));
        due.map(|one| (Arc::clone(&one.endpoint), Arc::clone(&one.leadership)))
            .collect()
    }

    /// Returns the voters of the shard of `target`, if it needs the leader of one.
    fn voters(&self, target: &Target) -> Option<&Vec<usize>> {
        let layout = self.namespaces.get(target.namespace.as_deref()?)?;
        let (ring, voters) = layout.shards.as_ref().filter(|_| !target.any_replica)?;
        voters.get(slice_of(ring, layout.routing, &target.place)?)
    }

    fn node(&self, index: usize) -> Option<&Node> {
        self.nodes.get(index)?.as_ref()
    }
}

impl Layout {
    /// Returns `None` for a routing that only a newer release knows.
    fn new(namespace: &RingNamespace, seed: u64) -> Option<Self> {
        let shards = ring_of(&namespace.shards, seed);
        Some(Self {
            routing: namespace.routing.parse().ok()?,
            shards: shards.map(|ring| (ring, namespace.shards.clone())),
        })
    }
}

fn ring_of(slices: &[Vec<usize>], seed: u64) -> Option<Ring> {
    let count = PartitionCount::new(slices.len().try_into().ok()?)?;
    Some(Ring::new(count, seed))
}

/// Returns the partition or the shard that contains all of `place`.
fn slice_of(ring: &Ring, routing: Routing, place: &Place) -> Option<usize> {
    let bits = ring.partitions().get().ilog2();
    match place {
        _ if bits == 0 => Some(0),
        Place::Anywhere => None,
        Place::Key(key) => Some(ring.partition(key, routing).index()),
        Place::Prefix(prefix) => {
            let group = routing.group_of_prefix(prefix)?;
            Some(ring.partition_of_group(group).index())
        }
        // The top bits of a lease id are a position on the ring.
        Place::Lease(id) => usize::try_from(id >> (u64::BITS - bits)).ok(),
    }
}
