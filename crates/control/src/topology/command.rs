//! The commands that change the topology, and their outcomes.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use ringwood_types::{Epoch, Incarnation, NamespaceId, NodeId, PartitionId};

use super::doubt::Doubt;
use super::group::{Generation, Group, GroupId, GroupMember, Seal, Survivor};
use super::home::Home;
use super::model::Settings;
pub use super::refusal::Refused;
use super::shard_table::AbortReason;
use super::span::Boundary;
use super::staging::StagingStep;
use super::token::Token;
use super::trash::TrashStep;
use crate::region::RegionId;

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
    /// The name of the node's region, or an empty string if none is configured.
    pub region: String,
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

/// A change of the topology. Rule numbers refer to `docs/internals/causality.md`.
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
    /// Removes a permanently failed node, or completes the removal of a node of a removed region.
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
    /// Lets a running node rebuild its damaged replicas under new incarnations (rule 12). It is refused
    /// unless the other replicas of every partition can supply the data.
    RenewReplicas {
        /// The node.
        node: NodeId,
        /// The current boot id.
        start: u64,
        /// The partitions.
        partitions: Vec<PartitionId>,
    },
    /// Gives a node's replicas new incarnations, so that they can retract dots (rule 27). They stay in sync.
    ReissueReplicas {
        /// The node.
        node: NodeId,
        /// The current boot id.
        start: u64,
        /// The partitions.
        partitions: Vec<PartitionId>,
    },
    /// Records that damage may have destroyed acknowledged writes to some keys (rule 27).
    AddDoubts {
        /// The ranges of those keys.
        doubts: Vec<Doubt>,
    },
    /// Lets doubtful keys be read again, with the versions that remain.
    AcceptDoubts {
        /// The ranges, exactly as the topology lists them.
        doubts: Vec<Doubt>,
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
    /// Like `DropNamespace`, provided that the policy is still the one that the proposer has checked.
    DropUnchangedNamespace {
        /// The namespace.
        id: NamespaceId,
        /// The revision of that policy.
        revision: u64,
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
    /// Changes the hidden namespaces of a restore, atomically with a [`SetRegister`](Self::SetRegister).
    Stage {
        /// The register that records the restore.
        register: String,
        /// Its expected current revision.
        revision: u64,
        /// Its new value.
        value: Box<[u8]>,
        /// The change.
        step: StagingStep,
    },
    /// Changes the trash.
    Trash {
        /// The change.
        step: TrashStep,
    },
    /// Records that every member supports a version of the peer protocol. Has no effect unless the
    /// version is higher than the recorded one.
    ///
    /// Earlier releases cannot decode this. The proposer must have checked every member, or must refuse the
    /// connections of those releases.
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
    /// Like [`CreateStrongNamespace`](Self::CreateStrongNamespace), whose home is the first region,
    /// but with a chosen home.
    CreateHomedNamespace {
        /// The name of the namespace.
        name: String,
        /// The encoded policy, which is opaque to the topology.
        policy: Box<[u8]>,
        /// The number of shards.
        shards: u16,
        /// The requested generation.
        generation: Generation,
        /// The home.
        home: Home,
    },
    /// Changes the home of a strong namespace.
    SetHome {
        /// The namespace.
        namespace: NamespaceId,
        /// The new home.
        home: Home,
        /// The shards that start a new generation, as with [`ForceGroup`](Self::ForceGroup).
        survivors: Vec<Survivor>,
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
    /// survivor lacks are lost. This aborts an unfinished split of the group, and drops a retired group.
    ForceGroup {
        /// The group.
        group: GroupId,
        /// The generation to abandon.
        generation: Generation,
        /// The node that becomes the only voter.
        survivor: NodeId,
    },
    /// Starts the next generation of a group without a founder. Its copies stop changing, so that a later
    /// [`ForceGroup`](Self::ForceGroup) can name the one with every committed entry.
    FreezeGroup {
        /// The group.
        group: GroupId,
        /// The generation to end.
        generation: Generation,
    },
    /// Asks the serving shards of a namespace that are below `generation` to continue in it, without a loss.
    /// This aborts their unfinished splits.
    BeginRenewal {
        /// The strong namespace.
        namespace: NamespaceId,
        /// The lowest generation that its shards should have.
        generation: Generation,
    },
    /// Starts the generation that a group was asked for, after its leader has committed the seal.
    FinishRenewal {
        /// The group.
        group: GroupId,
        /// The end of the current generation.
        seal: Seal,
        /// The voters at the seal, which found the next generation.
        voters: Vec<GroupMember>,
    },
    /// Gives a serving shard two filling children in its next generation.
    BeginSplit {
        /// The parent.
        group: GroupId,
        /// The first key of the upper child of a range shard. A hash shard has none.
        boundary: Option<Boundary>,
        /// The home partitions of the children. The topology chooses those that are missing.
        homes: Vec<PartitionId>,
    },
    /// Raises the parent's [`confirmations`](super::ShardEntry::confirmations). Its leader thus learns,
    /// just before it seals the shard, that the metadata group can finish the split.
    ConfirmSplit {
        /// Either child. It tells this split from a later one of the same parent.
        child: GroupId,
    },
    /// Lets the children of a split serve, and retires their sealed parent.
    FinishSplit {
        /// Either child.
        child: GroupId,
        /// The index of the parent's seal.
        sealed: u64,
        /// The committed indexes at which the lower and the upper child had all data.
        filled: (u64, u64),
    },
    /// Drops the children of an unfinished split or merge.
    AbortSplit {
        /// Either child.
        child: GroupId,
        /// The reason.
        reason: AbortReason,
    },
    /// Gives two adjacent range shards one filling child, in a generation above theirs.
    BeginMerge {
        /// The parent with the lower span. The child gets its home partition.
        lower: GroupId,
        /// The number of the other parent.
        upper: u16,
    },
    /// Reports that the child of a merge has a leader, or that a parent is sealed and empty. The third
    /// report lets the child serve, and retires the parents.
    ReadyToMerge {
        /// The reporting shard.
        group: GroupId,
        /// The number of the child. It tells this merge from a later one.
        child: u16,
        /// A committed index of the child, or the index of a parent's committed seal.
        index: u64,
        /// The shard's fence for large values, in Unix milliseconds.
        fence: u64,
    },
    /// Drops the group of a retired shard.
    RemoveShard {
        /// The group.
        group: GroupId,
    },
    /// Moves a group or its leadership.
    PlaceGroup {
        /// The group.
        group: GroupId,
        /// See [`Group::home`].
        home: PartitionId,
        /// See [`Group::preferred_leader`].
        leader: Option<NodeId>,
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
    /// Names the region of a member. Only the region [`DEFAULT_REGION`](super::DEFAULT_REGION) can
    /// be given another name.
    NameRegion {
        /// A member of the region.
        node: NodeId,
        /// The new name.
        name: String,
    },
    /// Sets the number of replicas in some regions. A region that had none starts to fill.
    SetRegionReplicas {
        /// The name and the new count of each region. Other regions keep their count.
        replicas: Vec<(String, u8)>,
    },
    /// Sets [`Regions::max_lag_seconds`](super::Regions::max_lag_seconds).
    SetMaxLag {
        /// The new limit, or 0 for none.
        seconds: u32,
    },
    /// Lets a filling region serve, once all of its replicas have copied the data.
    OpenRegion {
        /// The region.
        region: RegionId,
    },
    /// Removes a region with all its nodes. Writes that have not left the region are lost.
    RemoveRegion {
        /// The name of the region.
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
