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

mod step;
mod user_key;

mod answered;
mod audit;
mod batch;
mod check;
mod coordinate;
mod disk_mark;
mod exchange;
mod handoff;
mod page;
mod persisting;
mod replica;
mod report;

mod node;

mod cluster;

mod catalog;
mod hints;
mod identity;
mod metadata;
mod recover;
mod reset_clock;
mod scan;
mod starts;

mod request;
mod siblings;
mod store;

mod config;
mod cursor;
mod error;
mod history;
mod limits;
mod namespace;
#[cfg(feature = "plant")]
pub mod plant;
#[cfg(not(feature = "plant"))]
mod plant;
mod rare;
mod rest;
mod slow;
mod statistics;
mod welcome;

pub use answered::Answered;
pub use audit::{AuditStep, Audited, Auditor, Inquiry, Testimony};
pub use catalog::DEFAULT_NAMESPACE;
pub use cluster::{
    Awaited, Cluster, Effect as ClusterEffect, Input as ClusterInput, Join, Joined,
    Message as ClusterMessage, Propose, Proposed, Site, Stopped,
};
pub use config::{Fixed, NodeConfig};
pub use coordinate::{
    BatchOverReplicas, Coordinate, Effect, Gap, KeyState, OverReplicas, PageOverReplicas, Place,
    RangeOutcome, RangePage, ReadOf, Replicated, ReplicatedBatch, ReplicatedPage, ScanOf, Tag,
    WriteOf,
};
pub use cursor::CursorError;
pub use disk_mark::DiskMark;
pub use error::{NodeError, OpenError, Outcome, ReplicasError, ReplicasWhy};
pub use exchange::{AskWords, Fingerprints, Item, Pull, Pulled, PulledPage, Word, Words};
pub use handoff::{HandOver, HandedOver, HandingOver};
pub use hints::HintsWaiting;
pub use identity::Identity;
pub use limits::KEY_LEN_MAX;
pub use metadata::{
    Decided, Effect as MetadataEffect, Input as MetadataInput, Metadata, MetadataLog,
};
pub use namespace::{ConflictPolicy, Mode, Namespace, Policy, PolicyChange, TTL_SECONDS_MAX};
pub use node::Node;
pub use persisting::Persisting;
pub use rare::Rare;
pub use recover::Survivor;
pub use replica::{
    Deferred, Found, GroupRequest, Keep, KeyRequest, Marked, Payload, PeerReply, PeerRequest,
    RangePart, RangeRequest, ReplicaRequest, Serving, WriteGroup,
};
pub use report::{AskReport, Backlog, Fill, Filled, Report, Usage};
pub use request::{
    BatchItem, Consistency, KeyReply, NamespacePage, Page, PageEntry, Put, Reply, Request, Scan,
    Ttl,
};
pub use reset_clock::{expiry_filters, reset_clock};
pub use ringwood_lsm::Durability;
pub use ringwood_types::Routing;
pub use slow::Work;
pub use statistics::NodeStatistics;
pub use step::{Blocking, Step};
pub use store::{Draft, Entry, KeyAt, Purged, Stable};
pub use user_key::{UserKey, UserKeys};
pub use welcome::Welcome;
