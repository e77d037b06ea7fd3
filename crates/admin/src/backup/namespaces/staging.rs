//! The leader's steps in a restore that replaces namespaces with hidden ones.
//!
//! Each step is one commit that also changes the ledger, and can be repeated by a later leader. The
//! commit that ends the phase of the switch, or the job, drops the hidden namespaces.

use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_backup::ledger::{Job, Ledger, Phase, Restore};
use ringwood_node::{Policy, StagedNamespace, StagingRequest};
use ringwood_protocol::topology::Generation;
use ringwood_service::admin::wait_for_peers;
use ringwood_service::backup::LedgerRegister;
use ringwood_service::{Result, ServiceError};
use tokio::time::sleep;

use super::RestoredNamespaces;

/// How long a replaced namespace serves the requests that looked it up before the switch.
const DRAIN_TIME: Duration = Duration::from_secs(2);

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
            target.id = Some(staged.id().get());
            self.namespaces.divide(target, &staged).await;
        }
        Ok(())
    }

    /// Switches to the hidden namespaces, and waits until the replaced ones can be dropped.
    pub(super) async fn switch(&self, restore: &mut Restore) -> Result<()> {
        let (backend, all) = (self.namespaces.backend, self.describe(restore).await?);
        let mut replaced = Vec::from_iter(all.iter().map(|one| &*one.name));
        replaced.retain(|name| backend.node.namespace(name).is_ok());
        let deletion = self.namespaces.begin_overwrite(&replaced);
        let switch = |stored: &mut Restore| {
            stored.targets.clone_from(&restore.targets);
            stored.switch(&all)
        };
        let switched = self.commit(&switch).await;
        deletion.finish_if(&switched, |&(_, is_new)| is_new && !replaced.is_empty());
        (*restore, _) = switched?;
        if let Some(epoch) = self.ledger.read().await?.epoch {
            wait_for_peers(backend, epoch).await;
        }
        sleep(DRAIN_TIME).await;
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
