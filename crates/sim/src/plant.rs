//! Defects planted on purpose, which show that worlds find what they are there for.

use ringwood_node::plant::Plant as NodePlant;
use ringwood_protocol::quorum::plant::Plant as CoordinatorPlant;

/// A defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// Replicas answer before what they answer is durable.
    AnswerBeforeSync,
    /// Scans leave a partition out.
    PartitionLeftOut,
    /// Scans take a part of what a replica has for all of it.
    BoundIgnored,
    /// The last hint of a page is dropped, and passes for handed over.
    HintDropped,
    /// Repair leaves out the keys of its first page.
    RangeSkipped,
    /// Who is to leave a partition lets go of it once it has sent its last page.
    CleanedUpEarly,
    /// What is asked for again is counted by whoever is a replica by then.
    ActorIgnored,
    /// Row 56: a version leaves its minter beside its sync, and what a crash leaves open counts as seen all the same.
    GapSeen,
    /// Row 39: whoever mints a write counts its time to live anew.
    TtlCountedAnew,
    /// A time to live is a second shorter than its client said.
    TtlShort,
    /// It is a second longer.
    TtlLong,
    /// A replica stores a group without its first write.
    GroupTorn,
    /// A minter is not told what a write succeeds.
    SuccessorIgnored,
    /// A read's repair gives what it brings a new version.
    RepairMints,
    /// A monotonic read answers before it has repaired.
    ReadNotMonotonic,
    /// A node is given up as soon as it is suspected.
    SuspectGivenUp,
    /// A request for all replicas is content with one.
    AllIsOne,
    /// A replica's.
    Node(NodePlant),
    /// A coordinator's.
    Coordinator(CoordinatorPlant),
}
