//! The reasons for rejecting a topology command, and their messages.

use ringwood_types::{Epoch, Incarnation, NamespaceId, NodeId, PartitionId};

use super::feature::Feature;
use super::group::{GROUPS_MAX, GroupId};
use super::home::HomeRefusal;
use super::model::{REPLICAS_MAX, Settings};
use super::region::RegionRefusal;
use super::shard_table::SplitRefusal;
use super::staging::StagingRefusal;
use super::token::TokenRefusal;
use super::trash::Trash;

/// The reason why a command was rejected. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refused {
    /// The command is older than the deduplication window, so it may already have been applied.
    #[error("a command with this number may already have been applied; use a number above {above}")]
    Forgotten {
        /// New commands need a number above this one.
        above: u64,
    },
    /// There is no such node.
    #[error("node {node} is not a member of this cluster")]
    UnknownNode {
        /// The node.
        node: NodeId,
    },
    /// The node was removed; it cannot come back under its id.
    #[error(
        "node {node} was removed from this cluster; to join again, it must start with an empty data directory"
    )]
    NodeRemoved {
        /// The node.
        node: NodeId,
    },
    /// Another member has the name.
    #[error("node {by} already has that name{}", if *same_address {
        " and address; if this is the same machine with an empty disk, it must rejoin as a new incarnation of that node"
    } else {
        "; choose another"
    })]
    NameTaken {
        /// The member that has the name.
        by: NodeId,
        /// Whether it has the peer address too, which suggests the same machine with an empty disk.
        same_address: bool,
    },
    /// Another member has the peer address.
    #[error("node {by} already has that peer address; choose another, or remove that node")]
    AddressTaken {
        /// The member that has the address.
        by: NodeId,
    },
    /// The name, an address, the zone or the weight is invalid.
    #[error(
        "a node needs a name of 1 to 63 characters from a-z, 0-9, '.', '_' and '-', a peer and a client address, and a weight from 1 to 1000000"
    )]
    InvalidNode,
    /// The command requires a permanently failed node, but this node is active.
    #[error(
        "node {node} is not down; use `leave` for a running node, or wait until a failed node is marked as down before removing it"
    )]
    NodeActive {
        /// The node.
        node: NodeId,
    },
    /// The command requires an active node, but this node is permanently failed.
    #[error("node {node} is permanently failed; use `remove` to take it out of the cluster")]
    NodeFailed {
        /// The node.
        node: NodeId,
    },
    /// The node is leaving or being removed.
    #[error("node {node} is leaving or being removed")]
    NodeDeparting {
        /// The node.
        node: NodeId,
    },
    /// Partitions would have fewer replicas than they should.
    #[error(
        "{left} nodes would be left for {replicas} replicas of each partition; add a node first, use `replace`, or allow fewer replicas with `--fewer`"
    )]
    TooFewNodes {
        /// The number of nodes that would remain.
        left: u32,
        /// The replication factor.
        replicas: u8,
    },
    /// It is the last node.
    #[error("this is the last node of the cluster; add another node first")]
    LastNode,
    /// The limit on simultaneous failures is reached: other failed nodes are still being
    /// re-replicated.
    #[error(
        "{failed} failed nodes are still being re-replicated; only an operator can mark another node as permanently failed"
    )]
    TooManyFailures {
        /// The number of such nodes.
        failed: u32,
    },
    /// The node stores the only in-sync replica of a partition.
    #[error(
        "the node has the only complete copy of partition {partition}; bring the node back, or accept the loss"
    )]
    LastCopy {
        /// The partition.
        partition: PartitionId,
    },
    /// Another boot id is registered for this node. Its disk is stale, or another process runs on a
    /// copy of it.
    #[error(
        "another start of this node is registered: either its data directory is stale and needs a new incarnation, or a second process runs on a copy of the directory and one of the two must stop"
    )]
    AnotherStart,
    /// There is no such partition.
    #[error("there is no partition {partition}")]
    UnknownPartition {
        /// The partition.
        partition: PartitionId,
    },
    /// The ring has changed since the plan was made.
    #[error("the ring has changed since this was planned (epoch {planned}, now {now}); plan again")]
    RingChanged {
        /// The layout epoch on which the plan is based.
        planned: Epoch,
        /// The current layout epoch.
        now: Epoch,
    },
    /// A target placement is empty, too long, or lists a duplicate or ineligible node, or the plan
    /// lists a partition twice.
    #[error(
        "the plan for partition {partition} is invalid: it must list 1 to {REPLICAS_MAX} distinct nodes, each a regular member or a current replica, with one in every serving region and none at a tie-breaking site"
    )]
    InvalidPlan {
        /// The partition.
        partition: PartitionId,
    },
    /// The partition already has a move in progress.
    #[error("partition {partition} is already moving")]
    Moving {
        /// The partition.
        partition: PartitionId,
    },
    /// The partition is at its target placement, or cannot move towards it at present.
    #[error(
        "partition {partition} is already at its target placement, or must wait for a replica or a node"
    )]
    NothingToMove {
        /// The partition.
        partition: PartitionId,
    },
    /// The move does not exist, or was restarted with a new incarnation of the joining replica.
    #[error("partition {partition} has no such move in progress; check its current state")]
    AnotherMove {
        /// The partition.
        partition: PartitionId,
    },
    /// The move is at a different stage.
    #[error("the move of partition {partition} is at a different stage; check its current state")]
    AnotherStage {
        /// The partition.
        partition: PartitionId,
    },
    /// The move cannot be aborted, because writes to the old set have stopped. A new plan can move
    /// the partition back.
    #[error(
        "the move of partition {partition} can no longer be aborted; a new plan can move it back"
    )]
    TooLate {
        /// The partition.
        partition: PartitionId,
    },
    /// Too few attestations come from current incarnations at the required epoch.
    #[error("{counted} of {needed} required replicas have confirmed the step")]
    TooFewWitnesses {
        /// The number of valid attestations.
        counted: u32,
        /// The required number.
        needed: u32,
    },
    /// A replica that must be in sync is rebuilding.
    #[error("the replica on node {node} is rebuilding; wait until it is in sync")]
    Rebuilding {
        /// The node.
        node: NodeId,
    },
    /// The partition has enough replicas to recover without data loss.
    #[error("partition {partition} has enough replicas to rebuild from; no data is lost")]
    NothingLost {
        /// The partition.
        partition: PartitionId,
    },
    /// The incarnation is unknown or not eligible for this command.
    #[error("incarnation {incarnation} is unknown or not eligible for this command")]
    UnknownIncarnation {
        /// The incarnation.
        incarnation: Incarnation,
    },
    /// The incarnation is at a different stage of incarnation GC.
    #[error(
        "incarnation {incarnation} is at a different stage of incarnation GC; check its current state"
    )]
    AnotherGoneStage {
        /// The incarnation.
        incarnation: Incarnation,
    },
    /// A name must have 1 to 63 characters from a–z, 0–9, `.`, `_` and `-`, and start with a letter
    /// or a digit.
    #[error(
        "a namespace name must have 1 to 63 characters from a-z, 0-9, '.', '_' and '-', and start with a letter or a digit"
    )]
    InvalidNamespaceName,
    /// A namespace with this name exists.
    #[error("namespace {id} already has that name")]
    NamespaceExists {
        /// The namespace.
        id: NamespaceId,
    },
    /// There is no such namespace.
    #[error("there is no namespace {id}")]
    UnknownNamespace {
        /// The namespace.
        id: NamespaceId,
    },
    /// The namespace was modified since it was read.
    #[error("namespace {id} was modified concurrently; read it again and retry")]
    NamespaceChanged {
        /// The namespace.
        id: NamespaceId,
    },
    /// The default namespace cannot be dropped.
    #[error("the default namespace cannot be dropped")]
    DefaultNamespace,
    /// All ids are used up.
    #[error("all namespace ids are used up")]
    NamespacesExhausted,
    /// The settings were modified since they were read.
    #[error("the settings were modified concurrently; read them again and retry")]
    SettingsChanged,
    /// The settings are out of range or inconsistent.
    #[error("replicas must be 1 to {REPLICAS_MAX}, the streaming throughput must be at least {} MB/s, failures_at_once must be above 0, \
         and the gossip interval and the failure thresholds must be consistent", Settings::STREAMING_THROUGHPUT_MIN / 1_000_000)]
    InvalidSettings,
    /// The register was modified since it was read.
    #[error("the value was modified concurrently")]
    RegisterChanged,
    /// The cluster has not recorded that every member supports a feature.
    #[error("{feature} requires Ringwood {} or later on every node, and a finished upgrade; upgrade or remove any members that `ringwood status` lists, run `ringwood cluster upgrade finish`, and retry",
        feature.release())]
    NotUpgraded {
        /// The feature.
        feature: Feature,
    },
    /// The command requires a node that stores data, but this node is a coordinator.
    #[error("node {node} is a coordinator and cannot store data; choose a data node")]
    CoordinatorOnly {
        /// The node.
        node: NodeId,
    },
    /// A joining node claims the name or the id of a member that has the other role.
    #[error(
        "node {node} has that name and the role `{role}`, which cannot be changed; use `--role {role}` to rebuild that node, or choose another name",
        role = if *is_coordinator { "coordinator" } else { "data" }
    )]
    AnotherRole {
        /// The member.
        node: NodeId,
        /// Whether the member is a coordinator.
        is_coordinator: bool,
    },
    /// The number of shards is not a power of two, or exceeds the number of partitions.
    #[error(
        "the number of shards must be a power of two, at most the number of partitions ({partitions})"
    )]
    InvalidShards {
        /// The number of partitions.
        partitions: u32,
    },
    /// The cluster would have more than [`GROUPS_MAX`] groups.
    #[error(
        "strong namespaces may have {GROUPS_MAX} shards in total, and {existing} exist, including those in the trash; choose fewer shards, or delete a strong namespace with `ringwood namespace purge` or `drop --purge`"
    )]
    TooManyGroups {
        /// The number of groups that exist.
        existing: u32,
    },
    /// The group has started another generation.
    #[error("shard {group} has started another generation; check its current state")]
    AnotherGeneration {
        /// The group.
        group: GroupId,
    },
    /// A report lists no voter, a voter twice, or a node that is not a host of the group.
    #[error("the reported voters of shard {group} are not distinct hosts of that shard")]
    InvalidVoters {
        /// The group.
        group: GroupId,
    },
    /// All generations are used up.
    #[error(
        "a shard would exceed generation 32767; choose a smaller margin, or export the data and import it into a new namespace"
    )]
    GenerationsExhausted,
    /// An undrop would give a name to shards whose generation does not exceed its floor.
    #[error(
        "the name has meanwhile reached a later generation, so the revisions of the returning namespace would fall; retry"
    )]
    RevisionsWouldFall,
    /// An undrop would bring keys to a name under which another namespace may have issued the same revisions.
    #[error(
        "another strong namespace has had this name and may have issued the same revisions, so a stale compare-and-set could succeed; nothing was changed. Undrop under an unused name, and copy the keys with `ringwood mirror`, or back them up and use `ringwood restore --as`"
    )]
    RevisionsWouldRepeat,
    /// The floor of a name leaves no generation for another namespace.
    #[error(
        "earlier namespaces with this name have used up its generations, so its revisions cannot rise; choose another name"
    )]
    NameExhausted,
    /// The trash has no room for another entry.
    #[error(
        "the trash is full with {} namespaces, so nothing was dropped; delete some with `ringwood namespace purge`, or bypass the trash with `--purge`",
        Trash::ENTRIES_MAX
    )]
    TrashFull,
    /// The command conflicts with the hidden namespaces of a restore.
    #[error("{why}")]
    Staging {
        /// The reason.
        why: StagingRefusal,
    },
    /// A token cannot be created or revoked.
    #[error("{why}")]
    Token {
        /// The reason.
        why: TokenRefusal,
    },
    /// The command conflicts with the regions of the cluster.
    #[error("{why}")]
    Region {
        /// The reason.
        why: RegionRefusal,
    },
    /// A namespace cannot have the requested home.
    #[error("{why}")]
    Home {
        /// The reason.
        why: HomeRefusal,
    },
    /// A step of a split is not possible.
    #[error("{why}")]
    Split {
        /// The reason.
        why: SplitRefusal,
    },
}

impl From<SplitRefusal> for Refused {
    fn from(why: SplitRefusal) -> Self {
        Self::Split { why }
    }
}

impl From<HomeRefusal> for Refused {
    fn from(why: HomeRefusal) -> Self {
        Self::Home { why }
    }
}

impl From<RegionRefusal> for Refused {
    fn from(why: RegionRefusal) -> Self {
        Self::Region { why }
    }
}

impl From<TokenRefusal> for Refused {
    fn from(why: TokenRefusal) -> Self {
        Self::Token { why }
    }
}
