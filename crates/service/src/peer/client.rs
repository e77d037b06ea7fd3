//! The RPC client: sends requests and one-way messages to other nodes by node id.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use ringwood_node::AdmittedPeers;
use ringwood_protocol::quorum::Failure;
use ringwood_protocol::view::View;
use ringwood_types::{ClusterId, NodeId};
use ringwood_wire::frame::Class;
use ringwood_wire::{Encoded, Kind, RpcRequest};
use tokio::sync::watch;
use tokio::time::Instant;

use super::envelope::{Envelope, RelayResponse};
use super::link::Link;
use super::queue_memory::QueueMemory;
use super::reachability::{Outage, Reachability};
use super::{PeerConfig, VersionFloor};
use crate::admission::Budget;
use crate::telemetry::{Histogram, LatencyCounts, Page, label};
use crate::tls::PeerTls;

/// The addresses of the other nodes and the outgoing connections to them.
#[derive(Debug)]
pub struct Peers {
    config: PeerConfig,
    /// Set when a peer reports a later generation of this node.
    replaced: watch::Sender<Option<u64>>,
    nodes: RwLock<BTreeMap<NodeId, Arc<PeerLinks>>>,
    long_queues: Arc<Budget>,
    admitted: AdmittedPeers,
}

/// The connections to one node: one per message class, so that no message waits behind a less
/// urgent one (`peers-4`).
#[derive(Debug)]
struct PeerLinks {
    address: Arc<str>,
    links: [Link; Class::ALL.len()],
    /// Latency of replica requests to this node.
    latency: Histogram,
}

impl PeerLinks {
    fn link(&self, kind: Kind) -> &Link {
        &self.links[kind.class() as usize]
    }

    /// Returns the state of the link that the failure detector keeps in use.
    fn reachability(&self) -> &Reachability {
        &self.link(Kind::Membership).reachability
    }

    /// Returns the node through which a message of this kind must travel, if any.
    #[inline]
    fn detour(&self, kind: Kind) -> Option<NodeId> {
        Envelope::may_carry(kind).then(|| self.reachability().detour())?
    }
}

impl Peers {
    /// Creates a client that knows no nodes.
    #[must_use]
    pub fn new(config: PeerConfig) -> Self {
        Self::with_queue_bytes(config, usize::MAX)
    }

    /// Like [`Peers::new`], with a limit on the long send queues of all links together.
    pub(crate) fn with_queue_bytes(config: PeerConfig, bytes: usize) -> Self {
        Self {
            long_queues: Arc::new(Budget::new(bytes)),
            config,
            admitted: AdmittedPeers::default(),
            replaced: watch::Sender::new(None),
            nodes: RwLock::default(),
        }
    }

    /// Makes the peers outside `admitted` unreachable for requests that carry data (`sole-voter-1`).
    pub(crate) fn restricted_to(self, admitted: AdmittedPeers) -> Self {
        Self { admitted, ..self }
    }

    /// Returns the id of this node's cluster.
    pub const fn cluster(&self) -> Option<ClusterId> {
        self.config.local.identity.cluster
    }

    /// Returns the lower limit on the protocol version. A listener that has a clone of this client's
    /// configuration shares it.
    #[must_use]
    pub const fn version_floor(&self) -> &VersionFloor {
        &self.config.floor
    }

    /// Returns the TLS configuration of peer connections, if they have one.
    pub const fn tls(&self) -> Option<&PeerTls> {
        self.config.tls.as_ref()
    }

    /// Sets the address (`host:port`) of a node. Connections are opened on demand, and the host
    /// name is resolved for each attempt.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn set_address(&self, node: NodeId, address: &str) {
        let mut nodes = self.nodes.write().unwrap_or_else(PoisonError::into_inner);
        if nodes
            .get(&node)
            .is_some_and(|known| *known.address == *address)
        {
            return;
        }
        let address: Arc<str> = address.into();
        let links = Class::ALL.map(|_| {
            Link::start(
                self.config.clone(),
                node,
                Arc::clone(&address),
                self.replaced.clone(),
                QueueMemory::new(Arc::clone(&self.long_queues)),
            )
        });
        // Replacing the entry closes the connections to the old address.
        nodes.insert(
            node,
            Arc::new(PeerLinks {
                address,
                links,
                latency: Histogram::default(),
            }),
        );
    }

    /// Waits until a peer reports that a later process runs with this node's id, and returns that
    /// process's generation.
    pub async fn replaced(&self) -> u64 {
        let mut replaced = self.replaced.subscribe();
        let told = replaced.wait_for(Option::is_some).await;
        match told.map(|told| *told) {
            Ok(Some(generation)) => generation,
            _ => unreachable!("the sender is here"),
        }
    }

    /// Removes a node and fails its outstanding requests.
    pub fn remove(&self, node: NodeId) {
        let mut nodes = self.nodes.write().unwrap_or_else(PoisonError::into_inner);
        nodes.remove(&node);
    }

    /// Sends a request and waits for the response until `deadline`. Dropping the future cancels the
    /// request if it has not been sent.
    ///
    /// # Errors
    /// [`Failure`], which tells whether the node may have received the request.
    pub fn call<Q: RpcRequest>(
        &self,
        to: NodeId,
        question: &Q,
        deadline: Instant,
    ) -> impl Future<Output = Result<Q::Answer, Failure>> {
        self.call_encoded::<Q>(to, question.to_vec(), deadline)
    }

    /// Like [`Self::call`], for a caller that frees the request before it waits.
    pub(crate) async fn call_encoded<Q: RpcRequest>(
        &self,
        to: NodeId,
        payload: Vec<u8>,
        deadline: Instant,
    ) -> Result<Q::Answer, Failure> {
        const {
            assert!(
                is_answered_by(Q::KIND, Q::ANSWER),
                "the response kind must match the table of kinds"
            )
        }
        let node = self.node(to).filter(|_| self.admitted.allows(to, Q::KIND));
        let node = node.ok_or(Failure::Unreachable)?;
        let began = Instant::now();
        let answer = match node.detour(Q::KIND) {
            None => node.link(Q::KIND).call(Q::KIND, payload, deadline).await,
            // The box keeps the futures of direct requests small.
            Some(via) => Box::pin(self.call_via(via, to, Q::KIND, payload, deadline)).await,
        };
        let is_timed = matches!(Q::ANSWER, Kind::ReplicaReply | Kind::ReplicaBatchReply);
        if is_timed && matches!(answer, Ok(_) | Err(Failure::NoResponse)) {
            node.latency.add(began.elapsed());
        }
        Q::Answer::decode(&answer?).map_err(|cause| {
            tracing::warn!(node = %to, kind = %Q::ANSWER, %cause, "cannot decode a response from a peer");
            // The node received the request, but its outcome is unknown.
            Failure::NoResponse
        })
    }

    /// Returns whether the link for this kind of message is reconnecting or silent.
    pub(crate) fn is_down(&self, node: NodeId, kind: Kind) -> bool {
        self.node(node)
            .is_none_or(|node| node.link(kind).reachability.is_down())
    }

    /// Sends a one-way message without waiting. The message is silently dropped if there is no
    /// connection or the queue is full.
    pub fn send(&self, to: NodeId, kind: Kind, payload: Vec<u8>) {
        let Some(node) = self.node(to) else { return };
        match node.detour(kind).zip(self.config.local.identity.node) {
            None => node.link(kind).send_one_way(kind, payload),
            Some((via, me)) => {
                let envelope = Envelope::new((me, to), kind, payload, Duration::ZERO);
                self.send(via, Kind::RelayMessage, envelope.to_vec());
            }
        }
    }

    /// Returns the running peers to which this node has no working link, with the reasons.
    pub(crate) fn broken_links(&self) -> Vec<(NodeId, Outage)> {
        let nodes = self.nodes.read().unwrap_or_else(PoisonError::into_inner);
        let faults = nodes
            .iter()
            .map(|(&id, node)| Some((id, node.reachability().fault()?)));
        faults.flatten().collect()
    }

    /// Pairs each peer whose link is down with a node that may reach it: its current detour, or else
    /// a random peer whose link is up.
    pub(super) fn detour_candidates(&self) -> Vec<(NodeId, NodeId)> {
        let nodes = self.nodes.read().unwrap_or_else(PoisonError::into_inner);
        let links = || nodes.iter().map(|(&id, node)| (id, node.reachability()));
        let random = || {
            let up = links().filter_map(|(id, link)| link.is_up().then_some(id));
            up.max_by_key(|_| self.config.random.next_u64())
        };
        let down = links().filter(|(_, link)| link.is_down());
        down.filter_map(|(id, link)| Some((id, link.detour().or_else(random)?)))
            .collect()
    }

    pub(super) fn set_detour(&self, to: NodeId, via: Option<NodeId>) {
        if let Some(node) = self.node(to) {
            node.reachability().set_detour(via);
        }
    }

    /// Sends a request to `to` through the node `via`, and returns the payload of the response.
    pub(super) async fn call_via(
        &self,
        via: NodeId,
        to: NodeId,
        kind: Kind,
        payload: Vec<u8>,
        deadline: Instant,
    ) -> Result<Vec<u8>, Failure> {
        let me = self
            .config
            .local
            .identity
            .node
            .ok_or(Failure::Unreachable)?;
        let envelope = Envelope::new((me, to), kind, payload, deadline - Instant::now());
        let response = self.call_relay(via, envelope.to_vec(), deadline).await;
        // INVARIANT peers-1: the request may have reached its target.
        response.map(Vec::from).ok_or(Failure::NoResponse)
    }

    /// Sends the envelope of a request to the next node on its way.
    pub(super) async fn call_relay(
        &self,
        next: NodeId,
        envelope: Vec<u8>,
        deadline: Instant,
    ) -> RelayResponse {
        let node = self
            .node(next)
            .filter(|node| !node.reachability().is_down())?;
        let response = node
            .link(Kind::RelayRequest)
            .call(Kind::RelayRequest, envelope, deadline);
        RelayResponse::decode(&response.await.ok()?).ok()?
    }

    /// Returns the durations of all replica requests to `node`.
    pub(crate) fn latency(&self, node: NodeId) -> LatencyCounts {
        self.node(node)
            .map(|node| node.latency.counts())
            .unwrap_or_default()
    }

    /// Writes the latency histogram of each active member of `view`.
    pub(crate) fn render(&self, view: &View, page: &mut Page) {
        page.family(
            "ringwood_peer_request_duration_seconds",
            "histogram",
            "Latency of replica requests to other nodes, including requests that timed out. A batch counts once.",
        );
        for member in view.nodes().iter().filter(|one| one.state.is_active()) {
            if let Some(node) = self.node(member.id) {
                Histogram::render(&[&node.latency], &label("peer", &member.name), page);
            }
        }
    }

    fn node(&self, node: NodeId) -> Option<Arc<PeerLinks>> {
        let nodes = self.nodes.read().unwrap_or_else(PoisonError::into_inner);
        nodes.get(&node).cloned()
    }
}

const fn is_answered_by(question: Kind, answer: Kind) -> bool {
    match question.answer() {
        Some(known) => known.number() == answer.number(),
        None => false,
    }
}
