//! Detects two processes that run with the same node id.
//!
//! A node's generation increases with every start. The listener serves only the highest generation
//! that it has seen of each node (`peers-5`).

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock};

use ringwood_types::NodeId;
use ringwood_wire::handshake::Refusal;

/// The highest generation seen of each node.
#[derive(Debug, Default)]
pub(super) struct Generations(RwLock<BTreeMap<NodeId, u64>>);

impl Generations {
    /// Records that a node has connected with `generation`.
    pub(super) fn record(&self, node: NodeId, generation: u64) {
        let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let latest = known.entry(node).or_default();
        *latest = generation.max(*latest);
    }

    /// Fails if a later generation of the node has connected.
    pub(super) fn check(&self, node: NodeId, generation: u64) -> Result<(), Refusal> {
        let known = self.0.read().unwrap_or_else(PoisonError::into_inner);
        match known.get(&node).filter(|latest| **latest > generation) {
            Some(&generation) => Err(Refusal::Replaced { node, generation }),
            None => Ok(()),
        }
    }
}
