//! The set of nodes whose responses are overdue. Coordinators try other replicas first.
//!
//! One overdue request sets a mark, so a frozen node is avoided at once. `replica_latency` finds the
//! nodes that stay slow.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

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
pub(crate) struct SlowPeers {
    marked: ArcSwap<BTreeSet<(NodeId, OpClass)>>,
    /// At least the size of `marked`. While it is zero, readers do not load the set.
    marks: AtomicU32,
    /// The recent round trip of reads from the fastest peer.
    fastest_read_millis: AtomicU32,
}

impl SlowPeers {
    pub(crate) fn set_fastest_read(&self, round_trip: Duration) {
        let millis = round_trip.as_millis().try_into().unwrap_or(u32::MAX);
        // Every read loads the value, so an unchanged one should stay in the caches of all cores.
        if self.fastest_read_millis.load(Relaxed) != millis {
            self.fastest_read_millis.store(millis, Relaxed);
        }
    }

    /// Returns how long a read may take before another peer would probably answer sooner. When all
    /// peers are overloaded, an earlier second request only adds to their load.
    pub(crate) fn read_patience(&self) -> Duration {
        Duration::from_millis(4 * u64::from(self.fastest_read_millis.load(Relaxed)))
    }

    pub(crate) fn contains(&self, node: NodeId, class: OpClass) -> bool {
        self.of(class)(node)
    }

    /// Like [`contains`](Self::contains), but loads the set only once for several nodes.
    #[inline]
    pub(crate) fn of(&self, class: OpClass) -> impl Fn(NodeId) -> bool {
        let marked = (self.marks.load(Relaxed) > 0).then(|| self.marked.load());
        move |node| {
            marked
                .as_ref()
                .is_some_and(|set| set.contains(&(node, class)))
        }
    }

    /// Returns whether the state changed.
    pub(crate) fn set(&self, node: NodeId, class: OpClass, is_slow: bool) -> bool {
        if self.contains(node, class) == is_slow {
            return false;
        }
        self.marks.fetch_add(is_slow.into(), Relaxed);
        let before = self.marked.rcu(|known| {
            let mut known = BTreeSet::clone(known);
            match is_slow {
                true => known.insert((node, class)),
                false => known.remove(&(node, class)),
            };
            known
        });
        // This call has either removed the mark, or found that another thread had added it.
        if before.contains(&(node, class)) {
            self.marks.fetch_sub(1, Relaxed);
        }
        true
    }
}
