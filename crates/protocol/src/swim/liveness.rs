//! SWIM's incarnation number, which orders the gossip about a node.
//!
//! It is called liveness here, because an incarnation identifies the origin of a version elsewhere
//! in Ringwood.

/// A counter that only the node itself increases. Gossip with a lower value is obsolete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Liveness {
    /// The start count of the node's process, from 1.
    pub generation: u64,
    /// The number of refutations since that start.
    pub refutation: u64,
}

impl Liveness {
    /// The liveness of a node about which nothing is known.
    pub(super) const UNKNOWN: Self = Self {
        generation: 0,
        refutation: 0,
    };

    /// Returns the liveness of a process that has just started.
    #[must_use]
    pub const fn of_start(generation: u64) -> Self {
        Self {
            generation,
            refutation: 0,
        }
    }

    /// Returns the liveness that refutes all reports about this one.
    pub(super) const fn refuted(self) -> Self {
        Self {
            generation: self.generation,
            refutation: self.refutation.saturating_add(1),
        }
    }
}
