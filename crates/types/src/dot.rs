//! Dots: the unique ids of writes, made of a replica's incarnation and a counter.

use core::fmt;

/// Identifies the period during which one disk is a replica of a partition. A wiped or restored
/// disk gets a new incarnation, so that its counters never identify two writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(u64);

crate::wraps_number!(Incarnation(u64));

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The unique id of one write in a partition. It is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    /// The incarnation of the replica that assigned the dot.
    pub incarnation: Incarnation,
    /// The write's sequence number within the incarnation, starting at 1.
    pub counter: u64,
}
