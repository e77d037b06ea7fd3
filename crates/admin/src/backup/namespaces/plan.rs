//! Checks the request for a restore against this cluster, and decides which namespaces it replaces.
//!
//! A strong namespace is always created anew, because only a new namespace can start at a later
//! generation. Replacing one needs `overwrite` even if it is empty, because clients may write to it
//! before the job replaces it.

use std::sync::Arc;

use ringwood_api::error::Code;
use ringwood_api::json::RestoreBody;
use ringwood_backup::ledger::{Ledger, Restore, RestoreTarget, Staging};
use ringwood_backup::{NamespaceEntry, Plan};
use ringwood_env::{Random, SystemRandom};
use ringwood_node::{DEFAULT_NAMESPACE, Namespace, NodeError, Policy, Scan};
use ringwood_protocol::topology::{Feature, Generation, Refused};
use ringwood_service::backup::job_context;
use ringwood_service::data::{Kv, RequestedConsistency};
use ringwood_service::{Result, ServiceError};

use super::{RestoredNamespaces, is_same_kind, other_kind};

/// The time in milliseconds within which a repeated request resumes an interrupted restore. Later,
/// clients have probably used the namespaces, and a resumed restore would overwrite their keys.
const RESUME_WITHIN: u64 = 3_600_000;

impl RestoredNamespaces<'_> {
    /// Checks a request against the namespaces of this cluster, and returns the work. Nothing is
    /// changed.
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
            staging: self.staging(request)?,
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
        let ring = self.backend.node.identity().ring;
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
            match restore.staging {
                None if !is_occupied => {}
                None if is_default => restore.clears = Some(ring.partitions().get()),
                _ => target.replaces = Some(existing.id().get()),
            }
        }
        Ok(restore)
    }

    fn staging(&self, request: &RestoreBody) -> Result<Option<Staging>> {
        if !request.overwrite {
            return Ok(None);
        }
        match self.backend.node.require(Feature::StagedRestores) {
            Ok(()) => Ok(Some(Staging {
                is_in_place: request.in_place,
                has_switched: false,
            })),
            Err(NodeError::NotUpgraded { .. }) if request.in_place && !request.keep_tokens => {
                Ok(None)
            }
            Err(NodeError::NotUpgraded { .. }) => {
                let detail = "namespaces cannot be replaced atomically during an upgrade, so nothing was \
                              restored. Upgrade every node and run `ringwood cluster upgrade finish`, or \
                              stop the clients and pass `--in-place` \
                              without `--keep-tokens`, which deletes the current data first";
                Err(ServiceError::new(Code::UpgradeRequired, detail))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Checks that every member can store the policy and the data of a namespace.
    fn check_support(&self, target: &RestoreTarget, policy: &Policy) -> Result<()> {
        self.backend
            .node
            .namespace_admin()
            .check(&target.name, policy)?;
        if target.name == DEFAULT_NAMESPACE && policy.is_strong() {
            self.backend.node.require(Feature::StrongDefault)?;
        }
        if self.manifest.collections.contains(&target.source) {
            self.backend.node.require(Feature::Programs)?;
        }
        if self.manifest.extended_kinds.contains(&target.source) {
            self.backend.node.enable_extended_redis()?;
        }
        if self.manifest.annotated_heads.contains(&target.source) {
            self.backend.node.enable_annotated_heads()?;
        }
        policy
            .features()
            .try_for_each(|feature| self.backend.node.require(feature))?;
        self.check_large_values(target)
    }

    /// Checks that the request may restore into an existing namespace. Returns whether that needs `overwrite`.
    async fn check_existing(
        &self,
        existing: &Arc<Namespace>,
        policy: &Policy,
        request: &RestoreBody,
    ) -> Result<bool> {
        let name = existing.name();
        if request.overwrite {
            existing
                .policy()
                .check_unprotected(name, "overwritten by a restore")?;
        }
        // `default` can have either mode, but it always holds plain values with the usual routing.
        let layout = |policy: &Policy| (policy.conflicts, policy.routing);
        if name == DEFAULT_NAMESPACE && layout(existing.policy()) != layout(policy) {
            return Err(other_kind(name));
        }
        let obstacle = match is_same_kind(existing.policy(), policy) {
            false => "exists with another mode, conflict policy or routing",
            true if policy.is_strong() => "exists and is strong",
            true if self.has_data(existing).await? => "has data",
            true => return Ok(false),
        };
        if request.overwrite {
            return Ok(true);
        }
        let detail = format!(
            "namespace {name:?} {obstacle}, so nothing was restored. Restore it under another name with \
             `-n NAME --as NEW`, or replace it with `--overwrite`. To restore only another namespace, name it with `-n`"
        );
        Err(ServiceError::new(Code::NamespaceNotEmpty, detail))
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
            keeps_tokens: request.keep_tokens,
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

    /// Returns the lowest generation of a restored strong namespace, if this cluster can have one. `is_own`
    /// is set if this cluster took the backup.
    fn generation(
        &self,
        target: &RestoreTarget,
        request: &RestoreBody,
        is_own: bool,
    ) -> Result<Generation> {
        self.backend.node.require(Feature::StrongNamespaces)?;
        let margin = (request.generation_margin).unwrap_or(Generation::DEFAULT_MARGIN);
        let entry = self.entry(target);
        let generation = entry.and_then(|entry| match is_own {
            true => entry.generation_after(margin),
            false => entry.restored_generation(margin),
        });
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
