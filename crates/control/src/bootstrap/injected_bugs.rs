//! Injected bugs in the bootstrap election. The simulator must detect each of them.

/// A bug in the bootstrap election.
#[cfg_attr(not(feature = "plant"), allow(unreachable_pub))] // the module is private without the feature
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Plant {
    /// The expected number of nodes is a quorum, even without a majority of the seeds.
    SeedMajorityIgnored,
    /// A node takes its vote back when it loses sight of its candidate.
    VoteTakenBack,
    /// A node stays in the election although it has reached a member.
    MemberIgnored,
    /// A node that has lost its disk is counted under both of its ids.
    WipedNodeCountedTwice,
    /// A candidate never withdraws.
    NoWithdrawal,
    /// A first node founds a cluster although no other node has asked to join.
    FirstNodeFoundsAlone,
    /// A first node founds a cluster at the first request to join, before a member can call.
    ListeningSkipped,
    /// A call from a member that cannot be called back does not prevent a founding.
    CallIgnored,
}

/// The bug injected into one instance, if any.
pub(super) type Planted = crate::injection::Injected<Plant>;
