//! Creates, lists, changes and drops namespaces.
//!
//! Each change is a command, which [`change_metadata`] commits. In a cluster, the operation then
//! waits briefly until the other nodes have applied it.
//!
//! Counters, sets and the databases of the Redis protocol have built-in namespaces, which this
//! module creates on first use.
//!
//! The scripts and functions of a namespace's tokens are stored in [`SCRIPTS_NAMESPACE`], and so
//! outlive a drop. [`Policy::tenant`] keeps them from the next namespace with that name (decision 145).

mod etcd;
mod roles;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ringwood_api::error::{Code, Outcome, Reason};
use ringwood_api::json::{DropReply, NamespaceList, NamespaceReply};
use ringwood_control::topology::{Command, Generation, Home, Settings};
use ringwood_env::{Random, SystemRandom};
use ringwood_node::{
    Cluster, CommandBuilder, ConflictPolicy, Creator, DEFAULT_NAMESPACE, Mode, Namespace,
    NodeError, Policy, PolicyChange, Routing, Weakening,
};
use ringwood_redis::session::Database;
use ringwood_strong::client::Request;
use ringwood_strong::model::Revision;
use tokio::time::{Instant, sleep};

use super::commit::{Committed, change_metadata, wait_for_namespace};
use super::positions::Positions;
use super::snapshot::ClusterSnapshot;
use crate::admission::Deadline;
use crate::backend::Backend;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};
use crate::guard::{Guard, Risk};

pub use ringwood_api::well_known::{ETCD_NAMESPACE, SCRIPTS_NAMESPACE};
pub(crate) use roles::describe_role;

/// How often to check whether a committed change has reached the local catalog or the shards.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The longest wait for the shards of a namespace to start keeping versions.
const VERSIONS_WAIT_MAX: Duration = Duration::from_secs(2);

/// The operations on namespaces.
#[derive(Clone, Copy)]
pub struct Namespaces<'a> {
    pub(crate) backend: &'a Backend,
}

/// A data type that needs a namespace with a matching conflict policy.
#[derive(Clone, Copy)]
pub(crate) struct DataType {
    /// The plural name of the type, which is also the name of its built-in namespace.
    pub(crate) name: &'static str,
    /// The conflict policy of the built-in namespace.
    pub(crate) conflicts: ConflictPolicy,
}

impl<'a> Namespaces<'a> {
    /// Returns a handle that does not pass the gate.
    pub fn new(backend: &'a Backend) -> Self {
        Self { backend }
    }

    /// Looks up a namespace for a data operation. `None` means the default namespace.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_FOUND`, or `UNAVAILABLE` if the node has not received the topology yet.
    #[inline]
    pub fn resolve(self, name: Option<&str>) -> Result<Arc<Namespace>> {
        let name = name.unwrap_or(DEFAULT_NAMESPACE);
        // The `default` of a new member may not be that of its cluster, which can be strong.
        if name == DEFAULT_NAMESPACE && !self.backend.node.knows_default_namespace() {
            return Err(NodeError::NoView.into());
        }
        Ok(self.backend.node.in_namespace(name, Arc::clone)?)
    }

    /// Returns the name and policy of a namespace.
    pub async fn describe(
        self,
        _context: &RequestContext<'_>,
        namespace: &Namespace,
    ) -> NamespaceReply<Policy> {
        let mut reply = [self.reply(namespace, self.replication_factor().await)];
        self.add_progress(&mut reply).await;
        let [reply] = reply;
        reply
    }

    /// Describes every standby, with the progress of its feeder.
    pub async fn standbys(self) -> Vec<NamespaceReply<Policy>> {
        let mut all = self.backend.node.namespace_admin().all();
        all.retain(|one| matches!(one.policy().role, ringwood_node::StoredRole::Standby { .. }));
        if all.is_empty() {
            return Vec::new();
        }
        let replicas = self.replication_factor().await;
        let mut replies = Vec::from_iter(all.iter().map(|one| self.reply(one, replicas)));
        self.add_progress(&mut replies).await;
        replies
    }

    async fn add_progress(self, replies: &mut [NamespaceReply<Policy>]) {
        let backend = self.backend;
        Box::pin(Positions { backend }.add_progress(replies)).await;
    }

    /// Returns up to `limit` namespaces in name order, starting at `cursor`.
    ///
    /// # Errors
    /// Fails if the limit or the cursor is invalid.
    pub async fn list(
        self,
        _context: &RequestContext<'_>,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<NamespaceList<Policy>> {
        let page = self.backend.node.namespace_admin().list(limit, cursor)?;
        let replicas = self.replication_factor().await;
        let namespaces = page
            .namespaces
            .iter()
            .map(|namespace| self.reply(namespace, replicas));
        let mut namespaces = Vec::from_iter(namespaces);
        self.add_progress(&mut namespaces).await;
        Ok(NamespaceList {
            namespaces,
            cursor: page.cursor,
        })
    }

    /// Creates a namespace. `requested_replicas` is the replication factor if the client gave one. `tenant` is
    /// that of another namespace, in the form of a [`CreateBody`](ringwood_api::json::CreateBody).
    ///
    /// # Errors
    /// `NAMESPACE_EXISTS`, `NAMESPACE_INVALID`, `NAMESPACES_EXHAUSTED`, `UPGRADE_REQUIRED` or
    /// `CLUSTER_UNDECIDED`. With a `home`, also `OTHER_KIND`, `NODE_ALONE` or `REGION_NOT_FOUND`.
    pub async fn create(
        self,
        context: &RequestContext<'_>,
        name: String,
        mut policy: Policy,
        requested_replicas: Option<u8>,
        home: Option<&str>,
        tenant: Option<&str>,
    ) -> Result<NamespaceReply<Policy>> {
        // A client may have copied the policy of a built-in namespace. An import marks the Redis
        // databases that it creates.
        let is_database = policy.is_strong() && Database::number_of(&name).is_some();
        policy.created_by = policy
            .created_by
            .filter(|&creator| is_database && creator == Creator::Redis);
        policy.tenant = match tenant {
            Some(text) => parse_tenant(text)?,
            None => self.new_tenant(),
        };
        policy.serves_etcd = false;
        policy.etcd_lift = 0;
        policy.undrops = 0;
        policy = policy.as_primary();
        let replicas = self.replication_factor().await;
        if let Some(requested) = requested_replicas {
            check_replicas(requested, replicas, self.backend.member().is_none())?;
            // The replication factor is a cluster setting and is not stored in the policy.
            policy.replicas = Policy::default().replicas;
        }
        let home = match home {
            Some(region) => Some(self.find_home(&policy, region).await?),
            None => None,
        };
        let created = (self.add(context, name.clone(), policy, Generation::FIRST, home)).await;
        // A client that loses a race to create the namespace uses it next, possibly on another node.
        if self.backend.member().is_some()
            && matches!(&created, Err(error) if error.code() == Code::NamespaceExists)
        {
            wait_for_namespace(self.backend, &name).await;
        }
        let namespace = created?;
        self.wait_for_versions(context, &namespace).await;
        Ok(self.reply(&namespace, replicas))
    }

    /// Changes the policy of a namespace.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_FOUND`, `NAMESPACE_INVALID`, `NAMESPACE_PROTECTED`, `CHANGED_MEANWHILE`,
    /// `UPGRADE_REQUIRED` or `CLUSTER_UNDECIDED`.
    pub async fn update(
        self,
        context: &RequestContext<'_>,
        name: &str,
        change: PolicyChange,
    ) -> Result<NamespaceReply<Policy>> {
        let guard = self.guard_update(context, name, &change)?;
        let sets_versions = change
            .fields()
            .any(|field| field.name == "keep_versions_seconds");
        let owned_name = name.to_owned();
        let committed = self.change(context, move |commands| {
            commands.update_namespace(&owned_name, &change)
        });
        let updated = committed.await.and_then(|done| self.result_of(done, name));
        if let Some(guard) = guard {
            guard.finish_if(&updated, |_| true);
        }
        let namespace = updated?;
        if sets_versions {
            self.wait_for_versions(context, &namespace).await;
        }
        Ok(self.describe(context, &namespace).await)
    }

    /// Waits until all shards keep versions, if the policy asks for that. The client can then read
    /// every moment after the response. The policy is already committed, so a timeout is no error.
    async fn wait_for_versions(self, context: &RequestContext<'_>, namespace: &Namespace) {
        if namespace.policy().keep_versions_seconds.is_none() {
            return;
        }
        let expiry = context.deadline.restarted().expires_at();
        let remaining = expiry.saturating_duration_since(Instant::now());
        let deadline = Deadline::after(VERSIONS_WAIT_MAX.min(remaining / 2));
        while Instant::now() < deadline.expires_at() {
            let layout = self.backend.node.strong_layout(namespace);
            let mut probes = Vec::new();
            for shard in layout.sharding.shards() {
                // This request changes nothing, and succeeds once the shard's window is committed.
                let probe = Request::RaiseFloor {
                    shard,
                    revision: Revision::NONE,
                };
                probes.push(self.backend.strong(namespace, probe, None, &deadline));
            }
            if join_all(probes).await.iter().all(Result::is_ok) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
        tracing::warn!(
            namespace = namespace.name(),
            "some shards have not confirmed that they keep versions"
        );
    }

    /// Takes a change through the guard if it weakens the policy.
    fn guard_update(
        self,
        context: &RequestContext<'_>,
        name: &str,
        change: &PolicyChange,
    ) -> Result<Option<Guard<'a>>> {
        let namespace = self.resolve(Some(name))?;
        let weakenings = namespace
            .policy()
            .weakenings(&namespace.policy().updated(change)?);
        let Some(first) = weakenings.first() else {
            return Ok(None);
        };
        let risk = Risk::Namespace(&namespace, first.action());
        let operation = format!("Namespace {name} {}", Weakening::describe(&weakenings));
        Guard::begin(self.backend, context, risk, operation).map(Some)
    }

    /// Drops a namespace. It goes to the trash, unless that is off or `purge` is set.
    ///
    /// # Errors
    /// `NAMESPACE_NOT_FOUND`, `NAMESPACE_PROTECTED`, `CHANGED_MEANWHILE` or `CLUSTER_UNDECIDED`.
    /// `NAMESPACES_EXHAUSTED` if the trash is full.
    pub async fn remove(
        self,
        context: &RequestContext<'_>,
        name: &str,
        purge: bool,
    ) -> Result<DropReply> {
        if let Ok(found) = self.backend.node.namespace(name)
            && found.policy().keep_versions_seconds.is_some()
        {
            self.record_etcd_revisions(None).await?;
        }
        let verb = if purge { "Drop and purge" } else { "Drop" };
        let deletion = Guard::report(self.backend, context, format!("{verb} of namespace {name}"));
        let owned_name = name.to_owned();
        let id = self.backend.node.namespace(name).ok().map(|one| one.id());
        let dropped = self.change(context, move |commands| {
            if purge {
                commands.drop_namespace(&owned_name)
            } else {
                commands.drop_to_trash(&owned_name)
            }
        });
        deletion.finish(dropped.await.map(drop))?;
        let mut reply = DropReply {
            name: name.to_owned(),
            status: "dropped".to_owned(),
            ..DropReply::default()
        };
        if !purge && let Ok(snapshot) = ClusterSnapshot::take(self.backend).await {
            reply.short_of_space = snapshot.nodes_without_room_for_trash(self.backend).await;
            let trash = snapshot.topology.trash();
            let entry = id.and_then(|id| trash.entry(id));
            if let Some(entry) = entry.filter(|_| reply.short_of_space.is_empty()) {
                let start = entry.dropped_at.unwrap_or_else(|| self.backend.node.now());
                reply.kept_until = Some(start.saturating_add(trash.period_ms));
            }
        }
        Ok(reply)
    }

    /// Returns the tenant of a new namespace. It needs none while there is no code to inherit, and no
    /// namespace in the trash that could inherit its code.
    pub fn new_tenant(self) -> Option<u64> {
        let node = &self.backend.node;
        let is_needed = node.namespace(SCRIPTS_NAMESPACE).is_ok() || node.has_trash();
        is_needed.then(|| SystemRandom.next_u64())
    }

    /// Resolves the namespace of a Redis database. If none has this name, it creates a strong
    /// namespace with one shard, and marks it as created by the Redis listener.
    pub(crate) async fn for_redis_database(
        self,
        context: &RequestContext<'_>,
        name: &str,
    ) -> Result<Arc<Namespace>> {
        match self.backend.node.namespace(name) {
            Err(NodeError::NoSuchNamespace { .. }) => {}
            found => return Ok(found?),
        }
        let policy = Policy {
            mode: Mode::Strong,
            created_by: Some(Creator::Redis),
            routing: Routing::Braces,
            ..Policy::default()
        };
        self.add_built_in(context, name, policy).await
    }

    /// Resolves the namespace for a read of `data_type`. Returns `None` if the node is standalone
    /// and the built-in namespace does not exist yet.
    ///
    /// In a cluster, a read creates the built-in namespace as a write does. Another node may have
    /// created it and written to it already, and only the metadata group can rule that out.
    pub(crate) async fn for_read(
        self,
        context: &RequestContext<'_>,
        name: Option<&str>,
        data_type: DataType,
    ) -> Result<Option<Arc<Namespace>>> {
        if name.is_none()
            && self.backend.member().is_none()
            && let Err(NodeError::NoSuchNamespace { .. }) =
                self.backend.node.namespace(data_type.name)
        {
            return Ok(None);
        }
        self.for_write(context, name, data_type).await.map(Some)
    }

    /// Resolves the namespace for a write of `data_type`. Without a name, it returns the built-in
    /// namespace and creates it if necessary.
    pub(crate) async fn for_write(
        self,
        context: &RequestContext<'_>,
        name: Option<&str>,
        data_type: DataType,
    ) -> Result<Arc<Namespace>> {
        let namespace = match name {
            Some(_) => self.resolve(name)?,
            None => match self.backend.node.namespace(data_type.name) {
                Err(NodeError::NoSuchNamespace { .. }) => {
                    let policy = Policy {
                        conflicts: data_type.conflicts,
                        ..Policy::default()
                    };
                    self.add_built_in(context, data_type.name, policy).await?
                }
                found => found?,
            },
        };
        let namespace = self.admit(context.caller, namespace)?;
        let family = |conflicts: ConflictPolicy| (conflicts.counts(), conflicts.has_sets());
        if family(namespace.policy().conflicts) == family(data_type.conflicts) {
            return Ok(namespace);
        }
        let detail = format!(
            "namespace {:?} does not store {}; its conflict policy was fixed when it was created",
            namespace.name(),
            data_type.name
        );
        let reason = match data_type.conflicts.has_sets() {
            true => Reason::NeedsSets,
            false => Reason::NeedsCounters,
        };
        Err(ServiceError::new(Code::OtherKind, detail).with_reason(reason))
    }

    /// Creates a strong namespace for the service's own data, or returns the existing one.
    pub(crate) async fn add_built_in_strong(
        self,
        context: &RequestContext<'_>,
        name: &str,
    ) -> Result<Arc<Namespace>> {
        let policy = Policy {
            mode: Mode::Strong,
            ..Policy::default()
        };
        self.add_built_in(context, name, policy).await
    }

    async fn add_built_in(
        self,
        context: &RequestContext<'_>,
        name: &str,
        mut policy: Policy,
    ) -> Result<Arc<Namespace>> {
        policy.tenant = self.new_tenant();
        match (self.add(context, name.to_owned(), policy, Generation::FIRST, None)).await {
            Err(error) if error.code() == Code::NamespaceExists => {}
            Err(error) => return Err(first_use_failed(name, error)),
            Ok(created) => return Ok(created),
        }
        // A concurrent request created the namespace. Wait until it reaches the local catalog.
        while Instant::now() < context.deadline.expires_at() {
            match self.backend.node.namespace(name) {
                Err(NodeError::NoSuchNamespace { .. }) => sleep(POLL_INTERVAL).await,
                found => return Ok(found?),
            }
        }
        Err(NodeError::NoView.into())
    }

    /// Creates a namespace whose shards, if it is strong, have at least the generation `generation`.
    /// Their default home is this node's region.
    ///
    /// # Errors
    /// If the name or the policy is refused, or the change is not confirmed in time. An unconfirmed
    /// change may still take effect.
    pub async fn add(
        self,
        context: &RequestContext<'_>,
        name: String,
        policy: Policy,
        generation: Generation,
        home: Option<Home>,
    ) -> Result<Arc<Namespace>> {
        // The first record of etcd's revisions assumes that clients have seen every raised generation.
        if policy.is_strong()
            && let Ok(snapshot) = ClusterSnapshot::take(self.backend).await
            && snapshot.topology.floors().get(&name).is_some()
        {
            self.record_etcd_revisions(None).await?;
        }
        let new_name = name.clone();
        let committed = self.change(context, move |commands| {
            commands.create_namespace_at(&new_name, &policy, generation, home)
        });
        self.result_of(committed.await?, &name)
    }

    /// Looks up a namespace whose creation or change this request has committed.
    pub(crate) fn find_committed(self, name: &str) -> Result<Arc<Namespace>> {
        self.backend.node.namespace(name).map_err(|_| {
            let detail = format!(
                "the change of namespace {name:?} is committed, but this node has not applied it \
                 yet, or the namespace was dropped since; list the namespaces before you retry"
            );
            ServiceError::new(Code::Unavailable, detail).with_outcome(Outcome::Applied)
        })
    }

    /// Commits a change, and waits briefly until the other nodes have applied it.
    async fn change(
        self,
        context: &RequestContext<'_>,
        build: impl FnOnce(CommandBuilder<'_>) -> Result<Command, NodeError> + Send + 'static,
    ) -> Result<Committed> {
        let committed = change_metadata(self.backend, context, build).await?;
        committed.wait_for_peers(self.backend).await;
        Ok(committed)
    }

    /// Returns the namespace `name`, which a change has created or updated.
    fn result_of(self, committed: Committed, name: &str) -> Result<Arc<Namespace>> {
        committed
            .namespace
            .map_or_else(|| self.find_committed(name), Ok)
    }

    /// Returns the replication factor of the cluster, or 1 on a standalone node.
    async fn replication_factor(self) -> u8 {
        let Some(member) = self.backend.member() else {
            return 1;
        };
        let replicas = |cluster: &Cluster| Some(cluster.topology()?.settings().replicas);
        member.inspect(replicas).await.flatten().unwrap_or(1)
    }

    /// Describes a namespace, with the cluster's replication factor filled into its policy.
    fn reply(self, namespace: &Namespace, replicas: u8) -> NamespaceReply<Policy> {
        NamespaceReply {
            name: namespace.name().to_owned(),
            uid: Some(self.uid(namespace)),
            tenant: (namespace.policy().tenant).map(|tenant| format!("{tenant:016x}")),
            policy: Policy {
                replicas,
                tenant: None,
                serves_etcd: false,
                etcd_lift: 0,
                undrops: 0,
                ..namespace.policy().as_primary()
            },
            home: self.backend.node.namespace_admin().home(namespace.id()),
            shards: (namespace.policy().auto_split)
                .then(|| self.backend.node.strong_layout(namespace).sharding.count()),
            term: namespace.policy().term,
            role: describe_role(&namespace.policy().role),
            progress: None,
        }
    }

    pub(crate) fn uid(self, namespace: &Namespace) -> String {
        format!("{:016x}", self.backend.node.namespace_uid(namespace.id()))
    }
}

/// Parses the tenant in a request. An empty text stands for a namespace without one.
fn parse_tenant(text: &str) -> Result<Option<u64>> {
    if text.is_empty() {
        return Ok(None);
    }
    u64::from_str_radix(text, 16).map(Some).map_err(|_| {
        let detail = "`tenant` must be the tenant of another namespace, or empty; omit it for a new namespace";
        ServiceError::new(Code::ParameterInvalid, detail).with_parameter("tenant")
    })
}

/// Checks a requested replication factor. All namespaces share the same partitions, so it must
/// equal that of the cluster (decision 63). A standalone node also accepts the default factor,
/// which applies once the node forms a cluster.
fn check_replicas(requested: u8, replicas: u8, is_standalone: bool) -> Result<()> {
    let default = Settings::default().replicas;
    let actual = match is_standalone {
        _ if requested == replicas => return Ok(()),
        true if requested == default => return Ok(()),
        true => format!("1 on a standalone node and {default} once it forms a cluster"),
        false => format!("{replicas} (change it with `ringwood cluster settings --replicas`)"),
    };
    let detail = format!(
        "policy replicas: {requested} is not supported, because all namespaces share one \
         replication factor, which is {actual}; omit the field"
    );
    Err(ServiceError::new(Code::NamespaceInvalid, detail).with_parameter("replicas"))
}

/// Converts the failed creation of a built-in namespace into the error of the request that needed
/// it. That request has not started, whatever the outcome of the creation is.
fn first_use_failed(name: &str, error: ServiceError) -> ServiceError {
    let cause = match (error.code(), error.outcome()) {
        (_, Outcome::NotApplied) => return error,
        (Code::ClusterUndecided, _) => {
            "a majority of the metadata voters did not respond in time; retry when they are up"
        }
        _ => error.detail(),
    };
    let detail = format!(
        "the request changed no data, because it must first create namespace {name:?}: {cause}"
    );
    ServiceError::new(error.code(), detail)
}
