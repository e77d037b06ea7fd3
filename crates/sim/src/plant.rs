//! Bugs that tests inject on purpose, to show that the simulator detects them.

use ringwood_backup::plant::InjectedBug as BackupBug;
use ringwood_node::plant::Plant as NodePlant;
use ringwood_protocol::quorum::plant::Plant as CoordinatorPlant;
use ringwood_strong::injected_bugs::Plant as StrongBug;

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// Replicas acknowledge a write before it is durable.
    AnswerBeforeSync,
    /// Scans skip a partition.
    PartitionLeftOut,
    /// Scans treat a replica's partial response as complete.
    BoundIgnored,
    /// The last hint of a page is dropped but reported as delivered.
    HintDropped,
    /// Anti-entropy skips the keys of its first page.
    RangeSkipped,
    /// A replica that is leaving a partition deletes the data as soon as it has sent its last page.
    CleanedUpEarly,
    /// A retried increment is applied by any current replica instead of the original actor.
    ActorIgnored,
    /// A version leaves its origin replica before it is synced, and the gap that a crash leaves in
    /// the dots still counts as seen (`models/CAUSALITY.md`, row 56).
    GapSeen,
    /// The origin replica restarts the TTL of a write when it assigns the version
    /// (`models/CAUSALITY.md`, row 39).
    TtlCountedAnew,
    /// A TTL is one second shorter than the client requested.
    TtlShort,
    /// A TTL is one second longer than the client requested.
    TtlLong,
    /// A replica stores a group without its first write.
    GroupTorn,
    /// The origin replica is not given the timestamp that a write must exceed.
    SuccessorIgnored,
    /// Read repair assigns a new version.
    RepairMints,
    /// A monotonic read responds before its read repair has finished.
    ReadNotMonotonic,
    /// A node is marked permanently failed as soon as it is suspected.
    SuspectGivenUp,
    /// A request at level `all` succeeds with one replica.
    AllIsOne,
    /// A recovery keeps one survivor, and the others join with empty disks.
    OneSurvivorKept,
    /// The engine acknowledges a chunk before its value log is synced.
    ChunkNotSynced,
    /// A resumed lookup that needs a further block continues in the next table.
    MissingBlockSkipped,
    /// A switch drains the feed of its source without a fence.
    SourceNotFenced,
    /// A switch omits the changes since its last catch-up.
    FeedNotDrained,
    /// A switch promotes the standby while the source is only stopped.
    SourceNotDemoted,
    /// A bug in the node's replica code.
    Node(NodePlant),
    /// A bug in a coordinator.
    Coordinator(CoordinatorPlant),
    /// A bug in the logic of backup or prune.
    Backup(BackupBug),
    /// A bug in the code of strong namespaces.
    Strong(StrongBug),
}
