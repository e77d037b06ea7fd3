//! Checks the request for a restore against this cluster, and decides which namespaces it replaces.
//!
//! Every namespace is created anew, and replaces any namespace with its name. Without `overwrite`, that
//! namespace must be empty.

use ringwood_api::error::Code;
use ringwood_api::json::RestoreBody;
use ringwood_backup::ledger::{Ledger, Restore, RestoreTarget, StagedRestore};
use ringwood_backup::{NamespaceEntry, Plan};
use ringwood_control::topology::{Feature, Generation, Refused, Topology};
use ringwood_env::{Random, SystemRandom};
use ringwood_node::{DEFAULT_NAMESPACE, EtcdRevisions, Namespace, Policy};
use ringwood_service::admin::RevisionRegister;
use ringwood_service::internals::{Guard, Risk};
use ringwood_service::{Result, ServiceError};

use super::{RestoredNamespaces, is_same_kind, other_kind};
use crate::backup::client_writes::has_keys;

/// The time in milliseconds within which a repeated request resumes an interrupted restore.
/// A later request starts again, unless it asks to resume.
const RESUME_WITHIN: u64 = 3_600_000;

impl RestoredNamespaces<'_> {
    /// Checks a request against the namespaces of this cluster, and returns the work. No
    /// namespace is changed.
    pub(in crate::backup) async fn plan(
        &self,
        request: &RestoreBody,
        backup: &Plan,
        ledger: &Ledger,
    ) -> Result<Restore> {
        let mut restore = Restore {
            id: self.manifest.id.clone(),
            partitions: backup.partitions,
            token: SystemRandom.next_u64(),
            targets: self.targets(request)?,
            with_settings: request.namespace.is_none(),
            settings: Box::default(),
            staging: None,
            resumes: None,
        };
        restore.settings.may_lower = request.lower_settings;
        let is_resumed = !request.overwrite && self.resume(&mut restore, ledger, request.resume);
        // An unfinished restore that has lost its hidden namespaces starts again.
        let starts_again = !request.overwrite
            && ledger
                .unfinished_restores()
                .any(|one| one.id == restore.id && one.is_staged());
        if request.resume && !is_resumed && !starts_again {
            let detail = "there is nothing to resume: no unfinished restore of this backup into these \
                          namespaces can continue, or `overwrite` is set";
            return Err(ServiceError::new(Code::BackupJobNotFound, detail));
        }
        if !is_resumed {
            restore.staging = Some(StagedRestore {
                is_in_place: request.in_place,
                // A failed atomic overwrite must give its space back to the current data.
                is_resumable: request.in_place || !request.overwrite,
                spares_writes: !request.overwrite,
                ..StagedRestore::default()
            });
        }
        // A restore that resumes after its switch only applies the policies and the settings.
        if restore.staging.is_some() {
            self.plan_targets(&mut restore, request, ledger).await?;
        }
        self.plan_settings(&mut restore, request.overwrite).await?;
        self.list_new_lease_ids(&mut restore)?;
        self.reserve_etcd_revisions(&restore, request, ledger)
            .await?;
        Ok(restore)
    }

    /// Lists it as a change if leases can get new ids. The id of a lease selects its shard, and another
    /// cluster hashes the lease's keys to other shards.
    fn list_new_lease_ids(&self, restore: &mut Restore) -> Result<()> {
        const NAMES_MAX: usize = 10;
        if self.is_own || !self.manifest.has_leases {
            return Ok(());
        }
        let mut names = Vec::new();
        for target in &restore.targets {
            let policy = self.policy(target)?;
            if policy.is_strong() && (policy.shard_count() > 1 || policy.auto_split) {
                names.push(target.name.clone());
            }
        }
        let others = names.split_off(names.len().min(NAMES_MAX)).len();
        names.extend((others > 0).then(|| format!("{others} more namespaces")));
        if !names.is_empty() {
            restore.settings.changed.push(format!(
                "the id of any lease in {} whose keys belong to another shard in this cluster, so its \
                 holder cannot renew it",
                names.join(", ")
            ));
        }
        Ok(())
    }

    /// Makes the restored namespaces show later revisions to etcd's clients than their originals have.
    async fn reserve_etcd_revisions(
        &self,
        restore: &Restore,
        request: &RestoreBody,
        ledger: &Ledger,
    ) -> Result<()> {
        let is_own = self.is_own && ledger.has_taken(&self.manifest.origin);
        let margin = (request.generation_margin).unwrap_or(Generation::DEFAULT_MARGIN);
        let mut sources = Vec::new();
        for target in &restore.targets {
            let replaced = self.existing(&target.name)?;
            if let Some(entry) = self.entry(target)
                && (self.policy(target)?.keep_versions_seconds.is_some()
                    || replaced.is_some_and(|one| one.policy().keep_versions_seconds.is_some()))
            {
                let recorded = self.manifest.origin.etcd_revisions.get(&entry.id).copied();
                let seen = recorded.unwrap_or_else(|| entry.unrecorded_etcd_revision());
                sources.push((&target.name, &entry.name, seen));
            }
        }
        let raise = |all: &mut EtcdRevisions, _: &Topology| {
            for &(name, original, seen) in &sources {
                let seen = match is_own {
                    true => seen.max(all.seen(original)),
                    false if seen == 0 => continue,
                    false => seen + EtcdRevisions::margin(margin),
                };
                all.raise(name, seen);
            }
            Ok(())
        };
        if !sources.is_empty() {
            RevisionRegister(self.backend).update(None, &raise).await?;
        }
        Ok(())
    }

    async fn plan_targets(
        &self,
        restore: &mut Restore,
        request: &RestoreBody,
        ledger: &Ledger,
    ) -> Result<()> {
        let is_own = self.is_own && ledger.has_taken(&self.manifest.origin);
        for target in &mut restore.targets {
            let (name, policy) = (&target.name, self.policy(target)?);
            self.check_support(target, &policy)?;
            if policy.is_strong() {
                target.generation = Some(self.generation(target, request, is_own)?.get());
            }
            let Some(existing) = self.existing(name)? else {
                continue;
            };
            let is_occupied = self.check_existing(&existing, &policy, request).await?;
            let is_default = name == DEFAULT_NAMESPACE;
            // The default namespace has no tenant that changes, and the tokens of an empty namespace were
            // issued for the data that it is about to get.
            target.keeps_tokens |= is_default || !is_occupied;
            target.replaces = Some(existing.id().get());
        }
        Ok(())
    }

    /// Checks that every member can store the policy and the data of a namespace.
    fn check_support(&self, target: &RestoreTarget, policy: &Policy) -> Result<()> {
        self.backend
            .node
            .namespace_admin()
            .check(&target.name, policy)?;
        // Any member may have to read the documents of the backup, whichever namespace has the leases.
        if self.manifest.has_leases {
            self.backend.node.require(Feature::LeaseBackups)?;
        }
        policy
            .features()
            .try_for_each(|feature| self.backend.node.require(feature))?;
        self.check_large_values(target)
    }

    /// Checks that the request may restore into an existing namespace. Returns whether it may have data.
    async fn check_existing(
        &self,
        existing: &Namespace,
        policy: &Policy,
        request: &RestoreBody,
    ) -> Result<bool> {
        let name = existing.name();
        if request.overwrite {
            self.check_overwrite(existing)?;
        }
        // `default` can have either mode, but it always holds plain values with the usual routing.
        let layout = |policy: &Policy| (policy.conflicts, policy.routing);
        if name == DEFAULT_NAMESPACE && layout(existing.policy()) != layout(policy) {
            return Err(other_kind(name));
        }
        let is_default = name == DEFAULT_NAMESPACE;
        let is_same = is_same_kind(existing.policy(), policy);
        if request.overwrite {
            // The answer only spares the tokens of an empty namespace. Unreadable data, which is a reason
            // to restore, counts as data.
            let is_needed = is_same && !policy.is_strong() && !is_default && !request.keep_tokens;
            return Ok(!is_needed || has_keys(self.backend, existing).await.unwrap_or(true));
        }
        // The operator cannot drop `default`, so the restore may change its mode.
        let obstacle = if !is_same && !is_default {
            "exists with another mode, conflict policy or routing"
        } else if has_keys(self.backend, existing).await? {
            "has data"
        } else if !is_same && !policy.is_strong() && !request.lower_settings {
            let detail = "namespace \"default\" is strong, but eventual in the backup, so nothing was restored. \
                          Pass `--lower-settings` to make it eventual, or restore it under another name with \
                          `-n default --as NEW`";
            return Err(ServiceError::new(Code::NamespaceNotEmpty, detail));
        } else {
            return Ok(false);
        };
        let detail = format!(
            "namespace {name:?} {obstacle}, so nothing was restored. Restore it under another name with \
             `-n NAME --as NEW`, or replace it with `--overwrite`. To restore only another namespace, name it with `-n`"
        );
        Err(ServiceError::new(Code::NamespaceNotEmpty, detail))
    }

    fn check_overwrite(&self, existing: &Namespace) -> Result<()> {
        Guard::check(
            self.backend,
            Risk::Namespace(existing, "overwritten by a restore"),
        )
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
            keeps_tokens: request.keep_tokens || !request.overwrite,
            ..RestoreTarget::default()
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

    /// Returns the lowest generation of a restored strong namespace, if this cluster can have one. `is_own`
    /// is set if this cluster took the backup.
    fn generation(
        &self,
        target: &RestoreTarget,
        request: &RestoreBody,
        is_own: bool,
    ) -> Result<Generation> {
        let margin = request.generation_margin;
        let generation = self.entry(target).and_then(|entry| {
            if is_own {
                return entry.generation_after(margin.unwrap_or(Generation::DEFAULT_MARGIN));
            }
            // A restore in the source has taken this name above the generations of all other names.
            let margin = margin.unwrap_or(Generation::LOST_CLUSTER_MARGIN);
            let above_all = self.manifest.highest_generation().after(margin)?;
            Some(entry.restored_generation(margin)?.max(above_all))
        });
        let mut generation = generation.ok_or(Refused::GenerationsExhausted)?;
        // After a recovery, etcd's clients can have seen a generation above the cluster's highest one.
        if let Some(existing) = self.existing(&target.name)?
            && let lift @ 1.. = existing.policy().etcd_lift
            && let Some(view) = self.backend.node.groups()
        {
            for group in view.groups.of(existing.id()) {
                generation = generation.max(
                    group
                        .generation
                        .after(lift)
                        .ok_or(Refused::GenerationsExhausted)?,
                );
            }
        }
        Ok(generation)
    }

    /// Makes `restore` continue an unfinished restore, if one was interrupted while it wrote the
    /// same backup into the same namespaces. Unless the request `is_explicit`, that restore must be
    /// recent, and its namespaces must be hidden, so that they have no keys of clients. A restore whose
    /// namespaces are visible continues only if it has written all keys.
    fn resume(&self, restore: &mut Restore, ledger: &Ledger, is_explicit: bool) -> bool {
        let node = &self.backend.node;
        let found =
            ledger
                .resumable_restores(&self.manifest.id)
                .find(|(earlier, progress, ended_at)| {
                    let is_same = |(old, new): (&RestoreTarget, &RestoreTarget)| {
                        let written = if earlier.is_staged() {
                            node.namespace_admin().staged(&new.name)
                        } else {
                            node.namespace(&new.name).ok()
                        };
                        (old.source, &old.name) == (new.source, &new.name)
                            && written.is_some_and(|one| Some(one.id().get()) == old.id)
                    };
                    let is_recent = node.now().saturating_sub(*ended_at) <= RESUME_WITHIN;
                    let has_loaded = progress.partitions_done() == progress.partitions;
                    let may_resume = match earlier.is_staged() {
                        true => is_explicit || is_recent,
                        false => is_explicit && has_loaded,
                    };
                    may_resume
                        && earlier.targets.len() == restore.targets.len()
                        && earlier.targets.iter().zip(&restore.targets).all(is_same)
                });
        let Some((earlier, progress, _)) = found else {
            return false;
        };
        (restore.token, restore.resumes) = (earlier.token, Some(progress.clone()));
        let staging = earlier.staging.filter(|_| earlier.is_staged());
        restore.staging = staging.map(|staging| StagedRestore {
            spares_writes: true,
            ..staging
        });
        for (new, old) in restore.targets.iter_mut().zip(&earlier.targets) {
            (new.id, new.generation) = (old.id, old.generation);
        }
        true
    }
}
