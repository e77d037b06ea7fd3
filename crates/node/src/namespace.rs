//! [`Namespace`]: the in-memory handle through which requests use a namespace.
//!
//! A handle is an immutable snapshot of the name and the [`Policy`]. It also points to state that
//! outlives policy changes: the drop status and the quota counters. The durable list of namespaces
//! is in `storage::catalog`.

mod policy;
mod quota;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use ringwood_protocol::topology::Generation;
use ringwood_strong::model::Sharding;
use ringwood_types::{NamespaceId, PartitionCount, Ring};

use crate::error::NodeError;

pub use policy::{
    ConflictPolicy, Creator, DefaultLevel, Mode, Policy, PolicyChange, TTL_SECONDS_MAX,
};
use quota::{RateShare, SizeEstimate, TokenBucket};

/// A namespace with the policy that it had when it was looked up.
#[derive(Clone, Debug)]
pub struct Namespace {
    pub(crate) id: NamespaceId,
    pub(crate) name: String,
    pub(crate) policy: Policy,
    /// The generation of the shards of a strong namespace, as long as the node is standalone.
    pub(crate) generation: Generation,
    /// Shared by all handles of the namespace.
    pub(crate) status: Arc<AtomicState>,
    /// Shared by all handles whose policy has the same rate limit.
    pub(crate) requests: Arc<TokenBucket>,
    pub(crate) share: Arc<RateShare>,
    /// Shared by all handles of the namespace.
    pub(crate) bytes: Arc<SizeEstimate>,
}

/// An atomic [`State`].
#[derive(Debug, Default)]
pub(crate) struct AtomicState(AtomicU8);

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
        self.0.store(state as u8, Ordering::Release);
    }

    fn get(&self) -> State {
        match self.0.load(Ordering::Acquire) {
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
            generation: Generation::FIRST,
            status: Arc::default(),
            requests: Arc::default(),
            share: Arc::default(),
            bytes: Arc::default(),
        }
    }

    /// Returns a handle to the same namespace with another policy.
    pub(crate) fn with_policy(&self, policy: Policy) -> Self {
        let (requests, share) = if policy.requests_per_second == self.policy.requests_per_second {
            (Arc::clone(&self.requests), Arc::clone(&self.share))
        } else {
            Default::default() // the bucket and share apply to the old rate
        };
        Self {
            policy,
            requests,
            share,
            ..self.clone()
        }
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

    /// Returns the division of a strong namespace into shards, in a cluster with this `ring`.
    #[must_use]
    pub fn sharding(&self, ring: Ring) -> Sharding {
        let shards = PartitionCount::new(self.policy.shard_count().into());
        let shards = shards.expect("a policy has a power of two as its number of shards");
        Sharding::new(shards, ring.seed(), self.policy.routing)
    }

    /// Adds a write of `len` bytes to the size estimate, if the namespace has a storage quota.
    pub(crate) fn count_bytes(&self, len: usize) {
        if self.policy.bytes_max.is_some() {
            self.bytes.add(len);
        }
    }

    /// Fails if the namespace has been dropped or its drop is in doubt.
    pub(crate) fn check_alive(&self) -> Result<(), NodeError> {
        let name = || self.name.clone();
        match self.status.get() {
            State::Alive => Ok(()),
            State::Dropped => Err(NodeError::NoSuchNamespace { name: name() }),
            State::InDoubt => Err(NodeError::NamespaceInDoubt { name: name() }),
        }
    }
}
