//! What a node says of itself that only it knows. Nothing hangs on it but what people are shown, and quotas.
//!
//! # Format
//! ```text
//! AskReport  nothing
//! Report     trouble flag, [text] | list of Fill | list of Usage | bytes of data varint | Backlog | Filled | epoch flag, [varint]
//! Filled     partitions varint | their bytes varint | bytes a second varint
//! Backlog    hints varint | their bytes varint | dropped varint | keys disputed varint
//!            | seconds of the oldest hint, repair and audit: flag, [varint] each
//! Fill       partition u16 | bytes varint | bytes a second varint | bytes left flag, [varint]
//! Usage      namespace u32 | bytes varint | requests a second varint
//! ```

use std::collections::BTreeMap;

use ringwood_types::{Epoch, NamespaceId, NodeId, PartitionId};
use ringwood_wire::{Encoded, Kind, Question, Reader, Writer, encoded_fields};

use crate::node::Node;

/// The question for a [`Report`].
#[derive(Clone, Copy, Debug)]
pub struct AskReport;

/// How a node is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Why it does not do all that a replica does, for people.
    pub trouble: Option<String>,
    /// What it is getting from others.
    pub fills: Vec<Fill>,
    /// See [`Node::usage`].
    pub usage: Vec<Usage>,
    /// See [`Node::data_len`].
    pub data_len: u64,
    /// What is left for it to do.
    pub backlog: Backlog,
    /// What came before its `fills`.
    pub filled: Filled,
    /// By which it serves, if it does.
    pub epoch: Option<Epoch>,
}

/// What a node has got from others since nothing moved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filled {
    /// Partitions that are complete.
    pub partitions: u64,
    /// Their bytes.
    pub len: u64,
    /// Bytes a second that came lately, for any partition.
    pub rate: u64,
}

/// What is left to do until replicas are the same, at one node or at several. Ages are seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Hints that wait.
    pub hints: u64,
    /// Their bytes.
    pub hint_len: u64,
    /// Hints that were dropped, and whose replicas have not been told yet.
    pub hints_dropped: u64,
    /// Keys in which replicas differ, with nothing that says who is right; once for each node that found it.
    pub keys_disputed: u64,
    /// Of the oldest hint. `None`: there is none.
    pub hint_age: Option<u64>,
    /// Of the oldest repair. `None`: a partition has had none since its node started.
    pub repair_age: Option<u64>,
    /// The same of audits.
    pub audit_age: Option<u64>,
}

impl Backlog {
    /// Of both together.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let older = |one: Option<u64>, other: Option<u64>| Some(one?.max(other?));
        Self {
            hints: self.hints.saturating_add(other.hints),
            hint_len: self.hint_len.saturating_add(other.hint_len),
            hints_dropped: self.hints_dropped.saturating_add(other.hints_dropped),
            keys_disputed: self.keys_disputed.saturating_add(other.keys_disputed),
            hint_age: self.hint_age.max(other.hint_age),
            repair_age: older(self.repair_age, other.repair_age),
            audit_age: older(self.audit_age, other.audit_age),
        }
    }
}

/// A partition that a node joins, or rebuilds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fill {
    /// Which.
    pub partition: PartitionId,
    /// Bytes that came since it began, or the node started.
    pub len: u64,
    /// Those, in each second.
    pub rate: u64,
    /// Bytes that are still to come, where that can be guessed.
    pub left: Option<u64>,
}

/// What a namespace takes of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    namespace: NamespaceId,
    bytes: u64,
    /// Requests a second, also those that were refused.
    demand: u64,
}

encoded_fields!(Report {
    trouble,
    fills,
    usage,
    data_len,
    backlog,
    filled,
    epoch
});
encoded_fields!(Filled {
    partitions,
    len,
    rate
});
encoded_fields!(Backlog {
    hints,
    hint_len,
    hints_dropped,
    keys_disputed,
    hint_age,
    repair_age,
    audit_age
});
encoded_fields!(Fill {
    partition,
    len,
    rate,
    left
});
encoded_fields!(Usage {
    namespace,
    bytes,
    demand
});

impl Encoded for AskReport {
    fn write(&self, _: &mut Writer) {}

    fn read(_: &mut Reader<'_>) -> Option<Self> {
        Some(Self)
    }
}

impl Question for AskReport {
    type Answer = Report;
    const KIND: Kind = Kind::AskReport;
    const ANSWER: Kind = Kind::Report;
}

impl Node {
    /// What those namespaces take of this node that have a quota, by their ids.
    #[must_use]
    pub fn usage(&self) -> Vec<Usage> {
        let namespaces = self.shared.catalog.by_id();
        let limited = namespaces.iter().filter(|one| {
            one.policy().bytes_max.is_some() || one.policy().requests_per_second.is_some()
        });
        let usage = limited.map(|one| Usage {
            namespace: one.id(),
            bytes: one.bytes.here(),
            demand: one.share.demand(),
        });
        usage.collect()
    }

    /// Holds namespaces to their quotas in the whole cluster, by the [usage](Self::usage) of those `others` that answer.
    pub fn share_quotas(&self, others: &BTreeMap<NodeId, Vec<Usage>>) {
        let Some(view) = self.view() else { return };
        let partitions = view.ring().partitions();
        let mut held = BTreeMap::<NodeId, u64>::new();
        for &node in partitions.iter().flat_map(|one| view.replicas(one).nodes()) {
            *held.entry(node).or_default() += 1;
        }
        let held = |node: NodeId| held.get(&node).copied().unwrap_or(0);
        for namespace in self.shared.catalog.list() {
            let (mut bytes, mut replicas) = (namespace.bytes.here(), held(self.identity().node));
            let mut demands = Vec::new();
            for (&node, usage) in others {
                if let Ok(at) = usage.binary_search_by_key(&namespace.id(), |one| one.namespace) {
                    bytes = bytes.saturating_add(usage[at].bytes);
                    replicas += held(node);
                    demands.push(usage[at].demand);
                }
            }
            // One copy of each partition, if those that nobody has told of are as the others.
            let all = bytes.saturating_mul(partitions.get().into()) / replicas.max(1);
            namespace.bytes.set_in_cluster(all);
            if let Some(limit) = namespace.policy().requests_per_second {
                namespace.share.divide(limit, demands);
            }
        }
    }
}
