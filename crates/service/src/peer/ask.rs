//! Asking and telling other nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use ringwood_protocol::coordinator::Failure;
use ringwood_protocol::topology::View;
use ringwood_types::NodeId;
use ringwood_wire::frame::Class;
use ringwood_wire::{Encoded, Kind, Question};
use tokio::sync::watch;
use tokio::time::Instant;

use super::PeerConfig;
use super::link::Link;
use crate::telemetry::{Histogram, Page};

/// The other nodes, as this one asks them.
#[derive(Debug)]
pub struct Peers {
    config: PeerConfig,
    /// The start of this node that others have heard later than this one.
    replaced: watch::Sender<Option<u64>>,
    nodes: RwLock<BTreeMap<NodeId, Arc<Node>>>,
}

/// Another node: a connection for each class of messages, so that none waits behind a less urgent one.
#[derive(Debug)]
struct Node {
    address: Arc<str>,
    links: [Link; Class::ALL.len()],
    /// Of what it was asked as a replica.
    latency: Histogram,
}

impl Node {
    fn link(&self, kind: Kind) -> &Link {
        &self.links[kind.class() as usize]
    }
}

impl Peers {
    /// Nobody yet.
    #[must_use]
    pub fn new(config: PeerConfig) -> Self {
        Self {
            config,
            replaced: watch::Sender::new(None),
            nodes: RwLock::default(),
        }
    }

    /// Says where a node listens: a host's name or address, and a port. The name is looked up each time that the
    /// node is dialled, which it is when somebody has something for it.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn set(&self, node: NodeId, address: &str) {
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
            )
        });
        // Connections to where it was end here.
        nodes.insert(
            node,
            Arc::new(Node {
                address,
                links,
                latency: Histogram::default(),
            }),
        );
    }

    /// Waits until another node says that a later process runs as this one, and gives that one's generation.
    pub async fn replaced(&self) -> u64 {
        let mut replaced = self.replaced.subscribe();
        let told = replaced.wait_for(Option::is_some).await;
        match told.map(|told| *told) {
            Ok(Some(generation)) => generation,
            _ => unreachable!("the sender is here"),
        }
    }

    /// Forgets a node. Who waits for its answers hears that none will come.
    pub fn remove(&self, node: NodeId) {
        let mut nodes = self.nodes.write().unwrap_or_else(PoisonError::into_inner);
        nodes.remove(&node);
    }

    /// Asks a node, and waits for its answer until `deadline`. A question that is dropped before it was sent will
    /// not be.
    ///
    /// # Errors
    /// [`Failure`], which says whether the node may have been asked.
    pub async fn ask<Q: Question>(
        &self,
        to: NodeId,
        question: &Q,
        deadline: Instant,
    ) -> Result<Q::Answer, Failure> {
        const {
            assert!(
                is_answered_by(Q::KIND, Q::ANSWER),
                "as the table of kinds has it"
            )
        }
        let node = self.node(to).ok_or(Failure::Unreachable)?;
        let link = node.link(Q::KIND);
        let began = Instant::now();
        let answer = link.ask(Q::KIND, question.to_vec(), deadline).await;
        if Q::KIND == Kind::Replica && matches!(answer, Ok(_) | Err(Failure::Silent)) {
            node.latency.add(began.elapsed());
        }
        Q::Answer::decode(&answer?).map_err(|cause| {
            tracing::warn!(node = %to, kind = %Q::ANSWER, %cause, "an answer cannot be read");
            // What it means is not known; that the question was taken is.
            Failure::Silent
        })
    }

    /// Tells a node something that is not answered. It never waits: where there is no connection, or no room, nothing
    /// is sent, and nobody hears of it.
    pub fn tell(&self, to: NodeId, kind: Kind, payload: Vec<u8>) {
        if let Some(node) = self.node(to) {
            node.link(kind).tell(kind, payload);
        }
    }

    /// Writes how long the members of `view` take to answer.
    pub(crate) fn render(&self, view: &View, page: &mut Page) {
        page.family(
            "ringwood_peer_request_duration_seconds",
            "histogram",
            "From a question to another replica to its answer, or until none can come, by node.",
        );
        for member in view.nodes().iter().filter(|one| one.state.lives()) {
            if let Some(node) = self.node(member.id) {
                Histogram::render(&[&node.latency], &format!("peer={:?}", member.name), page);
            }
        }
    }

    fn node(&self, node: NodeId) -> Option<Arc<Node>> {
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
