//! The operations on a strong namespace: [`Strong`].
//!
//! Every write is a transaction, which the node's driver takes to the leaders of its shards. This
//! module builds those transactions, applies the namespace's policy, and turns a failed condition
//! into an error where the caller has no other way to report it.
//!
//! `reads` has gets and scans, `watches` has watches, `past` reads past versions, and `revert`
//! restores them. `writes` has the writes of one key, batches and
//! transactions, `leases` has leases and locks, and `programs` runs programs. `increments` explains
//! a failed increment, `uploads` commits large values, and `queues` waits for a turn at keys.
//! `patches` copies collections for a mirror, `flush` deletes all keys in steps, and
//! `etcd` has the operations of etcd's protocol.

mod collections;
mod etcd;
mod flush;
mod increments;
mod kinds;
mod leases;
mod past;
mod past_time;
mod patches;
mod programs;
mod queues;
mod reads;
mod revert;
mod splits;
mod uploads;
mod watches;
mod writes;

use std::sync::Arc;

use ringwood_api::error::{Code, Reason};
use ringwood_node::{Namespace, Node, NodeError, TTL_SECONDS_MAX, Ttl};
use ringwood_strong::client::{Layout, Request, Response};
use ringwood_strong::model::Expiry;

use crate::admission::{Deadline, Waiters};
use crate::backend::Backend;
use crate::error::{Result, ServiceError};
use crate::runtime::Hub;

pub use collections::{CollectionPage, CollectionPart, ElementEdit, ElementRange};
pub use etcd::{Collected, EtcdWatches, ListPool, Lists, WatchMessage, WatchStart};
pub(crate) use etcd::{EtcdState, EtcdStore, outcome_of};
pub use kinds::{collection_type, stored_kind, type_of_kind};
pub use leases::{LOCK_WAIT_MAX, LeaseState, LeaseTarget};
pub use past::{PastMoment, PastPage, Versions};
pub use past_time::PastTime;
pub use patches::{RowPosition, RowRange, RowsPage};
pub use programs::{Ran, Watched};
pub(crate) use queues::Place;
pub use reads::{KeyState, ReadOptions};
pub use revert::{REVERT_KEYS_MAX, Reversal, Revert, RevertStep};
pub(super) use watches::{EVENTS_LEN, PROGRESS_WAIT};
pub use watches::{Watch, WatchStep};
pub use writes::{Committed, Requirement, StrongBatch, StrongWrite};

/// The operations on one strong namespace.
#[derive(Clone, Copy)]
pub struct Strong<'a> {
    backend: &'a Backend,
    waiters: &'a Waiters,
    namespace: &'a Arc<Namespace>,
}

impl<'a> Strong<'a> {
    /// Fails with `OTHER_KIND` if `namespace` is eventual.
    pub(crate) fn new(
        backend: &'a Backend,
        waiters: &'a Waiters,
        namespace: &'a Arc<Namespace>,
    ) -> Result<Self> {
        Self::of(backend, waiters, namespace).ok_or_else(|| {
            let detail = format!(
                "namespace {:?} is eventual, so it has no transactions, watches, leases, locks or past \
                 versions; create a namespace with the mode strong",
                namespace.name()
            );
            ServiceError::new(Code::OtherKind, detail).with_reason(Reason::NeedsStrong)
        })
    }

    /// Returns `None` if `namespace` is eventual.
    #[inline]
    pub(crate) fn of(
        backend: &'a Backend,
        waiters: &'a Waiters,
        namespace: &'a Arc<Namespace>,
    ) -> Option<Self> {
        namespace.policy().is_strong().then_some(Self {
            backend,
            waiters,
            namespace,
        })
    }

    /// Returns the namespace.
    #[must_use]
    pub fn namespace(self) -> &'a Arc<Namespace> {
        self.namespace
    }

    /// Applies the namespace's default to the time to live of a write.
    pub(crate) fn expiry(namespace: &Namespace, ttl: Ttl) -> Result<Expiry> {
        let seconds = match ttl {
            Ttl::Never => None,
            Ttl::Until(time) => return Ok(Expiry::At { time }),
            Ttl::Default => namespace.policy().default_ttl,
            Ttl::Seconds(seconds @ 1..=TTL_SECONDS_MAX) => Some(seconds.unsigned_abs()),
            Ttl::Seconds(seconds) => {
                let limit = TTL_SECONDS_MAX;
                return Err(NodeError::InvalidTtl { seconds, limit }.into());
            }
        };
        Ok(seconds.map_or(Expiry::Never, |seconds| Expiry::After {
            millis: seconds.saturating_mul(1000),
        }))
    }

    pub(super) fn node(self) -> &'a Node {
        &self.backend.node
    }

    pub(super) fn hub(self) -> &'a Arc<Hub> {
        &self.backend.replication.hub
    }

    fn layout(self) -> Layout {
        self.backend.node.strong_layout(self.namespace)
    }

    /// Runs a request with the durability of the namespace's policy.
    async fn call(self, request: Request, deadline: &Deadline) -> Result<Response> {
        let response = self.backend.strong(self.namespace, request, None, deadline);
        Ok(response.await?)
    }
}
