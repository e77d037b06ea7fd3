//! [`Service`], the entry point that protocol adapters share.
//!
//! The service owns the node and its runtime. It has no operations of its own: each accessor
//! returns a small borrowed handle for one group of operations.

use std::sync::Arc;

use ringwood_env::{Clock, UnixMillis};
use ringwood_node::{Namespace, Node};
use tokio::sync::watch;

use crate::admin::{
    ClusterControl, ClusterView, LatestPlan, Maintenance, MaintenanceSlot, Namespaces, Status,
};
use crate::admission::Stage;
use crate::admission::{Limits, RequestPermit, WaiterPermit, Waiters};
use crate::auth::{self, Credentials, Principal, TokenStore};
use crate::backend::Backend;
use crate::backup::{BackupRuntime, Backups};
use crate::data::redis::{Redis, RedisState};
use crate::data::{Counters, Kv, Sets, Strong};
use crate::error::Result;
use crate::housekeeping;
use crate::runtime::{Member, ReplicationDriver};
use crate::telemetry::history::RequestCounts;

/// The operations of one node, independent of any protocol.
pub struct Service {
    backend: Arc<Backend>,
    backups: BackupRuntime,
    waiters: Waiters,
    /// `None` disables authentication.
    tokens: Option<TokenStore>,
    redis: RedisState,
    latest_plan: LatestPlan,
    maintenance_slot: MaintenanceSlot,
}

impl Service {
    /// Creates the service of a standalone node. [`Service::set_member`] attaches it to a cluster.
    ///
    /// Without `tokens`, every client is accepted. The health state follows `stage`.
    #[must_use]
    pub fn new(
        node: Node,
        limits: Limits,
        tokens: Option<TokenStore>,
        clock: &dyn Clock,
        stage: watch::Receiver<Stage>,
    ) -> Self {
        let waiters = Waiters::new(limits.requests, stage.clone());
        let backend = Arc::new(Backend::new(node, limits, clock.wall(), stage));
        Self {
            backups: BackupRuntime::new(Arc::clone(&backend)),
            backend,
            waiters,
            tokens,
            redis: RedisState::default(),
            latest_plan: LatestPlan::default(),
            maintenance_slot: MaintenanceSlot::default(),
        }
    }

    /// Attaches the node's cluster membership. Only the first call has an effect.
    pub fn set_member(&self, member: Member) {
        self.backend.set_member(member);
    }

    /// Runs the node's periodic work and its backup jobs. The future never completes; drop it to stop the work.
    pub async fn run_housekeeping(&self) {
        tokio::join!(housekeeping::run(&self.backend), self.backups.run());
    }

    /// Samples the node's load for its history. `requests` returns the totals of HTTP and gRPC. The
    /// future never completes; drop it to stop the work.
    pub async fn record_history(&self, requests: impl Fn() -> RequestCounts) {
        let of_all_protocols = || {
            let mut counts = requests();
            self.redis.add_to(&mut counts);
            counts
        };
        housekeeping::history::record(&self.backend, of_all_protocols).await;
    }

    /// Passes the leadership of this node's shards to other replicas, so that stopping the node
    /// causes no election. Returns within a second.
    pub async fn hand_over(&self) {
        self.backend.replication.strong.hand_over().await;
    }

    /// Identifies the client that sent `credentials`.
    ///
    /// # Errors
    /// `UNAUTHORIZED` if the service has tokens and the credentials are not one of them.
    #[inline]
    pub fn authenticate(&self, credentials: Credentials<'_>) -> Result<Principal> {
        auth::authenticate(self.tokens.as_ref(), credentials)
    }

    /// Counts a request as in flight until the permit is dropped.
    ///
    /// Call it before reading the request body, so that the limit also bounds uploads. Health
    /// checks, cluster views and reads that complete synchronously need no permit.
    ///
    /// # Errors
    /// `OVERLOADED` if [`Limits::requests`] requests are already in flight.
    #[inline]
    pub fn admit(&self) -> Result<RequestPermit<'_>> {
        self.backend.admission.admit()
    }

    /// Counts a watch or a request for a lock until the permit is dropped. These requests need no
    /// [`RequestPermit`].
    ///
    /// # Errors
    /// `OVERLOADED` if there are already [`Limits::requests`] of them.
    pub fn admit_waiter(&self) -> Result<WaiterPermit> {
        self.waiters.admit()
    }

    /// Waits for `work`. A long-lived request uses this method, so that it does not delay a shutdown.
    ///
    /// # Errors
    /// `UNAVAILABLE` once the server begins to stop.
    pub async fn unless_stopping<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        self.waiters.unless_stopping(work).await
    }

    /// Returns the number of open watches and of requests for locks.
    #[must_use]
    pub fn waiter_count(&self) -> usize {
        self.waiters.count()
    }

    /// Returns the operations on a strong namespace.
    ///
    /// # Errors
    /// `OTHER_KIND` if the namespace is eventual.
    pub fn strong<'a>(&'a self, namespace: &'a Arc<Namespace>) -> Result<Strong<'a>> {
        Strong::new(&self.backend, &self.waiters, namespace)
    }

    /// Returns the operations on the keys of eventual namespaces.
    #[must_use]
    pub fn kv(&self) -> Kv<'_> {
        Kv::new(&self.backend)
    }

    /// Returns the operations on counters.
    #[must_use]
    pub fn counters(&self) -> Counters<'_> {
        Counters::new(&self.backend)
    }

    /// Returns the operations on sets.
    #[must_use]
    pub fn sets(&self) -> Sets<'_> {
        Sets::new(&self.backend)
    }

    /// Returns the entry point for connections of the Redis protocol.
    #[must_use]
    pub fn redis(&self) -> Redis<'_> {
        Redis {
            backend: &self.backend,
            waiters: &self.waiters,
            tokens: self.tokens.as_ref(),
            state: &self.redis,
        }
    }

    /// Returns the operations on namespaces.
    #[must_use]
    pub fn namespaces(&self) -> Namespaces<'_> {
        Namespaces::new(&self.backend)
    }

    /// Returns the operations that report the state of the cluster.
    #[must_use]
    pub fn cluster_view(&self) -> ClusterView<'_> {
        ClusterView::new(&self.backend)
    }

    /// Returns the operations that change the cluster.
    #[must_use]
    pub fn cluster_control(&self) -> ClusterControl<'_> {
        ClusterControl::new(&self.backend, &self.latest_plan)
    }

    /// Returns the operations that verify and copy this node's store.
    #[must_use]
    pub fn maintenance(&self) -> Maintenance<'_> {
        Maintenance::new(&self.backend, &self.maintenance_slot)
    }

    /// Returns the operations that back up and restore the cluster.
    #[must_use]
    pub fn backups(&self) -> Backups<'_> {
        Backups::new(&self.backups)
    }

    /// Returns the operations that report this node's health and metrics.
    #[must_use]
    pub fn status(&self) -> Status<'_> {
        Status::new(&self.backend)
    }

    /// Returns the node's current time, against which TTLs are measured.
    #[must_use]
    pub fn now(&self) -> UnixMillis {
        self.backend.node.now()
    }

    /// Returns the driver that runs quorum requests and serves this node as a replica.
    #[must_use]
    pub fn replication(&self) -> &Arc<ReplicationDriver> {
        &self.backend.replication
    }
}

#[cfg(test)]
mod tests;
