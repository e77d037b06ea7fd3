//! [`Namespace`]: the in-memory handle through which requests use a namespace.
//!
//! A handle is an immutable snapshot of the name and the [`Policy`]. It also points to state that
//! outlives policy changes: the drop status and the quota counters. The durable list of namespaces
//! is in `storage::catalog`.
//!
//! Each namespace has a hidden *chunk namespace* for the chunks of its large values. It is not
//! stored anywhere: its id is the owner's id with the top bit set, and it is dropped with its owner.
//! It also holds the positions of feeders, which the service stores under keys of their own.

mod etcd_revisions;
mod policy;
mod quota;
mod role;

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use ringwood_control::topology::{Generation, is_hidden, is_in_trash};
use ringwood_strong::model::Sharding;
use ringwood_types::{NamespaceId, PartitionCount, Ring, Routing};

use crate::error::NodeError;

pub use etcd_revisions::{EtcdRevisions, RevisionMap};
pub use policy::{
    ConflictPolicy, Creator, DefaultLevel, FieldAccess, FieldChange, FieldKind, FieldScope, Mode,
    Partitioning, Policy, PolicyChange, PolicyField, StoredRole, TTL_SECONDS_MAX, Weakening,
};
pub(crate) use quota::LiveData;
use quota::{RateShare, Shortage, SizeEstimate, TokenBucket};
use role::Writer;

/// The bit that is set in the id of a chunk namespace.
const CHUNKS_BIT: u32 = 1 << 31;

/// Returns the id of the namespace that owns the chunk namespace `id`, or else `id` itself.
pub(crate) const fn owner_id(id: NamespaceId) -> NamespaceId {
    NamespaceId::new(id.get() & !CHUNKS_BIT)
}

/// Returns the id of the chunk namespace that belongs to the namespace `id`.
pub(crate) const fn chunks_id(id: NamespaceId) -> NamespaceId {
    NamespaceId::new(id.get() | CHUNKS_BIT)
}

/// A namespace with the policy that it had when it was looked up.
#[derive(Clone, Debug)]
pub struct Namespace {
    pub(crate) id: NamespaceId,
    pub(crate) name: String,
    pub(crate) policy: Policy,
    /// The stored form of `policy`. A standalone node needs that of every namespace for each change of its metadata.
    pub(crate) encoded_policy: OnceLock<Box<[u8]>>,
    /// The generation of the shards of a strong namespace, as long as the node is standalone.
    pub(crate) generation: Generation,
    /// The namespace that had this name on this node, until a restore replaced it with this one.
    pub(crate) predecessor: Option<NamespaceId>,
    /// How often the namespace had gone to the trash, since this node started, when the handle was made.
    pub(crate) drops: u32,
    /// Shared by all handles of the namespace.
    pub(crate) status: Arc<AtomicState>,
    /// Shared by all handles whose policy has the same rate limit.
    pub(crate) requests: Arc<TokenBucket>,
    pub(crate) share: Arc<RateShare>,
    /// Shared by all handles of the namespace.
    pub(crate) bytes: Arc<SizeEstimate>,
    /// The `bytes` of the chunk namespace or, in a chunk namespace, those of its owner.
    paired_bytes: Arc<SizeEstimate>,
    /// Shared by all handles of the namespace and of its chunk namespace.
    pub(crate) shortage: Arc<Shortage>,
    chunks: Option<Arc<Self>>,
    purpose: Purpose,
    writer: Writer,
}

/// The requests for which a handle is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Clients,
    /// The put of the manifest of a large value, and the reclaimer's requests for it.
    Manifest,
    /// The handle is a chunk namespace.
    Chunks,
}

/// An atomic [`State`], and whether a restore has replaced the namespace.
#[derive(Debug, Default)]
pub(crate) struct AtomicState {
    state: AtomicU8,
    is_replaced: AtomicBool,
    /// The highest [`Namespace::drops`] of any published handle.
    drops: AtomicU32,
    is_sealed: AtomicBool,
    /// The term of the latest published handle.
    term: AtomicU64,
    /// Whether some handles have an outdated routing.
    is_rerouted: AtomicBool,
}

/// Whether a namespace has been dropped.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(crate) enum State {
    Alive = 0,
    /// The drop is durable or queued for the log.
    Dropped = 1,
    /// A disk error left the outcome of the drop unknown.
    InDoubt = 2,
}

impl AtomicState {
    pub(crate) fn set(&self, state: State) {
        self.state.store(state as u8, Ordering::Release);
    }

    pub(crate) fn set_replaced(&self, is_replaced: bool) {
        self.is_replaced.store(is_replaced, Ordering::Release);
        self.is_sealed.fetch_and(is_replaced, Ordering::SeqCst);
    }

    pub(crate) fn seal(&self) {
        self.is_sealed.store(true, Ordering::SeqCst);
    }

    fn get(&self) -> State {
        match self.state.load(Ordering::Acquire) {
            0 => State::Alive,
            1 => State::Dropped,
            _ => State::InDoubt,
        }
    }
}

impl Namespace {
    pub(crate) fn new(id: NamespaceId, name: String, policy: Policy) -> Self {
        Self {
            id,
            name,
            policy,
            encoded_policy: OnceLock::new(),
            generation: Generation::FIRST,
            predecessor: None,
            drops: 0,
            status: Arc::default(),
            requests: Arc::default(),
            share: Arc::default(),
            bytes: Arc::default(),
            paired_bytes: Arc::default(),
            shortage: Arc::default(),
            chunks: None,
            purpose: Purpose::Clients,
            writer: Writer::Client,
        }
        .with_chunks()
    }

    /// Derives the chunk namespace from the id and the policy.
    fn with_chunks(self) -> Self {
        let id = chunks_id(self.id);
        let chunks = (id != self.id && id <= NamespaceId::MAX).then(|| Self {
            id,
            name: self.name.clone(),
            policy: Policy {
                routing: Routing::Before(b'/'),
                bytes_max: self.policy.bytes_max,
                ..Policy::default()
            },
            encoded_policy: OnceLock::new(),
            generation: Generation::FIRST,
            predecessor: None,
            drops: self.drops,
            status: Arc::clone(&self.status),
            requests: Arc::default(),
            share: Arc::default(),
            bytes: Arc::clone(&self.paired_bytes),
            paired_bytes: Arc::clone(&self.bytes),
            shortage: Arc::clone(&self.shortage),
            chunks: None,
            purpose: Purpose::Chunks,
            writer: Writer::Client,
        });
        let chunks = chunks.map(Arc::new);
        Self { chunks, ..self }
    }

    /// Returns a handle to the same namespace with another policy.
    pub(crate) fn with_policy(&self, policy: Policy) -> Self {
        if policy.routing != self.policy.routing {
            self.status.is_rerouted.store(true, Ordering::Release);
        }
        let (requests, share) = if policy.requests_per_second == self.policy.requests_per_second {
            (Arc::clone(&self.requests), Arc::clone(&self.share))
        } else {
            Default::default() // the bucket and share apply to the old rate
        };
        Self {
            policy,
            encoded_policy: OnceLock::new(),
            requests,
            share,
            ..self.clone()
        }
        .with_chunks()
    }

    /// Returns a handle to the same namespace with another name.
    pub(crate) fn with_name(&self, name: String) -> Self {
        Self {
            name,
            ..self.clone()
        }
        .with_chunks()
    }

    /// Returns whether this is a hidden namespace of a restore or of the trash.
    pub(crate) fn is_hidden(&self) -> bool {
        is_hidden(&self.name)
    }

    /// Returns whether the namespace was in the trash when this handle was made, or has gone there since.
    #[must_use]
    pub fn has_been_in_trash(&self) -> bool {
        self.status.drops.load(Ordering::Acquire) > self.drops || is_in_trash(&self.name)
    }

    /// Returns whether a restore has given the name to another namespace. This handle then works only
    /// briefly, so an operation that waits must look the name up again.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.status.is_replaced.load(Ordering::Acquire)
    }

    /// Returns whether a restore has [sealed](crate::Node::seal) the namespace. A coordinator calls this
    /// after a write is stored, and must not acknowledge the write if it returns `true`.
    #[must_use]
    #[inline]
    pub fn is_sealed(&self) -> bool {
        self.status.is_sealed.load(Ordering::SeqCst)
    }

    /// Returns whether the routing in this handle's policy may be outdated.
    pub(crate) fn is_rerouted(&self) -> bool {
        self.status.is_rerouted.load(Ordering::Acquire)
    }

    /// Returns whether the chunks of large values, on all nodes, take more than a thousandth of the storage quota.
    ///
    /// The position of a feeder is stored among the chunks, and stays after a promotion. Its few kilobytes must
    /// not make eviction read all keys of a cache again and again, in search of large values.
    #[must_use]
    pub fn has_chunks(&self) -> bool {
        self.paired_bytes.bytes() > self.policy.bytes_max.unwrap_or(0) / 1000
    }

    /// Returns the only kind of handle that accepts a manifest. It is exempt from the rate limit.
    pub(crate) fn for_manifest(&self) -> Self {
        Self {
            purpose: Purpose::Manifest,
            ..self.without_rate_limit()
        }
    }

    /// Returns the hidden last-write-wins namespace that stores the chunks of this namespace's large
    /// values, or `None` if this is such a namespace.
    #[must_use]
    pub fn chunks(&self) -> Option<&Arc<Self>> {
        self.chunks.as_ref()
    }

    /// Returns whether this is a chunk namespace.
    pub(crate) fn holds_chunks(&self) -> bool {
        self.purpose == Purpose::Chunks
    }

    /// Returns whether puts through this handle are parts of an upload, which was validated as a whole.
    #[inline]
    pub(crate) fn is_for_uploads(&self) -> bool {
        self.purpose != Purpose::Clients
    }

    /// Returns the estimated size that counts towards the storage quota: the keys and their chunks.
    pub(crate) fn quota_bytes(&self) -> u64 {
        self.bytes.bytes().saturating_add(self.paired_bytes.bytes())
    }

    /// Returns a handle whose requests are exempt from the rate limit, for a job that has its own
    /// throttle.
    #[must_use]
    pub fn without_rate_limit(&self) -> Self {
        self.with_policy(Policy {
            requests_per_second: None,
            ..self.policy.clone()
        })
    }

    /// Returns the id, which is never reused.
    #[must_use]
    pub fn id(&self) -> NamespaceId {
        self.id
    }

    /// Returns the name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the policy.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Returns the division of a strong namespace into shards before any split. See
    /// [`Node::strong_layout`](crate::Node::strong_layout) for the present one.
    #[must_use]
    #[inline]
    pub fn sharding(&self, ring: Ring) -> Sharding {
        let shards = PartitionCount::new(self.policy.shard_count().into());
        let shards = shards.expect("a policy has a power of two as its number of shards");
        let sharding = Sharding::new(shards, ring.seed(), self.policy.routing);
        match self.policy.auto_split {
            true => sharding.splittable(self.policy.partitioning == Partitioning::Range),
            false => sharding,
        }
    }

    /// Adds a write of `len` bytes to the size estimate, if the namespace has a storage quota.
    pub(crate) fn count_bytes(&self, len: usize) {
        if self.policy.bytes_max.is_some() {
            self.bytes.add(len);
        }
    }

    /// Returns a handle to the same namespace after it has gone to the trash.
    pub(crate) fn after_drop(self) -> Self {
        Self {
            drops: self.drops + 1,
            predecessor: None,
            ..self
        }
        .with_chunks()
    }

    /// Makes the handles from before the latest drop fail [`check_open`](Self::check_open).
    pub(crate) fn close_earlier_handles(&self) {
        self.status.drops.fetch_max(self.drops, Ordering::Release);
    }

    /// Like [`check_alive`](Self::check_alive), and also fails if the namespace has gone to the trash since
    /// the handle was made. This ends the long requests of clients. Replication must continue in the trash,
    /// so it never makes this check.
    #[inline]
    pub(crate) fn check_open(&self) -> Result<(), NodeError> {
        if self.status.drops.load(Ordering::Acquire) > self.drops {
            return Err(self.dropped());
        }
        self.check_alive()
    }

    #[cold]
    fn dropped(&self) -> NodeError {
        let name = self.name.clone();
        if self.is_replaced() {
            NodeError::NamespaceReplaced { name }
        } else {
            NodeError::NoSuchNamespace { name }
        }
    }

    /// Fails if the namespace has been deleted or its deletion is in doubt.
    pub(crate) fn check_alive(&self) -> Result<(), NodeError> {
        match self.status.get() {
            State::Alive => Ok(()),
            State::Dropped => Err(self.dropped()),
            State::InDoubt => Err(NodeError::NamespaceInDoubt {
                name: self.name.clone(),
            }),
        }
    }
}
