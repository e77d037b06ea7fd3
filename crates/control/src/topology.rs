//! The cluster metadata: nodes, partition placement, partition moves, namespaces, tokens and
//! settings.
//!
//! [`Topology`] is the replicated state machine of the metadata group. Each entry of its
//! Raft log is a [`Command`]. [`placement`] assigns partitions to nodes, and [`Plan`] describes the
//! moves of a rebalance within the measured [`Space`]. Requests are routed with a read-only form, the
//! `View` of `ringwood-protocol`.
//! Each shard of a strong namespace is a [`Group`], which follows the replicas of one partition.
//! A namespace whose shards split has a [`ShardTable`].
//! Each node is in one [`Region`], and each region that stores data has its own replicas.
//! A [`Feature`] that earlier releases cannot handle waits until every member supports it.
//!
//! The state is divided into [`Members`], partitions, [`Groups`], [`Namespaces`] and [`Tokens`]. The
//! module `state` has their commands and invariants, `encode` has the stored format, and most other
//! modules define value types.
//!
//! This module only validates and applies commands. The caller decides when to propose them, and
//! the failure detector tracks node health.
//!
//! # Invariants
//! The numbers are those of `docs/internals/invariants.md`.
//!
//! - `topology-3`: epochs never decrease. A partition has the epoch of its last change, and its
//!   replicas reject requests from earlier epochs.
//! - `topology-4`: a partition has at most one move in progress. Work done for another move, or for
//!   an earlier incarnation of the joining replica, has no effect.
//! - `topology-6`: the replicas of a partition are on distinct nodes. A shortage of replicas or
//!   zones is reported.
//! - `topology-14`: a leaving node is removed only once it stores no hints, unless it has failed.
//! - `topology-20`: node states change only along the legal transitions, and only through committed
//!   commands.
//! - `topology-21`: no command removes the last in-sync replica of a partition. Only a disk failure
//!   can, and an operator may then accept the loss.
//! - `topology-26`: an incarnation identifies one period during which one disk is a replica of one
//!   partition. None is issued twice, and a disk that has lost data gets a new one.
//! - `regions-1`: a region serves only after each of its replicas has copied a read quorum of every
//!   serving region.
//! - `regions-2`: moves and rebuilds count their sources and barriers inside one region.
//! - `regions-3`: a node never changes its region, and no node of a removed region becomes active
//!   again.

pub mod command;
mod dedup;
mod doubt;
mod encode;
mod feature;
#[cfg(feature = "testing")]
mod fixtures;
mod floors;
mod group;
mod home;
#[cfg(feature = "plant")]
pub mod injected_bugs;
#[cfg(not(feature = "plant"))]
mod injected_bugs;
mod maintenance;
mod model;
pub mod placement;
mod plan;
mod refusal;
mod region;
mod release;
mod shard_table;
mod span;
mod staging;
mod state;
mod token;
mod trash;
mod upgrade;

pub use command::{
    Applied, Attestation, Command, CommandId, NewNode, NodeChange, Outcome, Refused, Request,
    TargetPlacement,
};
pub use dedup::REMEMBERED_MAX;
pub use doubt::{Doubt, KeyRange};
pub use encode::Unreadable;
pub use feature::{FLOOR_PROTOCOL, Feature};
#[cfg(feature = "testing")]
pub use fixtures::settled;
pub use floors::GenerationFloors;
pub use group::{
    GROUPS_MAX, Generation, Group, GroupId, GroupMember, Seal, StandaloneShards, Survivor,
};
pub use home::{Home, HomeRefusal};
pub use maintenance::MaintenanceWindows;
pub use model::{
    AutoRebalance, Namespace, Node, NodeRole, NodeState, Partition, REPLICAS_MAX, Register,
    Replica, RetiredIncarnation, RetirementStage, Settings, Stage, Transition, is_name, majority,
};
pub use plan::{Load, Move, MoveReason, Plan, Schedule, Space, SpaceReport};
pub use region::{
    DEFAULT_REGION, REGIONS_MAX, Region, RegionRefusal, RegionState, Regions, is_region_name,
};
pub use release::Release;
pub use shard_table::{
    AbortReason, HASH_DEPTH_MAX, Merge, RANGE_DEPTH_MAX, ShardEntry, ShardState, ShardTable,
    SplitRefusal,
};
pub use span::{BOUNDARY_LEN_MAX, Boundary, Span};
pub use staging::{
    NewNamespace, Replacement, StagingRefusal, StagingStep, is_hidden, replaced_name, staged_name,
};
pub use state::{
    DEFAULT_NAMESPACE, GroupView, Groups, Members, Namespaces, Origin, Topology, Violation,
    Witnesses,
};
pub use token::{
    IssuerHash, Role, TOKEN_PREFIX_LEN_MAX, TOKENS_MAX, Token, TokenHash, TokenRefusal, TokenScope,
    Tokens,
};
pub use trash::{Removal, RemovalCause, Trash, TrashEntry, TrashStep, is_in_trash, is_overwritten};
pub use upgrade::UpgradeState;

pub use crate::region::RegionId;
