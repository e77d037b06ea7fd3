//! Injected bugs in the scheduler. The simulator must detect each of them.

/// A bug in the scheduler.
#[cfg_attr(not(feature = "plant"), allow(unreachable_pub))] // the module is private without the feature
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Plant {
    /// Bulk and background work stop while short requests are late.
    NoMinimumShare,
    /// Namespaces take turns by request instead of by cost.
    CostIgnored,
}

/// The bug injected into one instance, if any.
pub(super) type Planted = crate::injection::Injected<Plant>;
