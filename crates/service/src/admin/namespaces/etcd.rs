//! Finds, creates and marks the namespaces that serve etcd's protocol.

use std::sync::Arc;

use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::NamespaceRole;
use ringwood_control::topology::{Feature, Generation, Refused, Topology};
use ringwood_node::{EtcdRevisions, Mode, Namespace, NodeError, Policy, PolicyChange, StoredRole};
use ringwood_strong::model::Revision;
use tokio::time::{Instant, sleep};

use super::roles::stored_role;
use super::{Namespaces, POLL_INTERVAL};
use crate::admin::RevisionRegister;
use crate::context::RequestContext;
use crate::error::{Result, ServiceError};

/// How long a new namespace keeps its versions and its events, unless a client compacts them.
const KEEP_SECONDS: u64 = 3600;

impl Namespaces<'_> {
    /// Resolves the namespace of an etcd client. At first use, it creates or marks that namespace.
    pub(crate) async fn for_etcd(
        self,
        context: &RequestContext<'_>,
        name: &str,
    ) -> Result<Arc<Namespace>> {
        self.record_etcd_revisions(Some(name)).await?;
        self.prepare_for_etcd(context, name, Generation::FIRST, &StoredRole::Primary)
            .await
    }

    /// Like [`for_etcd`](Self::for_etcd), for a namespace whose generation must follow that of `revision`.
    /// A new namespace has `role` from its start, so that no client can use it before the import.
    pub(crate) async fn for_etcd_import(
        self,
        context: &RequestContext<'_>,
        name: &str,
        revision: Revision,
        role: &NamespaceRole,
    ) -> Result<Arc<Namespace>> {
        let role = stored_role(role)?;
        if role != StoredRole::Primary {
            self.backend.node.require(Feature::Standbys)?;
        }
        // ORDER: `import etcd` drops the namespace after `NAMESPACE_EXISTS`, so other refusals come first.
        let generation = Generation::of_index(revision.get())
            .after(0)
            .ok_or(Refused::GenerationsExhausted)?;
        if let Ok(existing) = self.backend.node.namespace(name) {
            self.check_import(&existing, generation, revision).await?;
        } else {
            let register = RevisionRegister(self.backend);
            let begin = |all: &mut EtcdRevisions, _: &Topology| {
                all.begin_import(name, revision);
                Ok(())
            };
            register.update(None, &begin).await?;
        }
        let namespace = self
            .prepare_for_etcd(context, name, generation, &role)
            .await?;
        // A client may have created the namespace meanwhile.
        self.check_import(&namespace, generation, revision).await?;
        Ok(namespace)
    }

    /// Makes sure that the revisions which clients have seen are on record. No client
    /// has used the namespace `unused`.
    pub(crate) async fn record_etcd_revisions(self, unused: Option<&str>) -> Result<EtcdRevisions> {
        let register = RevisionRegister(self.backend);
        register.update(unused, &|_, _| Ok(())).await
    }

    async fn check_import(
        self,
        namespace: &Namespace,
        generation: Generation,
        revision: Revision,
    ) -> Result<()> {
        let name = namespace.name();
        let revisions = self.record_etcd_revisions(None).await?;
        let view = self.backend.node.groups().ok_or(NodeError::NoView)?;
        if namespace.policy().etcd_lift > 0
            || !revisions.keeps(namespace, revision)
            || view
                .groups
                .of(namespace.id())
                .any(|group| group.generation < generation)
        {
            let detail = format!(
                "namespace {name:?} exists, and its revisions cannot follow those of the source; stop \
                 its clients and run `ringwood namespace drop {name}`, or import into another namespace"
            );
            return Err(ServiceError::new(Code::NamespaceExists, detail));
        }
        Ok(())
    }

    async fn prepare_for_etcd(
        self,
        context: &RequestContext<'_>,
        name: &str,
        generation: Generation,
        role: &StoredRole,
    ) -> Result<Arc<Namespace>> {
        loop {
            let prepared = match self.backend.node.namespace(name) {
                Ok(found) if found.policy().serves_etcd => return Ok(found),
                Ok(found) => {
                    Self::check_suits_etcd(&found)?;
                    // A client expects to watch from a revision that it can read.
                    let history = found.policy().keep_versions_seconds.min(Some(KEEP_SECONDS));
                    let change = PolicyChange {
                        serves_etcd: Some(true),
                        history_seconds: history.max(found.policy().history_seconds),
                        ..PolicyChange::default()
                    };
                    self.update(context, name, change).await.map(drop)
                }
                Err(NodeError::NoSuchNamespace { .. }) => {
                    let mut policy = Policy {
                        mode: Mode::Strong,
                        keep_versions_seconds: Some(KEEP_SECONDS),
                        history_seconds: Some(KEEP_SECONDS),
                        serves_etcd: true,
                        tenant: self.new_tenant(),
                        ..Policy::default()
                    };
                    if *role != StoredRole::Primary {
                        policy = policy.with_role(role.clone());
                    }
                    self.add(context, name.to_owned(), policy, generation, None)
                        .await
                        .map(drop)
                }
                Err(error) => return Err(error.into()),
            };
            // The change of a concurrent request soon reaches the local catalog.
            if let Err(error) = prepared
                && !matches!(error.code(), Code::NamespaceExists | Code::ChangedMeanwhile)
            {
                return Err(error.with_outcome(Outcome::NotApplied));
            }
            if Instant::now() >= context.deadline.expires_at() {
                return Err(NodeError::NoView.into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if the missing namespace `name` is in the trash, or if etcd's clients have used it. A read must not
    /// replace it, because the reader would take the empty store for the deletion of all its keys.
    pub(crate) async fn check_not_dropped(self, name: &str) -> Result<()> {
        let refusal = |state: &str| {
            let detail = format!(
                "namespace {name:?} {state}, or start an empty one with a write or with \
                 `ringwood namespace create {name} --mode strong --keep-versions 1h`"
            );
            ServiceError::new(Code::NamespaceNotFound, detail)
        };
        if self.backend.node.has_dropped(name) {
            let state = format!("is in the trash; run `ringwood namespace undrop {name}`");
            return Err(refusal(&state));
        }
        // The local catalog may still lack a namespace that another client has just created.
        let check = |all: &mut EtcdRevisions, topology: &Topology| {
            if all.seen(name) > 0 && topology.namespaces().named(name).is_none() {
                return Err(refusal("was deleted; restore it from a backup"));
            }
            Ok(())
        };
        let register = RevisionRegister(self.backend);
        register.update(Some(name), &check).await.map(drop)
    }

    pub(crate) fn check_suits_etcd(namespace: &Namespace) -> Result<()> {
        let name = namespace.name();
        let policy = namespace.policy();
        let detail = if !policy.is_strong() || policy.shard_count() > 1 || policy.auto_split {
            format!(
                "etcd's protocol needs a strong namespace with one fixed shard, which {name:?} is not; \
             create one with `ringwood namespace create NAME --mode strong --keep-versions 1h`"
            )
        } else if policy.keep_versions_seconds.is_none() {
            format!(
                "etcd's protocol needs past versions; run `ringwood namespace set {name} --keep-versions 1h`"
            )
        } else {
            return Ok(());
        };
        Err(ServiceError::new(Code::OtherKind, detail))
    }
}
