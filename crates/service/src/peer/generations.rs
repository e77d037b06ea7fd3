//! Which of several processes with one id counts: the one that started last.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock};

use ringwood_types::NodeId;
use ringwood_wire::handshake::Refusal;

/// The latest start of each node that has come.
#[derive(Debug, Default)]
pub(super) struct Generations(RwLock<BTreeMap<NodeId, u64>>);

impl Generations {
    /// Takes note of a start of a node.
    pub(super) fn meet(&self, node: NodeId, generation: u64) {
        let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let latest = known.entry(node).or_default();
        *latest = generation.max(*latest);
    }

    /// Whether no later start of the node has come.
    pub(super) fn check(&self, node: NodeId, generation: u64) -> Result<(), Refusal> {
        let known = self.0.read().unwrap_or_else(PoisonError::into_inner);
        match known.get(&node).filter(|latest| **latest > generation) {
            Some(&generation) => Err(Refusal::Replaced { node, generation }),
            None => Ok(()),
        }
    }
}
