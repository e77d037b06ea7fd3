//! Defects planted on purpose, which show that simulated worlds find what they are there for. Those with a row are the refuted
//! shortcuts of CAUSALITY, by the row of its table.
//!
//! Without the feature `plant` the question is a constant, and nothing of it is in the program.

/// A defect of a replica.
#[cfg_attr(not(feature = "plant"), allow(unreachable_pub))] // the tests' way in is closed then
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// Requests of earlier epochs are carried out.
    FenceIgnored,
    /// Row 17: compactions drop what has expired.
    ExpiredDropped,
    /// Row 54: a replica counts what another incarnation was to count.
    AnyActorCounts,
    /// Rows 67 and 68: what a replica says that it has seen is not on its disk.
    SaidUnwritten,
    /// Row 72: a minter does not look whether its key is ahead.
    AheadIgnored,
    /// After a start a minter counts from the beginning, and not from its mark.
    CountsFromZero,
}

#[cfg(feature = "plant")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Plant>> = const { std::cell::Cell::new(None) };
}

/// Plants a defect in every node that this thread runs, or takes it out.
#[cfg(feature = "plant")]
pub fn plant(defect: Option<Plant>) {
    PLANTED.set(defect);
}

#[cfg(feature = "plant")]
pub(crate) fn is_planted(defect: Plant) -> bool {
    PLANTED.get() == Some(defect)
}

#[cfg(not(feature = "plant"))]
#[inline]
pub(crate) const fn is_planted(_defect: Plant) -> bool {
    false
}
