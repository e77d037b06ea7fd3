//! The metadata leader's steps in a restore that replaces namespaces.
//!
//! The restore fills hidden namespaces, and then *switches* them with the visible ones. Each step is one
//! commit that also changes the *ledger*, the replicated record of backup jobs, and can be repeated by a
//! later leader. The commit that ends the phase of the switch, or the job, drops the hidden namespaces,
//! unless the restore can resume in them.

use std::sync::Arc;
use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_backup::ledger::{Job, Ledger, Phase, Restore};
use ringwood_control::topology::{Generation, StagingRefusal, replaced_name};
use ringwood_node::{Namespace, Policy, StagedNamespace, StagingRequest};
use ringwood_service::admin::{ClusterSnapshot, wait_for_peers};
use ringwood_service::backup::{LedgerRegister, job_context};
use ringwood_service::internals::Guard;
use ringwood_service::{Result, ServiceError};
use tokio::time::sleep;

use super::RestoredNamespaces;
use crate::backup::client_writes;

/// How long a replaced namespace serves the requests that looked it up before the switch.
const DRAIN_TIME: Duration = Duration::from_secs(2);
/// The same for an empty namespace, in which no request takes long.
const DRAIN_TIME_EMPTY: Duration = Duration::from_millis(250);

/// The phase [`Phase::Prepare`] or [`Phase::Finish`] of the running `job`.
pub(super) struct StagingPhase<'a> {
    pub(super) namespaces: &'a RestoredNamespaces<'a>,
    pub(super) ledger: &'a LedgerRegister,
    pub(super) job: &'a Job,
}

impl StagingPhase<'_> {
    /// Creates the hidden namespaces, and records their ids in `restore`.
    pub(super) async fn create(&self, restore: &mut Restore) -> Result<()> {
        let all = self.describe(restore).await?;
        let create = |stored: &mut Restore| {
            stored
                .is_staged()
                .then(|| StagingRequest::Create(all.clone()))
        };
        (*restore, _) = self.commit(&create).await?;
        if !restore.is_staged() {
            return Ok(());
        }
        let stays_empty = restore.empties_first();
        for target in &mut restore.targets {
            let staged = self
                .namespaces
                .backend
                .node
                .namespace_admin()
                .staged(&target.name);
            let staged = staged.ok_or_else(|| {
                ServiceError::new(
                    Code::Unavailable,
                    "this node has not stored the hidden namespaces yet",
                )
            })?;
            let id = Some(staged.id().get());
            // INVARIANT staging-4: the progress of a resumed restore applies only to its own namespaces.
            if restore.resumes.is_some() && target.id != id {
                return Err(ServiceError::new(
                    Code::NamespaceNotFound,
                    StagingRefusal::NotStaged.to_string(),
                ));
            }
            target.id = id;
            if !stays_empty {
                self.namespaces.divide(target, &staged).await;
            }
        }
        Ok(())
    }

    /// Switches to the hidden namespaces, and waits until the replaced ones can be dropped.
    pub(super) async fn switch(&self, restore: &mut Restore) -> Result<()> {
        let (backend, all) = (self.namespaces.backend, self.describe(restore).await?);
        let mut overwritten = Vec::from_iter(all.iter().map(|one| &*one.name));
        overwritten.retain(|name| !restore.spares_writes() && backend.node.namespace(name).is_ok());
        if restore.spares_writes() {
            client_writes::check(backend, self.ledger, self.job).await?;
        }
        let guard =
            (!overwritten.is_empty()).then(|| self.namespaces.begin_overwrite(&overwritten));
        let switch = |stored: &mut Restore| {
            if !stored.is_staged() || stored.switch_phase() != Some(self.job.phase) {
                return None;
            }
            stored.targets.clone_from(&restore.targets);
            stored.switch(&all)
        };
        let switched = self.commit(&switch).await;
        if let Some(guard) = guard {
            guard.finish_if(&switched, |&(_, is_new)| is_new);
        }
        (*restore, _) = switched?;
        let replaced = self.drain(restore).await?;
        if restore.spares_writes() {
            self.keep_late_writes(restore, &replaced).await?;
        }
        if restore.empties_first() {
            (*restore, _) = self.commit(&Restore::restage).await?;
        }
        if restore.is_staged() {
            self.create(restore).await?;
        }
        Ok(())
    }

    /// Waits until requests no longer use the replaced namespaces, and returns these.
    async fn drain(&self, restore: &Restore) -> Result<Vec<Arc<Namespace>>> {
        let backend = self.namespaces.backend;
        let mut is_applied = true;
        if let Some(epoch) = self.ledger.read().await?.epoch {
            let confirmed = wait_for_peers(backend, epoch).await;
            let snapshot = ClusterSnapshot::take(backend).await?;
            is_applied = snapshot
                .healthy_nodes()
                .all(|node| confirmed.contains(&node));
        }
        let admin = backend.node.namespace_admin();
        let is_stored = restore
            .targets
            .iter()
            .all(|one| admin.staged(&one.name).is_none());
        let mut replaced = admin.all_with_hidden();
        replaced.retain(|one| one.name().ends_with(&replaced_name("")));
        if is_stored && replaced.is_empty() {
            return Ok(replaced);
        }
        // A node that has not switched cannot seal the namespaces, so they would be kept needlessly.
        if restore.spares_writes() && !(is_applied && is_stored) {
            let detail = "a node has not switched to the restored namespaces yet";
            return Err(ServiceError::new(Code::Unavailable, detail));
        }
        let time = match restore.spares_writes() {
            true => DRAIN_TIME_EMPTY,
            false => DRAIN_TIME,
        };
        sleep(time).await;
        Ok(replaced)
    }

    /// INVARIANT staging-5: drops the replaced namespaces that are empty, and makes the others visible.
    async fn keep_late_writes(
        &self,
        restore: &mut Restore,
        replaced: &[Arc<Namespace>],
    ) -> Result<()> {
        let backend = self.namespaces.backend;
        let written = client_writes::possibly_written(backend, replaced).await?;
        let keep = |stored: &mut Restore| {
            stored.keep_replaced(|target| written.contains(&replaced_name(&target.name).as_str()))
        };
        (*restore, _) = self.commit(&keep).await?;
        for target in &restore.targets {
            if let Some(kept) = &target.kept_as {
                let name = &target.name;
                let operation = format!(
                    "Move of any keys that clients wrote to {name} during its restore into namespace {kept}"
                );
                Guard::report(backend, &job_context(), operation).done();
            }
        }
        Ok(())
    }

    /// Returns the namespaces with the policies that they have after this phase.
    async fn describe(&self, restore: &Restore) -> Result<Vec<StagedNamespace>> {
        let mut all = Vec::new();
        for target in &restore.targets {
            let initial = self
                .namespaces
                .initial_policy(target, restore.with_settings)?;
            let (home, policy) = match self.job.phase {
                Phase::Prepare => (self.namespaces.home(target, &initial).await?, initial),
                _ => (
                    None,
                    Policy {
                        tenant: initial.tenant,
                        ..self.namespaces.policy(target)?
                    },
                ),
            };
            all.push(StagedNamespace {
                name: target.name.clone(),
                policy,
                generation: target.generation.map_or(Generation::FIRST, Generation::new),
                home,
                keeps_tokens: target.keeps_tokens,
            });
        }
        Ok(all)
    }

    /// Applies `step` to the stored restore. Returns that restore, and whether the step had a request.
    async fn commit(
        &self,
        step: &(dyn Fn(&mut Restore) -> Option<StagingRequest> + Sync),
    ) -> Result<(Restore, bool)> {
        let change = |ledger: &mut Ledger| {
            let stored = ledger.restore_in_mut(self.job.number, self.job.phase);
            let stored = stored
                .ok_or_else(|| ServiceError::new(Code::ChangedMeanwhile, "the job has moved on"))?;
            let request = step(stored);
            Ok(((stored.clone(), request.is_some()), request))
        };
        self.ledger.update_and_stage(change).await
    }
}
