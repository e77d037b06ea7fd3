//! One Ringwood node: namespaces, partitions and replication on top of the storage engine.
//!
//! This crate does no network I/O. A server passes requests and peer messages in, and performs the
//! effects that come out, so the simulator can run the same code.
//!
//! [`Node::open`] opens a data directory. [`Node::execute`] starts a [`Request`] and returns an
//! [`Execution`] that tells the caller how to complete it. Requests take their time as an argument:
//! read [`Node::now`] once per request or per group of requests. [`Cluster`] is the control plane
//! that makes the node a member of a cluster, and [`Strong`] runs the requests to strong namespaces.
//!
//! # Modules
//!
//! | Module | Contents |
//! |---|---|
//! | `node` | The [`Node`] handle, replica placement, namespace administration, tokens, maintenance |
//! | [`request`], `validate` | The client API, and the checks that all paths share |
//! | `dispatch` | Chooses the standalone or the eventually consistent path for a request |
//! | `local` | The standalone path, for a node that is the only replica |
//! | `eventual`, exported as [`replication`] | Quorum coordinators, read repair, replica handlers, hinted handoff, shipping to other regions |
//! | `strong` | Strong namespaces: binds the driver of their Raft groups to the node |
//! | [`large`] | Large values: uploads, reads of chunks, and their reclamation |
//! | [`anti_entropy`] | Partition streaming, repair, Merkle tree scrub, tombstone GC |
//! | [`cluster`] | The control plane: bootstrap, admission, voters, partition moves, health |
//! | `metadata` | The Raft group that commits the topology |
//! | `storage` | Key layout, versions, seen-clocks, the catalog and the hint store |
//! | `namespace` | Namespace policies, rate limits and storage quotas |
//! | `scan`, `cursor` | The ordered merge of partitions, and signed scan cursors |
//! | `identity` | The node's identity, boot ids and durability watermarks |
//! | [`offline`] | Tools for the directory of a stopped node |

#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzz;

pub mod anti_entropy;
mod bootstrap_state;
pub mod cluster;
mod config;
mod coverage;
mod cursor;
mod dispatch;
mod error;
mod eventual;
mod healing;
mod identity;
mod injected_bugs;
pub mod large;
mod local;
mod metadata;
mod namespace;
mod node;
pub mod offline;
pub mod replication;
pub mod request;
mod scan;
mod standby;
mod storage;
mod strong;
mod validate;

/// Bugs that tests inject on purpose, to check that the simulator detects them.
#[cfg(feature = "plant")]
pub mod plant {
    pub use crate::injected_bugs::{Plant, plant};
}

pub use bootstrap_state::BootstrapState;
pub use config::{ClusterParams, NodeConfig};
pub use coverage::CoverageProbe;
pub use cursor::CursorError;
pub use dispatch::{Blocking, Execution};
pub use error::{NodeError, OpenError, Outcome, QuorumError, QuorumFailure, RoleRefusal};
pub use healing::{Healer, Notice, Witnesses, rebuild_obstacle};
pub use identity::Identity;
pub use identity::admitted_peers::AdmittedPeers;
pub use identity::watermark::DurableWatermark;
pub use local::PendingWrite;
pub use metadata::{
    Effect as MetadataEffect, Input as MetadataInput, Metadata, MetadataLog, ProposalResult,
};
pub use namespace::{
    ConflictPolicy, Creator, DefaultLevel, EtcdRevisions, FieldAccess, FieldChange, FieldKind,
    FieldScope, Mode, Namespace, Partitioning, Policy, PolicyChange, PolicyField, RevisionMap,
    StoredRole, TTL_SECONDS_MAX, Weakening,
};
pub use node::Node;
pub use node::commit::CommandBuilder;
pub use node::healing_state::{DamageReport, HealingStage};
pub use node::hot_cache::CacheMiss;
pub use node::key_indexer::KeyIndexer;
pub use node::maintenance::Maintenance;
pub use node::namespace_admin::NamespaceAdmin;
pub use node::open::boots::{BootPoint, DataOrigin};
pub use node::placement::PlacementView;
pub use node::replica_latency::LatencySample;
pub use node::seal::SealRequest;
pub use node::slow_peers::OpClass;
pub use node::staging::{StagedNamespace, StagingRequest};
pub use node::statistics::NodeStatistics;
pub use node::tokens::{TokenRegistry, hash_token};
pub use node::traffic::{HotKey, HotKeysReport, HotKeysRequest, KeyRate, Routed, merge_hot_keys};
pub use node::trash::{Swap, TrashSpace};
pub use node::upgrade::peers_of_old_member;
pub use request::changes;
pub use ringwood_control::protections::{Protection, Protections};
pub use ringwood_lsm::Durability;
pub use ringwood_types::{PartitionCount, Routing};
pub use standby::{ReplicaFence, StopTimers, TermReport, TermRequest};
pub use storage::ReplicaAcks;
pub use storage::catalog::DEFAULT_NAMESPACE;
pub use storage::hint_store::HintBacklog;
pub use storage::key_index::KeyIndexMode;
pub use storage::{
    CounterDraft, CounterRead, Draft, Entry, KeptDeletes, MajorityTime, NewExpiry, PartitionKey,
    PurgeProgress, SizeSample, StableClocks,
};
pub use strong::{Strong, StrongReceiver};

// Released code imports the contents of the public modules from the root.
#[doc(hidden)]
pub use cluster::{
    Cluster, ClusterQuotas, CopyCondition, CopyReport, Effect as ClusterEffect, GroupSurvey,
    HomeChange, HomeObstacle, Input as ClusterInput, JoinRequest, JoinResponse,
    Message as ClusterMessage, NodeInfo, NodeReport, ProposeRequest, ProposeResponse,
    ReportRequest, ShardsReport, ShardsRequest, StartupBlocker, StopReason, Usage, VersionReport,
    VersionRequest,
};
#[doc(hidden)]
pub use {anti_entropy::*, offline::*, replication::*, request::*};

/// The rate of a throttle that sets no limit, in bytes per second.
pub const UNLIMITED_RATE: u64 = ringwood_control::topology::Settings::UNLIMITED_THROUGHPUT;
