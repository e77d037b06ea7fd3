//! [`Service`], the entry point that protocol adapters share.
//!
//! The service owns the node and its runtime. It has no operations of its own: each accessor
//! returns a small borrowed handle for one group of operations, behind the gate.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use ringwood_api::error::Code;
use ringwood_api::json::NamespaceRole;
use ringwood_api::json::{ConfigReply, RequestTrace};
use ringwood_env::{Clock, UnixMillis};
use ringwood_node::{Namespace, Node};
use ringwood_protocol::scheduling::Class;
use ringwood_strong::model::Revision;
use tokio::sync::watch;

use crate::admin::Namespaces;
use crate::admission::Stage;
use crate::admission::{Limits, RequestKind, RequestPermit, Tenant, WaiterPermit, Waiters};
use crate::audit::AuditLog;
use crate::auth::{
    Authenticator, Credentials, Extent, Operation, Principal, Target, TokenCache, TokenStore,
};
use crate::backend::Backend;
use crate::backup::LedgerRegister;
use crate::context::{Caller, RequestContext};
use crate::data::redis::{Redis, RedisState};
use crate::data::{EtcdState, Large, Sets, Strong};
use crate::encryption::KeyFiles;
use crate::error::{Result, ServiceError};
use crate::gate::{Gate, Guarded, loggable};
use crate::housekeeping;
use crate::internals::Internals;
use crate::operations::{Etcd, EtcdCluster, EtcdQueues, GuardedStrong, Homes, Keys, QueueCall};
use crate::runtime::{Member, ReplicationDriver};
use crate::task::spawn_blocking_on;
use crate::telemetry::history::RequestCounts;
use crate::threads::when_woken;
use crate::tls::ClientTls;
use crate::trace::{Finished, Trace, Tracer};
use crate::trash::DroppedNamespaces;

/// The operations of one node, independent of any protocol.
pub struct Service {
    backend: Arc<Backend>,
    backups: Arc<LedgerRegister>,
    waiters: Waiters,
    gate: Arc<Gate>,
    redis: RedisState,
    etcd: EtcdState,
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
        let gate = Gate::new(
            Authenticator::new(node.clone(), tokens),
            node.identity().node,
        );
        let backend = Arc::new(Backend::new(node, limits, clock.wall(), stage));
        Self {
            backups: Arc::new(LedgerRegister::new(Arc::clone(&backend))),
            backend,
            waiters,
            gate: Arc::new(gate),
            etcd: EtcdState::default(),
            redis: RedisState::default(),
        }
    }

    /// Attaches the node's cluster membership. Only the first call has an effect.
    pub fn set_member(&self, member: Member) {
        self.backend.set_member(member);
    }

    /// Attaches the audit log. Only the first call has an effect.
    pub fn set_audit_log(&self, log: AuditLog) {
        self.gate.set_audit_log(log);
    }

    /// Attaches the TLS configuration of the client ports, for its metrics. Only the first call has
    /// an effect.
    pub fn set_client_tls(&self, tls: ClientTls) {
        let _ = self.backend.client_tls.set(tls);
    }

    /// Names the files from which the node reads its keys. Call it once, before the node serves.
    pub fn set_key_files(&self, files: KeyFiles) {
        self.backend.set_key_files(files);
    }

    /// Supplies the configuration that the node reports. It must contain no secrets. Only the first
    /// call has an effect.
    pub fn set_config(&self, config: ConfigReply) {
        let _ = self.backend.config.set(config);
    }

    /// Counts a data request that has ended in the metrics of its namespace.
    #[inline]
    pub fn count_request(
        &self,
        caller: &Caller,
        is_write: bool,
        error: Option<Code>,
        took: Duration,
    ) {
        let (metrics, counts) = (
            &self.backend.replication.diagnostics.namespaces,
            [!is_write, is_write],
        );
        metrics.record(caller, counts.map(usize::from), error, took);
    }

    /// Runs the node's periodic work. The future never completes; drop it to stop the work.
    pub fn run_housekeeping(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            tokio::join!(
                when_woken(Box::pin(housekeeping::run(&self.backend))),
                when_woken(housekeeping::reclaim::run(&self.backend, &self.backups)),
                when_woken(self.redis().announce_expiries()),
                when_woken(self.redis().run_feeds()),
                when_woken(self.redis().follow_peers()),
                when_woken(Box::pin(self.etcd_cluster().follow_peers())),
                when_woken(self.redis().sample_traffic()),
            );
        })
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

    /// Identifies the client that sent `credentials` on the connection that owns `cache`.
    ///
    /// # Errors
    /// `UNAUTHORIZED` if the service has tokens and the credentials are not one of them.
    /// `UNAVAILABLE` if the node cannot check an issued token yet.
    #[inline]
    pub fn authenticate(
        &self,
        credentials: Credentials<'_>,
        cache: &TokenCache,
    ) -> Result<Principal> {
        self.gate.authenticator().authenticate(credentials, cache)
    }

    /// Checks that the token of `principal` is still valid. A stream calls this before it sends a
    /// message for which it has waited.
    ///
    /// # Errors
    /// `UNAUTHORIZED` if the token has expired or has been revoked.
    pub fn check_token(&self, principal: &Principal) -> Result<()> {
        self.gate.authenticator().check(principal)
    }

    /// Refuses a request early if its role rules out `operation`, so that the adapter need not read
    /// its body. The operation still passes the gate.
    ///
    /// # Errors
    /// `FORBIDDEN`.
    #[inline]
    pub fn check_role(&self, principal: &Principal, operation: Operation) -> Result<()> {
        Gate::check_role(principal, operation)
    }

    /// Returns whether the audit log is on and has no line for the request of `caller` yet.
    #[inline]
    #[must_use]
    pub fn is_unlogged(&self, caller: &Caller) -> bool {
        self.gate.has_audit_log() && !caller.is_logged()
    }

    /// Writes the audit log's line for a request that has failed before it reached its operation. Does
    /// nothing if the request has a line already. `operation` is `None` if the request matches no route.
    /// For an administrative operation, `key` is the name of its object.
    pub fn log_failure(
        &self,
        context: &RequestContext<'_>,
        operation: Option<Operation>,
        (namespace, key): (Option<&str>, Option<&[u8]>),
        error: &ServiceError,
    ) {
        let is_admin = operation.is_some_and(Operation::is_administrative);
        let subject = key.filter(|_| is_admin).map(String::from_utf8_lossy);
        let key = key.filter(|_| !is_admin);
        let target = Target {
            namespace,
            subject: subject.as_deref().map(loggable),
            ..Target::NONE
        };
        let target = target.extents(key.map(Extent::Key).into_iter());
        if self.is_unlogged(context.caller) {
            self.gate.log(context, operation, &target, error);
        }
    }

    /// Passes the gate for a description of the API, which the adapter serves itself.
    ///
    /// # Errors
    /// `UNAUTHORIZED`.
    pub fn describe_api(&self, context: &RequestContext<'_>) -> Result<()> {
        let pass = (self.gate).enter(context, Operation::ApiDescription, &Target::NONE)?;
        pass.finish(Ok(()))
    }

    /// Counts a request as in flight until the permit is dropped.
    ///
    /// Call it before reading the request body, so that the limit also bounds uploads. Health
    /// checks, cluster views and reads that complete synchronously need no permit.
    ///
    /// # Errors
    /// `OVERLOADED` if [`Limits::requests`] requests of this kind are in flight, or if `tenant` has
    /// used up its share of them.
    #[inline]
    pub fn admit(
        &self,
        kind: RequestKind,
        tenant: impl FnOnce() -> Tenant,
    ) -> Result<RequestPermit<'_>> {
        self.backend.admission.admit(kind, tenant)
    }

    /// Returns the owner of the resources of a request that names `namespace`, before its authorization.
    #[must_use]
    pub fn tenant(&self, principal: &Principal, namespace: Option<&str>) -> Tenant {
        self.backend.tenant(principal, namespace)
    }

    /// Counts a watch or a request for a lock until the permit is dropped. These requests need no
    /// [`RequestPermit`].
    ///
    /// # Errors
    /// `OVERLOADED` if there are already [`Limits::requests`] of them, or if `tenant` has used up its share.
    pub fn admit_waiter(&self, tenant: Tenant) -> Result<WaiterPermit> {
        self.waiters.admit(tenant)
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

    /// Returns the operations that only a strong namespace has.
    ///
    /// # Errors
    /// `OTHER_KIND` if the namespace is eventual.
    pub fn strong<'a>(&'a self, namespace: &'a Arc<Namespace>) -> Result<GuardedStrong<'a>> {
        let strong = Strong::new(&self.backend, &self.waiters, namespace)?;
        Ok(GuardedStrong::new(self.gate.guard(strong), namespace))
    }

    /// Returns the namespace of an etcd client: that of its scope, or else [`ETCD_NAMESPACE`](crate::ETCD_NAMESPACE),
    /// which the first call creates.
    ///
    /// # Errors
    /// `OTHER_KIND` if the namespace does not suit the protocol, `NAMESPACE_NOT_FOUND` after a drop, or
    /// the errors of [`Namespaces::create`].
    pub async fn etcd_namespace(&self, context: &RequestContext<'_>) -> Result<Arc<Namespace>> {
        self.namespaces().for_etcd(context, false).await
    }

    /// Like [`Service::etcd_namespace`], for a request that stores data. It also replaces a dropped namespace.
    ///
    /// # Errors
    /// Those of [`Service::etcd_namespace`], or `FORBIDDEN` unless the caller is a writer.
    pub async fn etcd_namespace_for_write(
        &self,
        context: &RequestContext<'_>,
    ) -> Result<Arc<Namespace>> {
        self.check_role(context.principal(), crate::auth::Operation::Put)?;
        self.namespaces().for_etcd(context, true).await
    }

    /// Returns a namespace for [`Etcd::load`] whose own revisions all exceed `source_revision`. It creates a
    /// missing one with `role`.
    ///
    /// # Errors
    /// `NAMESPACE_EXISTS` if the namespace has lower revisions, or the errors of [`Service::etcd_namespace`].
    pub async fn begin_etcd_import(
        &self,
        context: &RequestContext<'_>,
        name: &str,
        source_revision: Revision,
        role: &NamespaceRole,
    ) -> Result<Arc<Namespace>> {
        self.namespaces()
            .for_etcd_import(context, name, source_revision, role)
            .await
    }

    /// Returns the operations of etcd's protocol.
    ///
    /// # Errors
    /// `OTHER_KIND` if the namespace is eventual.
    pub fn etcd<'a>(&'a self, namespace: &'a Arc<Namespace>) -> Result<Etcd<'a>> {
        Ok(Etcd::new(
            self.strong(namespace)?,
            &self.backend,
            &self.etcd,
        ))
    }

    /// Returns the operations of `call` on etcd's locks and elections in `namespace`.
    ///
    /// # Errors
    /// Those of [`Service::etcd`].
    pub fn etcd_queues<'a>(
        &'a self,
        namespace: &'a Arc<Namespace>,
        call: QueueCall<'a>,
    ) -> Result<EtcdQueues<'a>> {
        let etcd = self.etcd(namespace)?;
        Ok(EtcdQueues::new(etcd, namespace, &self.waiters, call))
    }

    /// Returns the operations on keys and counters, in namespaces of either mode.
    #[inline]
    #[must_use]
    pub fn keys(&self) -> Keys<'_> {
        Keys {
            gate: &self.gate,
            backend: &self.backend,
            waiters: &self.waiters,
        }
    }

    /// Returns the operation that downloads large values.
    #[must_use]
    pub fn large(&self) -> Guarded<'_, Large<'_>> {
        self.gate.guard(Large::new(&self.backend, &self.waiters))
    }

    /// Returns the size of the largest value that `namespace` stores in one piece, in bytes. A larger
    /// one needs [`Writer::upload`](crate::operations::Writer::upload).
    #[inline]
    #[must_use]
    pub fn value_len_max(&self, namespace: &Namespace) -> usize {
        Large::new(&self.backend, &self.waiters).value_len_max(namespace)
    }

    /// Returns the operations on sets.
    #[must_use]
    pub fn sets(&self) -> Guarded<'_, Sets<'_>> {
        self.gate.guard(Sets::new(&self.backend))
    }

    /// Returns the entry point for connections of the Redis protocol.
    #[must_use]
    pub fn redis(&self) -> Redis<'_> {
        Redis {
            backend: &self.backend,
            waiters: &self.waiters,
            gate: &self.gate,
            state: &self.redis,
        }
    }

    /// Returns the description of the cluster for the clients of etcd's protocol.
    #[must_use]
    pub fn etcd_cluster(&self) -> EtcdCluster<'_> {
        EtcdCluster {
            gate: &self.gate,
            backend: &self.backend,
        }
    }

    /// Returns the operations on namespaces.
    #[must_use]
    pub fn namespaces(&self) -> Guarded<'_, Namespaces<'_>> {
        self.gate.guard(Namespaces::new(&self.backend))
    }

    /// Returns the operations on the stored positions of feeders.
    #[must_use]
    pub fn positions(&self) -> Guarded<'_, crate::admin::Positions<'_>> {
        let backend = &self.backend;
        self.gate.guard(crate::admin::Positions { backend })
    }

    /// Returns the operations on the homes of strong namespaces.
    #[must_use]
    pub fn homes(&self) -> Guarded<'_, Homes<'_>> {
        self.gate.guard(Homes {
            namespaces: Namespaces::new(&self.backend),
            backups: &self.backups,
        })
    }

    /// Returns the operations on the namespaces in the trash.
    #[must_use]
    pub fn trash(&self) -> Guarded<'_, DroppedNamespaces<'_>> {
        self.gate.guard(DroppedNamespaces {
            backend: &self.backend,
            backups: &self.backups,
        })
    }

    /// Returns the state from which `ringwood-admin` builds its operations.
    #[must_use]
    pub fn internals(&self) -> Internals {
        Internals {
            backend: Arc::clone(&self.backend),
            gate: Arc::clone(&self.gate),
            ledger: Arc::clone(&self.backups),
        }
    }

    /// Returns the slow log and the exporter of spans.
    #[inline]
    #[must_use]
    pub fn tracer(&self) -> &Tracer {
        &self.backend.replication.tracer
    }

    /// Logs a slow request and exports a sampled one. Returns the breakdown if the client wants it.
    pub fn finish_trace(&self, trace: &Trace, request: &Finished<'_>) -> Option<RequestTrace> {
        self.tracer()
            .finish(trace, request, &self.backend.replication.disk_monitor)
    }

    /// Returns the size in bytes above which a batch would delay the short requests of other namespaces, if there are any.
    #[must_use]
    pub fn advised_batch_len(&self, namespace: &Namespace) -> Option<u32> {
        self.backend.scheduler().advised_batch_len(namespace.id())
    }

    /// Returns the maximum number of items in a batch.
    #[must_use]
    pub fn batch_items_max(&self) -> usize {
        self.backend.node.batch_items_max()
    }

    /// Returns the maximum number of entries in a page.
    #[must_use]
    pub fn page_entries_max(&self) -> usize {
        self.backend.node.page_entries_max()
    }

    /// Returns the size, in bytes, at which a page or the values of a batch response end.
    #[must_use]
    pub fn page_len_max(&self) -> usize {
        self.backend.node.page_len_max()
    }

    /// Runs `encode`, which produces about `len` bytes for a client of `namespace`. Beside the short
    /// requests of another namespace, a large response is encoded on a thread of low priority.
    ///
    /// # Errors
    /// `INTERNAL` if `encode` panics on that thread.
    pub async fn encode_response<T: Send + 'static>(
        &self,
        namespace: &Namespace,
        len: usize,
        encode: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        if len > Class::SHORT_LEN_MAX
            && let Some(runtime) = self.backend.scheduler().bulk_runtime(namespace.id())
        {
            let encoded = spawn_blocking_on(runtime, encode).await;
            return encoded
                .map_err(|_| ServiceError::new(Code::Internal, "cannot encode the response"));
        }
        Ok(encode())
    }

    /// Returns the epoch of this node's ring, or `None` if the node has no ring.
    #[must_use]
    pub fn epoch(&self) -> Option<u64> {
        self.backend.member()?;
        Some(self.backend.node.view()?.epoch().get())
    }

    /// Returns `CLUSTER/NODE`, the two ids by which a client recognizes a node of the ring. A
    /// standalone node has none.
    #[must_use]
    pub fn identity(&self) -> Option<String> {
        let cluster = self.backend.member()?.peers().cluster()?;
        Some(format!("{cluster}/{}", self.backend.node.identity().node))
    }

    /// Returns the time against which remaining TTLs are measured. It is the time by which reads
    /// hide expired values, so a wrong clock does not give a live value a TTL of 0.
    #[must_use]
    pub fn now(&self) -> UnixMillis {
        self.backend.node.expiry_time()
    }

    /// Returns the driver that runs quorum requests and serves this node as a replica.
    #[must_use]
    pub fn replication(&self) -> &Arc<ReplicationDriver> {
        &self.backend.replication
    }
}

#[cfg(test)]
mod tests;
