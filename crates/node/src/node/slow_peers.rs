//! The set of nodes that currently respond slowly. Coordinators try other replicas first.

use std::collections::BTreeSet;

use arc_swap::ArcSwap;
use ringwood_types::NodeId;

/// The class of an operation. Slowness is tracked per class, because a node with a slow disk can
/// still serve reads from memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OpClass {
    /// Reading stored data.
    Read,
    /// Storing data durably.
    Write,
}

/// The slow nodes per operation class. The set is usually empty, and reading it takes no lock.
#[derive(Debug, Default)]
pub(crate) struct SlowPeers(ArcSwap<BTreeSet<(NodeId, OpClass)>>);

impl SlowPeers {
    pub(crate) fn contains(&self, node: NodeId, class: OpClass) -> bool {
        self.0.load().contains(&(node, class))
    }

    /// Returns whether the state changed.
    pub(crate) fn set(&self, node: NodeId, class: OpClass, is_slow: bool) -> bool {
        if self.contains(node, class) == is_slow {
            return false;
        }
        self.0.rcu(|known| {
            let mut known = BTreeSet::clone(known);
            match is_slow {
                true => known.insert((node, class)),
                false => known.remove(&(node, class)),
            };
            known
        });
        true
    }
}
