//! The fence of an eventual namespace: a wait until quorums have every write of its earlier terms.
//!
//! The caller sends a [`TermRequest`] to every data node in *rounds*, and passes the reports to a [`ReplicaFence`].
//! The fence reads no keys. It has three stages:
//!
//! 1. Each node becomes *closed*: it has applied the term, and holds no intents of the namespace and no hints.
//! 2. In the next round, the seen-clocks therefore have the dot of every write of an earlier term.
//! 3. The rounds continue until a majority of the readable replicas in each region has seen those dots.
//!
//! All namespaces share the dots of a partition. A write of another namespace that has not reached a quorum can
//! therefore delay the fence, but only if it precedes stage 2. Some dots have neither a copy on its way nor a hint,
//! such as that of a write whose coordinator gave up. The caller therefore requests [repairs](ReplicaFence::repairs).
//!
//! # Invariants
//! - `fence-1`: a node that has confirmed a term neither mints a write of an earlier term, nor accepts one as an
//!   intent. It still stores versions that other replicas have minted, and mints the intents of other nodes.
//! - `fence-2`: if no node is unconfirmed, every read quorum has each write of an earlier term that any replica
//!   will ever store, or a version that supersedes it.
//!
//! # Format
//! ```text
//! TermRequest   namespace id | term
//! TermReport    is closed | list of (partition, seen-clock) | list of (partition, skipped dots)
//! ```

use std::collections::{BTreeMap, BTreeSet};

use ringwood_control::topology::NodeRole;
use ringwood_protocol::view::View;
use ringwood_types::{DotSet, Epoch, NamespaceId, NodeId, PartitionId};
use ringwood_wire::{Kind, RpcRequest, encoded_fields};

use crate::anti_entropy::StatusRequest;
use crate::error::NodeError;
use crate::eventual::handoff::HintDelivery;
use crate::namespace::Namespace;
use crate::node::Node;

/// A request for [`Node::confirm_term`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TermRequest {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The term before which no write may remain.
    pub term: u64,
}

/// The response to a [`TermRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TermReport {
    /// Whether the node refuses the earlier terms, and holds none of their writes for another node.
    pub is_closed: bool,
    /// The durable seen-clock of each replica of the node, in the order of the partitions.
    pub clocks: Vec<(PartitionId, DotSet)>,
    /// The dots that the node has skipped at its start. They name no write, and only a repair spreads them.
    pub skipped: Vec<(PartitionId, DotSet)>,
}

encoded_fields!(TermRequest { namespace, term });
encoded_fields!(TermReport {
    is_closed,
    clocks,
    skipped
});

impl RpcRequest for TermRequest {
    type Answer = TermReport;
    const KIND: Kind = Kind::TermRequest;
    const ANSWER: Kind = Kind::TermReport;
}

impl TermRequest {
    /// Returns the request for the term of this handle.
    #[must_use]
    pub fn new(namespace: &Namespace) -> Self {
        Self {
            namespace: namespace.id(),
            term: namespace.policy().term,
        }
    }
}

impl TermReport {
    fn clock(&self, partition: PartitionId) -> Option<&DotSet> {
        let found = self.clocks.binary_search_by_key(&partition, |one| one.0);
        found.ok().map(|index| &self.clocks[index].1)
    }
}

impl Node {
    /// Reports this node's part in the fence of an eventual namespace. Waits for a disk sync.
    ///
    /// A standalone node is fenced once it reports that it is closed.
    ///
    /// # Errors
    /// Fails if the store cannot be synced.
    pub fn confirm_term(&self, request: &TermRequest) -> Result<TermReport, NodeError> {
        let shared = &self.shared;
        let namespace = shared.catalog.find_id(request.namespace);
        if !namespace.is_ok_and(|one| one.policy().term >= request.term) {
            return Ok(TermReport::default());
        }
        // ORDER: the term is applied before the locks of the intents and of the partitions are taken, so
        // a write that gets its lock later is refused.
        let queues = shared.hints.intents.queues();
        let has_intents = queues.iter().any(|one| one.namespace == request.namespace);
        let Some(view) = self.view() else {
            shared.store.await_writes()?;
            return Ok(TermReport {
                is_closed: shared.is_standalone() && !has_intents,
                ..TermReport::default()
            });
        };
        let partitions = Vec::from_iter(view.ring().partitions().iter());
        let last_move = partitions
            .iter()
            .map(|&one| view.replicas(one).epoch())
            .max();
        let me = self.identity().node;
        let mut readable = partitions.clone();
        readable.retain(|&one| view.replicas(one).is_reader(me));
        let request = StatusRequest {
            partitions,
            disk: 0,
        };
        let status = self.streaming().status(&request)?;
        // A hint, or the data of a former replica, may be the only copy that is left of a write.
        let has_handed_over = Some(status.hint_free_epoch) >= last_move;
        let mut report = TermReport::default();
        for replica in status.statuses {
            // After a rollback of the disk, the earlier incarnation may have used the skipped dots.
            let skipped = shared.store.skipped_dots(replica.partition);
            let skipped = skipped.of(replica.attestation.incarnation);
            if !skipped.is_empty() {
                report.skipped.push((replica.partition, skipped));
            }
            report.clocks.push((replica.partition, replica.seen));
        }
        // A replica in quarantine reports no clock, so its writes are unknown.
        let has_all_clocks = readable.iter().all(|&one| report.clock(one).is_some());
        report.is_closed = has_handed_over && has_all_clocks && !has_intents;
        Ok(report)
    }
}

/// The progress of the fence of an eventual namespace in a cluster.
#[derive(Debug, Default)]
pub struct ReplicaFence {
    closed: BTreeSet<NodeId>,
    /// The dots that each node had seen after all nodes were closed.
    awaited: BTreeMap<NodeId, TermReport>,
    /// The nodes whose awaited dots have reached the quorums.
    confirmed: BTreeSet<NodeId>,
    /// The partitions whose quorums lacked awaited dots in the latest round.
    lagging: BTreeSet<PartitionId>,
}

impl ReplicaFence {
    /// Returns the nodes that each round must ask.
    pub fn nodes(view: &View) -> impl Iterator<Item = NodeId> {
        let nodes = view.nodes().iter();
        nodes
            .filter(|node| node.role == NodeRole::Data)
            .map(|node| node.id)
    }

    /// Takes the `reports` of one round, which must have begun after the previous call.
    pub fn on_round(&mut self, view: &View, reports: &BTreeMap<NodeId, TermReport>) {
        // INVARIANT fence-2: until all nodes are closed, an intent can still become a new dot.
        if !Self::nodes(view).all(|node| self.closed.contains(&node)) {
            let closed = reports.iter().filter(|(_, report)| report.is_closed);
            self.closed.extend(closed.map(|(&node, _)| node));
            self.awaited.clear();
            self.confirmed.clear();
            return;
        }
        self.lagging.clear();
        let mut skipped = BTreeMap::<PartitionId, DotSet>::new();
        for (partition, dots) in reports.values().flat_map(|report| &report.skipped) {
            skipped.entry(*partition).or_default().merge(dots);
        }
        for (&node, report) in reports {
            // A node that restarts has no view, and reports no clocks.
            if !report.is_closed && !self.awaited.contains_key(&node) {
                continue;
            }
            let awaited = self.awaited.entry(node).or_insert_with(|| report.clone());
            let mut has_spread = true;
            for (partition, dots) in &awaited.clocks {
                // The clocks forget an incarnation once all replicas have its versions.
                let seen = report.clock(*partition).unwrap_or(dots);
                let mut remaining = seen.intersection(dots);
                if let Some(skipped) = skipped.get(partition) {
                    remaining = remaining.difference(skipped);
                }
                if !is_in_quorums(view, reports, *partition, &remaining) {
                    has_spread = false;
                    self.lagging.insert(*partition);
                }
            }
            if has_spread {
                self.confirmed.insert(node);
            }
        }
    }

    /// Returns the messages that make the replicas repair the partitions for which the fence is waiting. Such a
    /// repair reads only the missing versions.
    #[must_use]
    pub fn repairs(&self, view: &View) -> Vec<(NodeId, HintDelivery)> {
        let mut repairs = Vec::new();
        for &partition in &self.lagging {
            for &node in view.replicas(partition).readers().as_slice() {
                // Without hints and without an epoch, a delivery reports a gap and asks for no scrub.
                let gap = HintDelivery {
                    epoch: Epoch::default(),
                    partition,
                    hints: Vec::new(),
                };
                repairs.push((node, gap));
            }
        }
        repairs
    }

    /// Returns whether the fence is complete.
    #[must_use]
    pub fn is_complete(&self, view: &View) -> bool {
        Self::nodes(view).all(|node| self.confirmed.contains(&node))
    }

    /// Returns the nodes that keep the fence from being complete.
    #[must_use]
    pub fn unconfirmed(&self, view: &View) -> Vec<NodeId> {
        let missing_from = |done: &BTreeSet<NodeId>| {
            Vec::from_iter(Self::nodes(view).filter(|node| !done.contains(node)))
        };
        let open = missing_from(&self.closed);
        match open.is_empty() {
            true => missing_from(&self.confirmed),
            false => open,
        }
    }
}

/// Returns whether every read quorum of `partition`, in any region, has seen `dots`.
fn is_in_quorums(
    view: &View,
    reports: &BTreeMap<NodeId, TermReport>,
    partition: PartitionId,
    dots: &DotSet,
) -> bool {
    let mut regions = BTreeMap::<_, (usize, usize)>::new();
    for node in view.replicas(partition).readers().as_slice() {
        let seen = reports.get(node).and_then(|one| one.clock(partition));
        let (readers, holders) = regions.entry(view.region_of(*node)).or_default();
        *readers += 1;
        *holders += usize::from(seen.is_some_and(|seen| seen.contains(dots)));
    }
    !regions.is_empty() && (regions.values()).all(|&(readers, holders)| 2 * holders > readers)
}
