//! Injected bugs in the failure detector. The tests must detect each of them.

/// A bug in the failure detector.
#[cfg_attr(not(feature = "plant"), allow(unreachable_pub))] // the module is private without the feature
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Plant {
    /// A node does not refute reports about itself.
    NoRefutation,
    /// Process pauses and missed probes do not affect the local health score.
    NoLocalHealth,
    /// The failure guard is ignored.
    NoBrake,
    /// Messages carry all pending gossip, without size or retransmission limits.
    NoBound,
    /// Reports about an earlier process also apply to its successor.
    GenerationIgnored,
    /// The age of another node's report is not capped.
    ReportedAgeBelieved,
}

/// The bug injected into one instance, if any.
pub(super) type Planted = crate::injection::Injected<Plant>;
