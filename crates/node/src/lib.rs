//! One Ringwood node: namespaces and partitions over the storage engine.
//!
//! How to read it: [`Node::open`] (in `node`) brings a node up; [`Node::step`] (in `step`) takes a
//! [`Request`] and says how its answer comes: at once from memory, when a write is durable
//! (`persisting`), from a thread that may wait for the disk, or from other nodes (`coordinate`). `batch` and `page` do what is more than
//! one key. Three rooms lie below: `scan` finds keys in one order over all partitions, `namespace` is
//! what a tenant was promised and what it has taken of it, and `store` is how keys lie in the engine
//! and which versions they have. `catalog` holds the namespaces. [`Cluster`] is a node's part among others.
//!
//! Time is an argument: read [`Node::now`] once per request, or batch of requests.

#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzz;

mod anti_entropy;
mod bootstrap_state;
mod cluster;
mod config;
mod coverage;
mod cursor;
mod dispatch;
mod error;
mod eventual;
mod identity;
mod injected_bugs;
mod local;
mod metadata;
mod namespace;
mod node;
mod offline;
mod replica_acks;
mod report;
mod request;
mod scan;
mod storage;
mod validate;

/// Bugs that tests inject on purpose, to check that the simulator detects them.
#[cfg(feature = "plant")]
pub mod plant {
    pub use crate::injected_bugs::{Plant, plant};
}

pub use anti_entropy::scrub::{AuditStep, Audited, Auditor, Inquiry, Testimony};
pub use anti_entropy::streaming::{
    AskWords, Fingerprints, Item, Pull, Pulled, PulledPage, Word, Words,
};
pub use bootstrap_state::Welcome;
pub use cluster::{
    Awaited, Cluster, Effect as ClusterEffect, Input as ClusterInput, Join, Joined,
    Message as ClusterMessage, Propose, Proposed, Site, Stopped,
};
pub use config::{Fixed, NodeConfig};
pub use coverage::Rare;
pub use cursor::CursorError;
pub use dispatch::{Blocking, Step};
pub use error::{NodeError, OpenError, Outcome, ReplicasError, ReplicasWhy};
pub use eventual::coordinator::{
    BatchOverReplicas, Coordinate, Effect, Gap, KeyState, OverReplicas, PageOverReplicas, Place,
    RangeOutcome, RangePage, ReadOf, Replicated, ReplicatedBatch, ReplicatedPage, ScanOf, Tag,
    WriteOf,
};
pub use eventual::handoff::{HandOver, HandedOver, HandingOver};
pub use eventual::replica::{
    Deferred, Found, GroupRequest, Keep, KeyRequest, Marked, Payload, PeerReply, PeerRequest,
    RangePart, RangeRequest, ReplicaRequest, Serving, WriteGroup,
};
pub use identity::Identity;
pub use identity::watermark::DiskMark;
pub use local::pending_write::Persisting;
pub use metadata::{
    Decided, Effect as MetadataEffect, Input as MetadataInput, Metadata, MetadataLog,
};
pub use namespace::{ConflictPolicy, Mode, Namespace, Policy, PolicyChange, TTL_SECONDS_MAX};
pub use node::Node;
pub use node::slow_peers::Work;
pub use node::statistics::NodeStatistics;
pub use offline::force_new_cluster::Survivor;
pub use offline::reset_clock::{expiry_filters, reset_clock};
pub use offline::user_key::{UserKey, UserKeys};
pub use replica_acks::Answered;
pub use report::{AskReport, Backlog, Fill, Filled, Report, Usage};
pub use request::limits::KEY_LEN_MAX;
pub use request::{
    BatchItem, Consistency, KeyReply, NamespacePage, Page, PageEntry, Put, Reply, Request, Scan,
    Ttl,
};
pub use ringwood_lsm::Durability;
pub use ringwood_types::Routing;
pub use storage::catalog::DEFAULT_NAMESPACE;
pub use storage::hint_store::HintsWaiting;
pub use storage::{Draft, Entry, KeyAt, Purged, Stable};
