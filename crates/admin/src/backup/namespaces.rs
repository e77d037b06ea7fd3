//! The namespaces of a restore: their creation, and their final policies.
//!
//! A namespace is restored without its quotas and its limit on value size, because its data may
//! exceed them. They are applied after the last key.
//!
//! `plan` checks a request, and `settings` compares the settings of the backup with the current ones. A
//! restore builds hidden namespaces and switches to them (`staging`). It writes no key to a visible namespace.

mod plan;
mod settings;
mod staging;

use std::sync::Arc;

use ringwood_api::error::Code;
use ringwood_backup::ledger::{Job, Phase, Restore, RestoreTarget};
use ringwood_backup::{ClusterTag, Manifest, NamespaceEntry, Plan};
use ringwood_control::topology::{Boundary, Home};
use ringwood_node::{Namespace, NodeError, Policy, PolicyChange};
use ringwood_service::admin::{Namespaces, SCRIPTS_NAMESPACE};
use ringwood_service::backup::{LedgerRegister, job_context};
use ringwood_service::internals::{Backend, Guard};
use ringwood_service::{Result, ServiceError};

use staging::StagingPhase;

/// The namespaces of one backup, and their counterparts in this cluster.
pub(super) struct RestoredNamespaces<'a> {
    backend: &'a Backend,
    manifest: &'a Manifest,
    /// Whether the backup has the tag of this cluster.
    is_own: bool,
}

impl<'a> RestoredNamespaces<'a> {
    pub(super) fn new(backend: &'a Backend, plan: &Plan, manifest: &'a Manifest) -> Self {
        let is_own = plan.cluster == ClusterTag::of(backend.node.identity().ring);
        Self {
            backend,
            manifest,
            is_own,
        }
    }

    /// Runs the phase [`Phase::Prepare`] or [`Phase::Finish`] of `job`, and updates its `restore`.
    pub(super) async fn run(
        &self,
        ledger: &LedgerRegister,
        job: &Job,
        restore: &mut Restore,
    ) -> Result<()> {
        let staging = StagingPhase {
            namespaces: self,
            ledger,
            job,
        };
        if job.phase == Phase::Prepare && restore.staging.is_some() {
            staging.create(restore).await?;
        }
        if restore.switch_phase() == Some(job.phase) {
            staging.switch(restore).await?;
        }
        match job.phase {
            Phase::Finish => self.finish(ledger, restore).await,
            _ => Ok(()),
        }
    }

    fn begin_overwrite(&self, names: &[&str]) -> Guard<'a> {
        let operation = format!(
            "Overwrite of {} by the restore of backup {}",
            names.join(", "),
            self.manifest.id
        );
        Guard::report(self.backend, &job_context(), operation)
    }

    /// Gives a range namespace the shards that it had, so that its keys spread from the start. The
    /// restore does not depend on that, because a large shard also splits later.
    async fn divide(&self, target: &RestoreTarget, namespace: &Namespace) {
        let keys = self
            .entry(target)
            .into_iter()
            .flat_map(|one| &one.boundaries);
        let boundaries = Vec::from_iter(keys.map(|key| Boundary::from(&key[..])));
        if boundaries.is_empty() || self.backend.member().is_none() {
            return;
        }
        let admin = Namespaces::new(self.backend);
        if let Err(error) = admin.split_at(&job_context(), namespace, &boundaries).await {
            tracing::warn!(
                namespace = target.name, %error,
                "cannot create all shards of the backup; restoring the namespace into fewer"
            );
        }
    }

    /// Returns the home in the backup if this cluster can provide it, and otherwise `None`, which stands
    /// for this node's region.
    async fn home(&self, target: &RestoreTarget, policy: &Policy) -> Result<Option<Home>> {
        let Some(home) = self.entry(target).and_then(|entry| entry.home.as_deref()) else {
            return Ok(None);
        };
        match Namespaces::new(self.backend).find_home(policy, home).await {
            Ok(home) => Ok(Some(home)),
            Err(error) if error.code() == Code::Unavailable => Err(error),
            Err(error) => {
                tracing::warn!(
                    namespace = target.name, home, %error,
                    "this cluster cannot provide the home in the backup; restoring the namespace with the default home"
                );
                Ok(None)
            }
        }
    }

    /// Applies the complete policies, and the cluster settings if the restore includes them.
    async fn finish(&self, ledger: &LedgerRegister, restore: &Restore) -> Result<()> {
        // The switch of an atomic restore has applied the policies.
        for target in restore.targets.iter().filter(|_| !restore.is_atomic()) {
            let namespace = self.backend.node.namespace(&target.name)?;
            self.apply(&namespace, self.policy(target)?).await?;
        }
        self.apply_settings(ledger, restore).await.map_err(|error| {
            let detail =
                format!("all keys are restored, but applying the cluster settings failed: {error}");
            ServiceError::new(error.code(), detail)
        })
    }

    /// Sets every field of a policy that can change.
    async fn apply(&self, namespace: &Namespace, policy: Policy) -> Result<()> {
        if *namespace.policy() == policy {
            return Ok(());
        }
        let change = PolicyChange {
            // A restore turns neither of these off.
            protected: policy.protected.then_some(true),
            auto_split: policy.auto_split.then_some(true),
            ..PolicyChange::to(policy)
        };
        let admin = Namespaces::new(self.backend);
        admin
            .update(&job_context(), namespace.name(), change)
            .await?;
        Ok(())
    }

    fn entry(&self, target: &RestoreTarget) -> Option<&NamespaceEntry> {
        (self.manifest.namespaces.iter()).find(|one| one.id == target.source)
    }

    /// Returns the policy under which the keys are written. `is_whole` is set if all namespaces are restored.
    fn initial_policy(&self, target: &RestoreTarget, is_whole: bool) -> Result<Policy> {
        let saved = self.policy(target)?;
        Ok(Policy {
            tenant: self.tenant(target, saved.tenant, is_whole),
            protected: false,
            value_len_max: None,
            requests_per_second: None,
            bytes_max: None,
            // The past starts after the restore, so no moment shows a part of the backup.
            keep_versions_seconds: None,
            ..saved
        })
    }

    /// Returns the tenant of a restored namespace, which selects its Redis functions.
    ///
    /// Without a tenant, the name selects them. That is safe only if the functions and the namespace come
    /// from the same cluster.
    fn tenant(&self, target: &RestoreTarget, saved: Option<u64>, is_whole: bool) -> Option<u64> {
        let keeps_name = self.entry(target).is_none_or(|one| one.name == target.name);
        let has_code = self
            .manifest
            .namespaces
            .iter()
            .any(|one| one.name == SCRIPTS_NAMESPACE);
        let finds_own_code = saved.is_some() || self.is_own || (is_whole && has_code);
        match self.backend.node.namespace(&target.name) {
            Ok(replaced) if !is_whole => replaced.policy().tenant,
            _ if keeps_name && finds_own_code => saved,
            _ => Namespaces::new(self.backend).new_tenant(),
        }
    }

    /// Returns the policy in the backup, with the kept fields and no more shards than this cluster has
    /// partitions.
    ///
    /// A copy under another name counts as created by the user.
    fn policy(&self, target: &RestoreTarget) -> Result<Policy> {
        let entry = self.entry(target);
        let mut policy = entry.map(|one| one.policy.clone());
        if let Some(serde_json::Value::Object(fields)) = &mut policy {
            fields.extend(target.kept_policy.clone());
            // A kept field that has its default value is null, even if it is a boolean.
            fields
                .retain(|name, value| !(value.is_null() && target.kept_policy.contains_key(name)));
        }
        let mut policy: Policy =
            serde_json::from_value(policy.unwrap_or_default()).map_err(|cause| {
                self.unreadable(&format!("the policy of {:?}", target.name), &cause)
            })?;
        let partitions = self.backend.node.identity().ring.partitions().get();
        // A namespace that has grown starts near its size, so that one shard need not take all keys.
        if policy.partitioning == ringwood_node::Partitioning::Hash {
            let limit = u32::try_from(policy.shard_limit()).unwrap_or(u32::MAX);
            let depth = entry.and_then(|one| one.shards?.min(limit).checked_ilog2());
            policy.shards = policy.shards.max(depth.map(|depth| 1 << depth));
        }
        policy.shards = policy.shards.map(|shards| shards.min(partitions));
        // The generation of the restored namespace includes the lift.
        policy.etcd_lift = 0;
        policy.undrops = 0;
        if entry.is_some_and(|one| one.name != target.name) {
            policy.created_by = None;
        }
        Ok(policy)
    }

    fn unreadable(&self, subject: &str, cause: &serde_json::Error) -> ServiceError {
        let Manifest { id, version, .. } = self.manifest;
        let detail = format!(
            "cannot read {subject} in backup {id} ({cause}); restore it with Ringwood {version} or later"
        );
        ServiceError::new(Code::BackupUnreadable, detail)
    }

    fn existing(&self, name: &str) -> Result<Option<Arc<Namespace>>> {
        match self.backend.node.namespace(name) {
            Err(NodeError::NoSuchNamespace { .. }) => Ok(None),
            found => Ok(Some(found?)),
        }
    }
}

/// Returns whether two policies agree in the fields that are fixed at creation.
fn is_same_kind(one: &Policy, other: &Policy) -> bool {
    (one.mode, one.conflicts, one.routing) == (other.mode, other.conflicts, other.routing)
}

fn other_kind(name: &str) -> ServiceError {
    let detail = format!(
        "namespace {name:?} has another mode, conflict policy or routing than the namespace in \
         the backup; restore it under another name"
    );
    ServiceError::new(Code::OtherKind, detail)
}
