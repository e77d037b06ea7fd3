//! The commands that change the topology, their outcomes, and the reasons for rejecting them.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use ringwood_types::{Epoch, Incarnation, NamespaceId, NodeId, PartitionId};

use super::feature::Feature;
use super::group::{GROUPS_MAX, Generation, Group, GroupId, GroupMember};
use super::model::{REPLICAS_MAX, Settings};
use super::token::{Token, TokenRefusal};

/// Uniquely identifies a command, so that a duplicate is applied only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId {
    /// The node that proposed the command.
    pub proposer: NodeId,
    /// A number that increases with each command of the proposer, also across restarts. See
    /// [`Refused::Forgotten`].
    pub number: u64,
}

/// A command with its id, as stored in the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The unique id.
    pub id: CommandId,
    /// The change to apply.
    pub command: Command,
}

/// A replica's confirmation that it applied an epoch and then did the work that a command reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attestation {
    /// The incarnation of the confirming replica.
    pub incarnation: Incarnation,
    /// The epoch that it had applied.
    pub applied: Epoch,
}

/// The description of a joining node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewNode {
    /// The random id that the node chose.
    pub id: NodeId,
    /// See [`Node::name`](super::Node::name).
    pub name: String,
    /// See [`Node::peer_address`](super::Node::peer_address).
    pub peer_address: String,
    /// See [`Node::client_address`](super::Node::client_address).
    pub client_address: String,
    /// See [`Node::zone`](super::Node::zone).
    pub zone: String,
    /// See [`Node::weight`](super::Node::weight).
    pub weight: u32,
    /// See [`Node::start`](super::Node::start).
    pub start: u64,
}

/// Changes to a node's attributes. `None` leaves a field unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeChange {
    /// See [`Node::peer_address`](super::Node::peer_address).
    pub peer_address: Option<String>,
    /// See [`Node::client_address`](super::Node::client_address).
    pub client_address: Option<String>,
    /// See [`Node::zone`](super::Node::zone).
    pub zone: Option<String>,
    /// See [`Node::weight`](super::Node::weight).
    pub weight: Option<u32>,
}

/// The target placement of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetPlacement {
    /// The partition.
    pub partition: PartitionId,
    /// The target nodes, with the primary first.
    pub nodes: Vec<NodeId>,
}

/// A change of the topology. Rule numbers refer to `models/CAUSALITY.md`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Adds a node. Has no effect if the node is already a member.
    AddNode {
        /// The new node.
        node: NewNode,
    },
    /// Changes a node's addresses, zone or weight.
    SetNode {
        /// The node.
        node: NodeId,
        /// The attributes to change.
        change: NodeChange,
    },
    /// Starts to decommission an active node, which then hands over its replicas.
    Leave {
        /// The node.
        node: NodeId,
        /// Proceed even if partitions end up under-replicated.
        fewer: bool,
    },
    /// Removes a leaving node that has handed over all replicas and delivered all hints.
    Left {
        /// The node.
        node: NodeId,
        /// The epoch that the node had applied when it reported having no hints.
        clear: Epoch,
    },
    /// Cancels the decommissioning of a node.
    Stay {
        /// The node.
        node: NodeId,
    },
    /// Marks a node as permanently failed, so that its replicas are re-replicated.
    MarkPermanentlyFailed {
        /// The node.
        node: NodeId,
        /// Whether an operator requested this, which overrides the limit on simultaneous failures.
        by_operator: bool,
    },
    /// Reactivates a permanently failed node that has returned with its disk.
    Returned {
        /// The node.
        node: NodeId,
    },
    /// Removes a permanently failed node.
    Remove {
        /// The node.
        node: NodeId,
        /// Proceed even if partitions end up under-replicated.
        fewer: bool,
    },
    /// Moves all replicas of one node to another, and removes the first.
    Replace {
        /// The node to remove.
        old: NodeId,
        /// The member that replaces it.
        new: NodeId,
    },
    /// Registers the start of a node whose disk has lost nothing.
    Start {
        /// The node.
        node: NodeId,
        /// The previous boot id, as stored on the node's disk.
        previous: u64,
        /// The new boot id.
        start: u64,
    },
    /// Registers the start of a node whose log may have lost its tail (rule 22).
    UncleanStart {
        /// The node.
        node: NodeId,
        /// The previous boot id, as stored on the node's disk.
        previous: u64,
        /// The new boot id.
        start: u64,
    },
    /// Issues new incarnations to a node whose disk is empty, stale or corrupt (rules 11 and 12).
    NewIncarnation {
        /// The node.
        node: NodeId,
        /// The current boot id.
        start: u64,
        /// The affected partitions, or `None` for all.
        partitions: Option<Vec<PartitionId>>,
    },
    /// Marks a rebuilding replica as in sync (rule 11).
    Rebuilt {
        /// The partition.
        partition: PartitionId,
        /// The incarnation of the rebuilt replica.
        incarnation: Incarnation,
        /// The replicas with which it completed a full comparison (rule 11a).
        compared: Vec<Attestation>,
        /// The replicas whose purged dots it has seen (rule 11b).
        fence: Vec<Attestation>,
    },
    /// Records that an operator accepts data loss in partitions that have too few replicas to
    /// rebuild from.
    AcceptLoss {
        /// The affected partitions.
        partitions: Vec<PartitionId>,
    },
    /// Sets the target placement of partitions.
    ApplyPlan {
        /// The layout epoch on which the plan is based.
        based_on: Epoch,
        /// The new target placements.
        wanted: Vec<TargetPlacement>,
    },
    /// Cancels optional moves.
    ///
    /// A move continues if it restores a missing replica, drains a departing node, or has already
    /// switched reads to the new set.
    Cancel {
        /// If set, cancels only moves away from this node. Otherwise an automatic rebalance that is
        /// due is cancelled too.
        from: Option<NodeId>,
    },
    /// Starts the next move of a partition towards its target placement (rule 13, join).
    Begin {
        /// The partition.
        partition: PartitionId,
    },
    /// Reports that the joining replica has all data (rule 13, stream). If no replica joins,
    /// reports that all remaining replicas have pulled from the leaving one.
    Streamed {
        /// The partition.
        partition: PartitionId,
        /// The epoch that identifies the move.
        began: Epoch,
        /// The sources of the full comparison or, if no replica joins, the replicas that have
        /// pulled.
        sources: Vec<Attestation>,
    },
    /// Switches reads to the new replica set (rule 13).
    ReadNew {
        /// The partition.
        partition: PartitionId,
        /// The epoch that identifies the move.
        began: Epoch,
        /// The replicas whose purged dots the joining replica has seen (rule 11b).
        fence: Vec<Attestation>,
    },
    /// Stops writes to the old replica set (rule 13).
    UseNew {
        /// The partition.
        partition: PartitionId,
        /// The epoch that identifies the move.
        began: Epoch,
        /// The replicas of the old set that have applied the switch of reads.
        applied: Vec<Attestation>,
    },
    /// Reports that the leaving replica has deleted its data (rule 13).
    CleanedUp {
        /// The partition.
        partition: PartitionId,
        /// The epoch that identifies the move.
        began: Epoch,
        /// The attestation of the leaving replica.
        leaver: Attestation,
    },
    /// Aborts a move (rule 13).
    Abort {
        /// The partition.
        partition: PartitionId,
        /// The epoch that identifies the move.
        began: Epoch,
    },
    /// Completes an abort by stopping writes to the new replica set (rule 13).
    AbortDone {
        /// The partition.
        partition: PartitionId,
        /// The epoch that identifies the move.
        began: Epoch,
        /// The replicas of the new set that have applied the switch of reads back to the old set.
        applied: Vec<Attestation>,
    },
    /// Starts incarnation GC for an incarnation (rule 14). Replicas that leave or are replaced are
    /// retired automatically.
    Retire {
        /// The partition.
        partition: PartitionId,
        /// The incarnation.
        incarnation: Incarnation,
        /// The last counter to retire. Required for a guest that continues to mint.
        up_to: Option<u64>,
    },
    /// Closes retired incarnations once no active node stores a hint with their dots (rule 14).
    Close {
        /// The incarnations, each with its partition.
        closing: Vec<(PartitionId, Incarnation)>,
        /// The epoch that each node had applied when it found no such hints.
        clear: Vec<(NodeId, Epoch)>,
    },
    /// Settles an incarnation once all replicas have seen the same dots of it (rule 14).
    Settle {
        /// The partition.
        partition: PartitionId,
        /// The incarnation.
        incarnation: Incarnation,
        /// The attestations of all replicas.
        agreed: Vec<Attestation>,
    },
    /// Prunes an incarnation once all replicas have marked all of its dots as seen (rule 14).
    Forget {
        /// The partition.
        partition: PartitionId,
        /// The incarnation.
        incarnation: Incarnation,
        /// The attestations of all replicas.
        covered: Vec<Attestation>,
    },
    /// Creates a namespace.
    CreateNamespace {
        /// The name of the namespace.
        name: String,
        /// The encoded policy, which is opaque to the topology.
        policy: Box<[u8]>,
    },
    /// Replaces the policy of a namespace.
    UpdateNamespace {
        /// The namespace.
        id: NamespaceId,
        /// The revision on which the new policy is based.
        revision: u64,
        /// The encoded policy, which is opaque to the topology.
        policy: Box<[u8]>,
    },
    /// Drops a namespace and all of its data, and revokes the tokens that are scoped to it.
    DropNamespace {
        /// The namespace.
        id: NamespaceId,
    },
    /// Changes the cluster settings, as a compare-and-swap.
    SetSettings {
        /// The expected current settings.
        before: Settings,
        /// The new settings.
        after: Settings,
    },
    /// Sets a register, as a compare-and-swap.
    SetRegister {
        /// The register.
        name: String,
        /// The expected current revision, or 0 for a new register.
        revision: u64,
        /// The new value.
        value: Box<[u8]>,
    },
    /// Records that every member supports a version of the peer protocol. Has no effect unless the
    /// version is higher than the recorded one.
    ///
    /// The proposer must have checked every member, because earlier releases cannot decode this.
    RaiseProtocol {
        /// The version.
        version: u16,
    },
    /// Switches automatic rebalancing on or off. Switching it on makes a rebalance due.
    SetAutoRebalance {
        /// The new value of the setting.
        enabled: bool,
    },
    /// As `ApplyPlan`, for the automatic rebalance that is due. Has no effect if none is due.
    AutoRebalance {
        /// The layout epoch on which the plan is based.
        based_on: Epoch,
        /// The new target placements.
        wanted: Vec<TargetPlacement>,
    },
    /// Creates a strong namespace, with one group for each shard.
    CreateStrongNamespace {
        /// The name of the namespace.
        name: String,
        /// The encoded policy, which is opaque to the topology.
        policy: Box<[u8]>,
        /// The number of shards: a power of two, up to the number of partitions.
        shards: u16,
        /// The requested generation. See [`Generation::for_new_namespace`].
        generation: Generation,
    },
    /// Reports the voters of a group. See [`Group::report`].
    GroupMembers {
        /// The group.
        group: GroupId,
        /// The generation that reports.
        generation: Generation,
        /// The log index of the configuration.
        index: u64,
        /// The target epoch that the configuration carries.
        epoch: Epoch,
        /// The voters.
        voters: Vec<GroupMember>,
    },
    /// Starts the next generation of a group that has lost its majority. Committed entries that the
    /// survivor lacks are lost.
    ForceGroup {
        /// The group.
        group: GroupId,
        /// The generation to abandon.
        generation: Generation,
        /// The node that becomes the only voter.
        survivor: NodeId,
    },
    /// Adds an issued token. See [`Tokens::insert`](super::Tokens::insert).
    CreateToken {
        /// The record of the token.
        token: Token,
    },
    /// Revokes an issued token.
    RevokeToken {
        /// The name of the token.
        name: String,
    },
}

/// The result of a successful command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The epoch after the command. It is unchanged if the command had no effect.
    pub epoch: Epoch,
    /// The namespace that the command created, if any.
    pub namespace: Option<NamespaceId>,
}

/// The outcome of a command. A duplicate gets the same outcome.
pub type Outcome = Result<Applied, Refused>;

/// The reason why a command was rejected. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refused {
    /// The command is older than the deduplication window, so it may already have been applied.
    Forgotten {
        /// New commands need a number above this one.
        above: u64,
    },
    /// There is no such node.
    UnknownNode {
        /// The node.
        node: NodeId,
    },
    /// The node was removed; it cannot come back under its id.
    NodeRemoved {
        /// The node.
        node: NodeId,
    },
    /// Another member has the name.
    NameTaken {
        /// The member that has the name.
        by: NodeId,
        /// Whether it has the peer address too, which suggests the same machine with an empty disk.
        same_address: bool,
    },
    /// Another member has the peer address.
    AddressTaken {
        /// The member that has the address.
        by: NodeId,
    },
    /// The name, an address, the zone or the weight is invalid.
    InvalidNode,
    /// The command requires a permanently failed node, but this node is active.
    NodeActive {
        /// The node.
        node: NodeId,
    },
    /// The command requires an active node, but this node is permanently failed.
    NodeFailed {
        /// The node.
        node: NodeId,
    },
    /// The node is leaving or being removed.
    NodeDeparting {
        /// The node.
        node: NodeId,
    },
    /// Partitions would have fewer replicas than they should.
    TooFewNodes {
        /// The number of nodes that would remain.
        left: u32,
        /// The replication factor.
        replicas: u8,
    },
    /// It is the last node.
    LastNode,
    /// The limit on simultaneous failures is reached: other failed nodes are still being
    /// re-replicated.
    TooManyFailures {
        /// The number of such nodes.
        failed: u32,
    },
    /// The node stores the only in-sync replica of a partition.
    LastCopy {
        /// The partition.
        partition: PartitionId,
    },
    /// Another boot id is registered for this node. Its disk is stale, or another process runs on a
    /// copy of it.
    AnotherStart,
    /// There is no such partition.
    UnknownPartition {
        /// The partition.
        partition: PartitionId,
    },
    /// The ring has changed since the plan was made.
    RingChanged {
        /// The layout epoch on which the plan is based.
        planned: Epoch,
        /// The current layout epoch.
        now: Epoch,
    },
    /// A target placement is empty, too long, or lists a duplicate or ineligible node, or the plan
    /// lists a partition twice.
    InvalidPlan {
        /// The partition.
        partition: PartitionId,
    },
    /// The partition already has a move in progress.
    Moving {
        /// The partition.
        partition: PartitionId,
    },
    /// The partition is at its target placement, or cannot move towards it at present.
    NothingToMove {
        /// The partition.
        partition: PartitionId,
    },
    /// The move does not exist, or was restarted with a new incarnation of the joining replica.
    AnotherMove {
        /// The partition.
        partition: PartitionId,
    },
    /// The move is at a different stage.
    AnotherStage {
        /// The partition.
        partition: PartitionId,
    },
    /// The move cannot be aborted, because writes to the old set have stopped. A new plan can move
    /// the partition back.
    TooLate {
        /// The partition.
        partition: PartitionId,
    },
    /// Too few attestations come from current incarnations at the required epoch.
    TooFewWitnesses {
        /// The number of valid attestations.
        counted: u32,
        /// The required number.
        needed: u32,
    },
    /// A replica that must be in sync is rebuilding.
    Rebuilding {
        /// The node.
        node: NodeId,
    },
    /// The partition has enough replicas to recover without data loss.
    NothingLost {
        /// The partition.
        partition: PartitionId,
    },
    /// The incarnation is unknown or not eligible for this command.
    UnknownIncarnation {
        /// The incarnation.
        incarnation: Incarnation,
    },
    /// The incarnation is at a different stage of incarnation GC.
    AnotherGoneStage {
        /// The incarnation.
        incarnation: Incarnation,
    },
    /// A name must have 1 to 63 characters from a–z, 0–9, `.`, `_` and `-`, and start with a letter
    /// or a digit.
    InvalidNamespaceName,
    /// A namespace with this name exists.
    NamespaceExists {
        /// The namespace.
        id: NamespaceId,
    },
    /// There is no such namespace.
    UnknownNamespace {
        /// The namespace.
        id: NamespaceId,
    },
    /// The namespace was modified since it was read.
    NamespaceChanged {
        /// The namespace.
        id: NamespaceId,
    },
    /// The default namespace cannot be dropped.
    DefaultNamespace,
    /// All ids are used up.
    NamespacesExhausted,
    /// The settings were modified since they were read.
    SettingsChanged,
    /// The settings are out of range or inconsistent.
    InvalidSettings,
    /// The register was modified since it was read.
    RegisterChanged,
    /// The cluster has not recorded that every member supports a feature.
    NotUpgraded {
        /// The feature.
        feature: Feature,
    },
    /// The command requires a node that stores data, but this node is a coordinator.
    CoordinatorOnly {
        /// The node.
        node: NodeId,
    },
    /// A joining node claims the name or the id of a member that has the other role.
    AnotherRole {
        /// The member.
        node: NodeId,
        /// Whether the member is a coordinator.
        is_coordinator: bool,
    },
    /// The number of shards is not a power of two, or exceeds the number of partitions.
    InvalidShards {
        /// The number of partitions.
        partitions: u32,
    },
    /// The cluster would have more than [`GROUPS_MAX`] groups.
    TooManyGroups {
        /// The number of groups that exist.
        existing: u32,
    },
    /// The group has started another generation.
    AnotherGeneration {
        /// The group.
        group: GroupId,
    },
    /// A report lists no voter, a voter twice, or a node that is not a host of the group.
    InvalidVoters {
        /// The group.
        group: GroupId,
    },
    /// All generations are used up.
    GenerationsExhausted,
    /// A token cannot be created or revoked.
    Token {
        /// The reason.
        why: TokenRefusal,
    },
}

impl From<TokenRefusal> for Refused {
    fn from(why: TokenRefusal) -> Self {
        Self::Token { why }
    }
}

impl fmt::Display for Refused {
    #[allow(clippy::too_many_lines)] // one message per variant
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Forgotten { above } => write!(
                f,
                "a command with this number may already have been applied; use a number above {above}"
            ),
            Self::UnknownNode { node } => write!(f, "node {node} is not a member of this cluster"),
            Self::NodeRemoved { node } => write!(
                f,
                "node {node} was removed from this cluster; to join again, it must start with an empty data directory"
            ),
            Self::NameTaken { by, same_address: false } => {
                write!(f, "node {by} already has that name; choose another")
            }
            Self::NameTaken { by, same_address: true } => write!(
                f,
                "node {by} already has that name and address; if this is the same machine with an empty disk, it must rejoin as a new incarnation of that node"
            ),
            Self::AddressTaken { by } => {
                write!(f, "node {by} already has that peer address; choose another, or remove that node")
            }
            Self::InvalidNode => f.write_str(
                "a node needs a name of 1 to 63 characters from a-z, 0-9, '.', '_' and '-', a peer and a client address, and a weight from 1 to 1000000",
            ),
            Self::NodeActive { node } => write!(
                f,
                "node {node} is not down; use `leave` for a running node, or wait until a failed node is marked as down before removing it"
            ),
            Self::NodeFailed { node } => write!(
                f,
                "node {node} is permanently failed; use `remove` to take it out of the cluster"
            ),
            Self::NodeDeparting { node } => write!(f, "node {node} is leaving or being removed"),
            Self::TooFewNodes { left, replicas } => write!(
                f,
                "{left} nodes would be left for {replicas} replicas of each partition; add a node first, use `replace`, or allow fewer replicas"
            ),
            Self::LastNode => f.write_str("this is the last node of the cluster; add another node first"),
            Self::TooManyFailures { failed } => write!(
                f,
                "{failed} failed nodes are still being re-replicated; only an operator can mark another node as permanently failed"
            ),
            Self::LastCopy { partition } => write!(
                f,
                "the node has the only complete copy of partition {partition}; bring the node back, or accept the loss"
            ),
            Self::AnotherStart => f.write_str(
                "another start of this node is registered: either its data directory is stale and needs a new incarnation, or a second process runs on a copy of the directory and one of the two must stop",
            ),
            Self::UnknownPartition { partition } => write!(f, "there is no partition {partition}"),
            Self::RingChanged { planned, now } => write!(
                f,
                "the ring has changed since this was planned (epoch {planned}, now {now}); plan again"
            ),
            Self::InvalidPlan { partition } => write!(
                f,
                "the plan for partition {partition} is invalid: it must list 1 to {REPLICAS_MAX} distinct nodes, each a regular member or a current replica"
            ),
            Self::Moving { partition } => write!(f, "partition {partition} is already moving"),
            Self::NothingToMove { partition } => write!(
                f,
                "partition {partition} is already at its target placement, or must wait for a replica or a node"
            ),
            Self::AnotherMove { partition } => write!(
                f,
                "partition {partition} has no such move in progress; check its current state"
            ),
            Self::AnotherStage { partition } => {
                write!(f, "the move of partition {partition} is at a different stage; check its current state")
            }
            Self::TooLate { partition } => write!(
                f,
                "the move of partition {partition} can no longer be aborted; a new plan can move it back"
            ),
            Self::TooFewWitnesses { counted, needed } => write!(
                f,
                "{counted} of {needed} required replicas have confirmed the step"
            ),
            Self::Rebuilding { node } => {
                write!(f, "the replica on node {node} is rebuilding; wait until it is in sync")
            }
            Self::NothingLost { partition } => write!(
                f,
                "partition {partition} has enough replicas to rebuild from; no data is lost"
            ),
            Self::UnknownIncarnation { incarnation } => {
                write!(f, "incarnation {incarnation} is unknown or not eligible for this command")
            }
            Self::AnotherGoneStage { incarnation } => write!(
                f,
                "incarnation {incarnation} is at a different stage of incarnation GC; check its current state"
            ),
            Self::InvalidNamespaceName => f.write_str(
                "a namespace name must have 1 to 63 characters from a-z, 0-9, '.', '_' and '-', and start with a letter or a digit",
            ),
            Self::NamespaceExists { id } => write!(f, "namespace {id} already has that name"),
            Self::UnknownNamespace { id } => write!(f, "there is no namespace {id}"),
            Self::NamespaceChanged { id } => {
                write!(f, "namespace {id} was modified concurrently; read it again and retry")
            }
            Self::DefaultNamespace => f.write_str("the default namespace cannot be dropped"),
            Self::NamespacesExhausted => f.write_str("all namespace ids are used up"),
            Self::RegisterChanged => f.write_str("the value was modified concurrently"),
            Self::NotUpgraded { feature } => write!(
                f,
                "{feature} requires Ringwood {} or later on every member; upgrade or remove the members that `ringwood status` lists, and retry",
                feature.release()
            ),
            Self::CoordinatorOnly { node } => {
                write!(f, "node {node} is a coordinator and cannot store data; choose a data node")
            }
            Self::AnotherRole { node, is_coordinator } => write!(
                f,
                "node {node} has that name and the role `{0}`, which cannot be changed; use `--role {0}` to rebuild that node, or choose another name",
                if *is_coordinator { "coordinator" } else { "data" }
            ),
            Self::InvalidShards { partitions } => write!(
                f,
                "the number of shards must be a power of two, at most the number of partitions ({partitions})"
            ),
            Self::TooManyGroups { existing } => write!(
                f,
                "strong namespaces may have {GROUPS_MAX} shards in total, and {existing} exist; choose fewer shards, or drop a strong namespace"
            ),
            Self::AnotherGeneration { group } => write!(
                f,
                "shard {group} has started another generation; check its current state"
            ),
            Self::InvalidVoters { group } => {
                write!(f, "the reported voters of shard {group} are not distinct hosts of that shard")
            }
            Self::GenerationsExhausted => f.write_str(
                "a shard would exceed generation 32767; choose a smaller margin, or export the data and import it into a new namespace",
            ),
            Self::Token { why } => why.fmt(f),
            Self::SettingsChanged => {
                f.write_str("the settings were modified concurrently; read them again and retry")
            }
            Self::InvalidSettings => write!(
                f,
                "replicas must be 1 to {REPLICAS_MAX}, the streaming throughput must be at least {} MB/s, failures_at_once must be above 0, \
                 and the gossip interval and the failure thresholds must be consistent",
                Settings::STREAMING_THROUGHPUT_MIN / 1_000_000
            ),
        }
    }
}

impl core::error::Error for Refused {}

impl Group {
    /// Returns the command that reports a configuration, or `None` if the topology has nothing to
    /// learn from it. The configuration must be committed and not joint. `index` is its position in
    /// the log, and `epoch` is the [target epoch](Self::target_since) that it carries.
    #[must_use]
    pub fn report(
        &self,
        generation: Generation,
        index: u64,
        epoch: Epoch,
        voters: &[GroupMember],
    ) -> Option<Command> {
        (self.learns_from(generation, index, epoch, voters)).then(|| Command::GroupMembers {
            group: self.id,
            generation,
            index,
            epoch,
            voters: voters.to_vec(),
        })
    }
}
