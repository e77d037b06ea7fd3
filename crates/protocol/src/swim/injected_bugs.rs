//! Injected bugs in the failure detector. The tests must detect each of them.
//!
//! Without the `plant` feature, every check is constant `false` and is compiled out.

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
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Planted(#[cfg(feature = "plant")] pub(super) Option<Plant>);

impl Planted {
    #[cfg(feature = "plant")]
    pub(super) fn has(self, defect: Plant) -> bool {
        self.0 == Some(defect)
    }

    #[cfg(not(feature = "plant"))]
    #[inline]
    #[allow(clippy::unused_self)] // same signature as with the feature
    pub(super) const fn has(self, _defect: Plant) -> bool {
        false
    }
}
