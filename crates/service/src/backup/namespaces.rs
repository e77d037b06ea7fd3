//! The namespaces of a restore: which ones it may write, their creation, and their final policies.
//!
//! A namespace is restored without its quotas and its limit on value size, because its data may
//! exceed them. They are applied after the last key.
//!
//! A strong namespace is always created anew, because only a new namespace can start at a later
//! generation. Replacing one needs `overwrite` even if it is empty, because clients may write to it
//! before the job drops it.

use std::sync::Arc;

use ringwood_api::error::Code;
use ringwood_api::json::{RestoreBody, SettingsBody};
use ringwood_backup::ledger::{Ledger, Restore, RestoreTarget};
use ringwood_backup::{Manifest, NamespaceEntry};
use ringwood_env::{Random, SystemRandom};
use ringwood_node::{DEFAULT_NAMESPACE, Namespace, NodeError, Policy, PolicyChange, Scan};
use ringwood_protocol::topology::{Boundary, Feature, Generation, Home, NodeRole, Refused};

use super::job_context;
use crate::admin::{ClusterControl, LatestPlan, Namespaces};
use crate::backend::Backend;
use crate::data::{Kv, RequestedConsistency};
use crate::error::{Result, ServiceError};

/// The time in milliseconds within which a repeated request resumes an interrupted restore. Later,
/// clients have probably used the namespaces, and a resumed restore would overwrite their keys.
const RESUME_WITHIN: u64 = 3_600_000;

/// The namespaces of one backup, and their counterparts in this cluster.
pub(super) struct RestoredNamespaces<'a> {
    backend: &'a Backend,
    manifest: &'a Manifest,
}

impl<'a> RestoredNamespaces<'a> {
    pub(super) fn new(backend: &'a Backend, manifest: &'a Manifest) -> Self {
        Self { backend, manifest }
    }

    /// Checks a request against the namespaces of this cluster, and returns the work. Nothing is
    /// changed.
    pub(super) async fn plan(
        &self,
        request: &RestoreBody,
        partitions: u32,
        ledger: &Ledger,
    ) -> Result<Restore> {
        let mut restore = Restore {
            id: self.manifest.id.clone(),
            partitions,
            token: SystemRandom.next_u64(),
            targets: self.targets(request)?,
            with_settings: request.namespace.is_none(),
            clears: None,
            resumes: None,
        };
        if !request.overwrite && self.resume(&mut restore, ledger, request.resume) {
            return Ok(restore);
        }
        if request.resume {
            let detail = "there is nothing to resume: no unfinished restore has begun to write this \
                          backup into these namespaces, or `overwrite` is set";
            return Err(ServiceError::new(Code::BackupJobNotFound, detail));
        }
        for target in &mut restore.targets {
            let (name, policy) = (&target.name, self.policy(target)?);
            self.backend.node.namespace_admin().check(name, &policy)?;
            let levels = [policy.read_consistency, policy.write_consistency];
            Namespaces::new(self.backend).check_default_levels(levels)?;
            if policy.evict {
                self.backend.node.require(Feature::ExtendedRedis)?;
            }
            if policy.created_by.is_some() || self.manifest.collections.contains(&target.source) {
                self.backend.node.require(Feature::Programs)?;
            }
            if policy.keyspace_events.is_some() {
                self.backend.node.require(Feature::ExtendedRedis)?;
            }
            if self.manifest.extended_kinds.contains(&target.source) {
                self.backend.node.enable_extended_redis()?;
            }
            policy
                .features()
                .try_for_each(|feature| self.backend.node.require(feature))?;
            self.check_large_values(target)?;
            if policy.is_strong() {
                target.generation = Some(self.generation(target, request)?.get());
            }
            let Some(existing) = self.existing(name)? else {
                continue;
            };
            let is_default = name == DEFAULT_NAMESPACE;
            let obstacle = match is_same_kind(existing.policy(), &policy) {
                false if is_default => return Err(other_kind(name)),
                false => "exists with another mode, conflict policy or routing",
                true if policy.is_strong() => "exists and is strong",
                true if self.has_data(&existing).await? => "has data",
                true => continue,
            };
            if !request.overwrite {
                let detail = format!(
                    "namespace {name:?} {obstacle}, so nothing was restored. Restore it under \
                     another name with `-n NAME --as NEW`, or replace it with `--overwrite`"
                );
                return Err(ServiceError::new(Code::NamespaceNotEmpty, detail));
            }
            existing
                .policy()
                .check_unprotected(name, "overwritten by a restore")?;
            match is_default {
                true => restore.clears = Some(self.backend.node.identity().ring.partitions().get()),
                false => target.replaces = Some(existing.id().get()),
            }
        }
        Ok(restore)
    }

    fn targets(&self, request: &RestoreBody) -> Result<Vec<RestoreTarget>> {
        let all = &self.manifest.namespaces;
        let is_wanted = |one: &&NamespaceEntry| {
            request
                .namespace
                .as_ref()
                .is_none_or(|name| *name == one.name)
        };
        let targets = all.iter().filter(is_wanted).map(|one| RestoreTarget {
            source: one.id,
            name: request.new_name.clone().unwrap_or_else(|| one.name.clone()),
            replaces: None,
            id: None,
            generation: None,
            is_settled: false,
        });
        let targets: Vec<_> = targets.collect();
        if let Some(name) = request.namespace.as_ref().filter(|_| targets.is_empty()) {
            let names: Vec<&str> = all.iter().map(|one| &*one.name).collect();
            let (id, names) = (&self.manifest.id, names.join(", "));
            let detail = format!("backup {id} has no namespace {name:?}; it has {names}");
            return Err(ServiceError::new(Code::NamespaceNotFound, detail));
        }
        Ok(targets)
    }

    /// Checks that this cluster accepts the large values of a namespace.
    fn check_large_values(&self, target: &RestoreTarget) -> Result<()> {
        let Some(&len) = self.manifest.largest_values.get(&target.source) else {
            return Ok(());
        };
        self.backend.node.require(Feature::LargeValues)?;
        let limit = self.backend.admission.limits.streamed_len_max();
        if len > limit {
            let detail = format!(
                "namespace {:?} has a value of {len} bytes in the backup, and this node accepts at \
                 most {limit}, so nothing was restored; raise `limits.object_len` on all nodes",
                target.name
            );
            return Err(ServiceError::new(Code::ValueTooLarge, detail));
        }
        Ok(())
    }

    /// Returns the lowest generation of a restored strong namespace, if this cluster can have one.
    fn generation(&self, target: &RestoreTarget, request: &RestoreBody) -> Result<Generation> {
        self.backend.node.require(Feature::StrongNamespaces)?;
        let margin = (request.generation_margin).unwrap_or(Generation::DEFAULT_MARGIN);
        let entry = self.entry(target);
        let generation = entry.and_then(|entry| entry.restored_generation(margin));
        Ok(generation.ok_or(Refused::GenerationsExhausted)?)
    }

    /// Makes `restore` continue an unfinished restore, if one was interrupted while it wrote the
    /// same backup into the same namespaces. Unless `at_any_age` is set, it must be recent.
    fn resume(&self, restore: &mut Restore, ledger: &Ledger, at_any_age: bool) -> bool {
        let is_same = |(old, new): (&RestoreTarget, &RestoreTarget)| {
            let existing = self.existing(&new.name).ok().flatten();
            (old.source, &old.name) == (new.source, &new.name)
                && existing.is_some_and(|one| Some(one.id().get()) == old.id)
        };
        let found = ledger
            .resumable_restores(&self.manifest.id)
            .find(|(earlier, _, ended_at)| {
                (at_any_age || self.backend.node.now().saturating_sub(*ended_at) <= RESUME_WITHIN)
                    && earlier.targets.len() == restore.targets.len()
                    && earlier.targets.iter().zip(&restore.targets).all(is_same)
            });
        let Some((earlier, progress, _)) = found else {
            return false;
        };
        (restore.token, restore.resumes) = (earlier.token, Some(progress.clone()));
        for (new, old) in restore.targets.iter_mut().zip(&earlier.targets) {
            (new.id, new.generation) = (old.id, old.generation);
        }
        true
    }

    /// Drops the namespaces that are replaced, creates the missing ones, and records their ids.
    pub(super) async fn prepare(&self, restore: &mut Restore) -> Result<()> {
        let admin = Namespaces::new(self.backend);
        for target in &mut restore.targets {
            let name = &target.name;
            let saved = self.policy(target)?;
            let source = self.entry(target).map_or(name, |entry| &entry.name);
            let policy = Policy {
                tenant: admin.restored_tenant(name, source, saved.tenant, restore.with_settings),
                protected: false,
                value_len_max: None,
                requests_per_second: None,
                bytes_max: None,
                ..saved
            };
            // The id tells the replaced namespace from the one that an earlier attempt created.
            if self
                .existing(name)?
                .is_some_and(|one| Some(one.id().get()) == target.replaces)
            {
                admin.remove(&job_context(), name).await?;
            }
            let generation = target.generation.map_or(Generation::FIRST, Generation::new);
            match self.existing(name)? {
                None => {
                    let home = self.home(target, &policy).await?;
                    (admin.add(&job_context(), name.clone(), policy, generation, home)).await?;
                }
                Some(one) if self.precedes(&one, generation) => {
                    return Err(created_meanwhile(name));
                }
                Some(one) if is_same_kind(one.policy(), &policy) => {
                    self.apply(&one, policy).await?
                }
                Some(_) => return Err(other_kind(name)),
            }
            // A resumed restore keeps its ids, so that it fails if a namespace was dropped.
            let id = self.backend.node.namespace(name)?.id().get();
            target.id.get_or_insert(id);
        }
        for target in &restore.targets {
            self.divide(target).await;
        }
        Ok(())
    }

    /// Gives a range namespace the shards that it had, so that its keys spread from the start. The
    /// restore does not depend on that, because a large shard also splits later.
    async fn divide(&self, target: &RestoreTarget) {
        let keys = self
            .entry(target)
            .into_iter()
            .flat_map(|one| &one.boundaries);
        let boundaries = Vec::from_iter(keys.map(|key| Boundary::from(&key[..])));
        if boundaries.is_empty() || self.backend.member().is_none() {
            return;
        }
        let admin = Namespaces::new(self.backend);
        if let Err(error) = admin
            .split_at(&job_context(), &target.name, &boundaries)
            .await
        {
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

    /// Returns whether a namespace has a shard of an earlier generation than `generation`. Keys that
    /// were restored into that shard could get revisions that clients have seen before.
    fn precedes(&self, namespace: &Namespace, generation: Generation) -> bool {
        self.backend.node.groups().is_some_and(|view| {
            (view.groups.of(namespace.id())).any(|group| group.generation < generation)
        })
    }

    /// Applies the complete policies, and the cluster settings if the restore includes them.
    pub(super) async fn finish(&self, restore: &Restore) -> Result<()> {
        for target in &restore.targets {
            let namespace = self.backend.node.namespace(&target.name)?;
            self.apply(&namespace, self.policy(target)?).await?;
        }
        let settings = self.manifest.settings.clone();
        let settings =
            settings.filter(|_| restore.with_settings && self.backend.member().is_some());
        let (Some(settings), Some(view)) = (settings, self.backend.node.view()) else {
            return Ok(());
        };
        let mut settings: SettingsBody = serde_json::from_value(settings)
            .map_err(|cause| self.unreadable("the cluster settings", &cause))?;
        // A smaller cluster keeps its own replication factor.
        let nodes = view
            .nodes()
            .iter()
            .filter(|node| node.state.is_active() && node.role == NodeRole::Data)
            .count();
        settings.replicas = settings
            .replicas
            .filter(|&count| usize::from(count) <= nodes);
        // Several regions each have their own number of replicas.
        settings.replicas = settings.replicas.filter(|_| !view.regions().is_stretched());
        // A cluster that is being upgraded would reject this setting.
        settings.auto_rebalance =
            (self.manifest.auto_rebalance).filter(|_| view.supports(Feature::AutoRebalance));
        let no_plan = LatestPlan::default();
        let control = ClusterControl::new(self.backend, &no_plan);
        control.update_settings(&job_context(), &settings).await?;
        Ok(())
    }

    /// Sets every field of a policy that can change.
    async fn apply(&self, namespace: &Namespace, policy: Policy) -> Result<()> {
        if *namespace.policy() == policy {
            return Ok(());
        }
        let change = PolicyChange {
            history_seconds: policy.history_seconds,
            default_ttl: Some(policy.default_ttl),
            durability: Some(policy.durability),
            read_consistency: Some(policy.read_consistency),
            write_consistency: Some(policy.write_consistency),
            keyspace_events: Some(policy.keyspace_events),
            sloppy: Some(policy.sloppy),
            value_len_max: Some(policy.value_len_max),
            requests_per_second: Some(policy.requests_per_second),
            bytes_max: Some(policy.bytes_max),
            evict: Some(policy.evict),
            protected: policy.protected.then_some(true),
            auto_split: policy.auto_split.then_some(true),
            shards_max: policy.shards_max,
            split_bytes: policy.split_bytes,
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

    /// Returns the policy in the backup, with no more shards than this cluster has partitions.
    ///
    /// A copy under another name counts as created by the user, so `FLUSHALL` leaves it alone.
    fn policy(&self, target: &RestoreTarget) -> Result<Policy> {
        let entry = self.entry(target);
        let policy = entry.map(|one| one.policy.clone());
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

    async fn has_data(&self, namespace: &Arc<Namespace>) -> Result<bool> {
        let mut cursor = None;
        loop {
            let scan = Scan {
                limit: 1,
                keys_only: true,
                cursor,
                ..Scan::default()
            };
            let (kv, context) = (Kv::new(self.backend), job_context());
            let page = kv.scan(
                &context,
                Arc::clone(namespace),
                scan,
                RequestedConsistency::EACH_QUORUM,
            );
            let page = page.await?.page;
            if !page.entries.is_empty() || page.cursor.is_none() {
                return Ok(!page.entries.is_empty());
            }
            cursor = page.cursor;
        }
    }
}

/// Returns whether two policies agree in the fields that are fixed at creation.
fn is_same_kind(one: &Policy, other: &Policy) -> bool {
    (one.mode, one.conflicts, one.routing) == (other.mode, other.conflicts, other.routing)
}

fn created_meanwhile(name: &str) -> ServiceError {
    let detail = format!(
        "a client created the strong namespace {name:?} after the restore had started, so no keys \
         were restored; stop that client, and restore again with `--overwrite`"
    );
    ServiceError::new(Code::NamespaceNotEmpty, detail)
}

fn other_kind(name: &str) -> ServiceError {
    let detail = format!(
        "namespace {name:?} has another mode, conflict policy or routing than the namespace in \
         the backup; restore it under another name"
    );
    ServiceError::new(Code::OtherKind, detail)
}
