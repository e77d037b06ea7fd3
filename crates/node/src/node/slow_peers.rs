//! Nodes that let requests wait. Others are asked first.

use std::collections::BTreeSet;

use arc_swap::ArcSwap;
use ringwood_types::NodeId;

/// What a node may be slow at, and quick at the other: a disk that lets writes wait leaves what is in memory to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// Saying what it holds.
    Read,
    /// Making it durable.
    Write,
}

/// Who is slow, and at what. Most of the time, nobody.
#[derive(Debug, Default)]
pub(crate) struct Slow(ArcSwap<BTreeSet<(NodeId, Work)>>);

impl Slow {
    pub(crate) fn has(&self, node: NodeId, work: Work) -> bool {
        self.0.load().contains(&(node, work))
    }

    /// Returns whether that is new.
    pub(crate) fn set(&self, node: NodeId, work: Work, is_slow: bool) -> bool {
        if self.has(node, work) == is_slow {
            return false;
        }
        self.0.rcu(|known| {
            let mut known = BTreeSet::clone(known);
            match is_slow {
                true => known.insert((node, work)),
                false => known.remove(&(node, work)),
            };
            known
        });
        true
    }
}
