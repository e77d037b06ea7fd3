//! Records the progress of a restore that replaces namespaces in the *ledger*, the replicated record of
//! backup jobs.
//!
//! Such a restore fills hidden namespaces, and then *switches* them with the visible ones. The ledger
//! records whether the switch has happened, and whether hidden namespaces may exist. Each change of
//! these facts is committed together with the matching change of the namespaces (`staging-2`).

use ringwood_node::{StagedNamespace, StagingRequest};

use super::{Job, Ledger, Phase, Restore, RestoreTarget, Work};
use crate::injected_bugs::{InjectedBug, is_injected};

impl Restore {
    /// Returns the phase in which the switch happens, or `None` if the restore has no switch.
    #[must_use]
    pub fn switch_phase(&self) -> Option<Phase> {
        Some(
            match self.staging?.is_in_place || is_injected(InjectedBug::SwitchedBeforeLoad) {
                true => Phase::Prepare,
                false => Phase::Finish,
            },
        )
    }

    /// Returns whether all keys are written before clients see any of them.
    #[must_use]
    pub fn is_atomic(&self) -> bool {
        self.switch_phase() == Some(Phase::Finish)
    }

    /// Returns whether the restored keys are in hidden namespaces.
    #[must_use]
    pub fn is_staged(&self) -> bool {
        self.staging.is_some_and(|staging| !staging.has_switched)
    }

    /// Returns whether nothing has changed for clients so far.
    #[must_use]
    pub fn is_invisible(&self) -> bool {
        self.staging
            .is_some_and(|staging| !staging.has_switched && !staging.has_emptied)
    }

    /// Returns whether the disks must hold the current data and the restored data together.
    #[must_use]
    pub fn holds_both_versions(&self) -> bool {
        self.is_atomic() && self.is_invisible() && !self.spares_writes()
    }

    /// Returns whether the restore must not delete the keys of the namespaces that it replaces.
    #[must_use]
    pub fn spares_writes(&self) -> bool {
        self.staging.is_some_and(|staging| staging.spares_writes)
    }

    /// Returns whether the next switch only empties the namespaces, and [`restage`](Self::restage) follows.
    #[must_use]
    pub fn empties_first(&self) -> bool {
        self.staging
            .is_some_and(|staging| staging.is_in_place && staging.is_resumable)
    }

    /// Lets the hidden namespaces end with the job.
    pub fn forbid_resuming(&mut self) {
        if let Some(staging) = &mut self.staging {
            staging.is_resumable = false;
        }
    }

    /// Records the switch, and returns the request that must be committed with this record. Returns `None`
    /// if an earlier attempt has switched.
    pub fn switch(&mut self, namespaces: &[StagedNamespace]) -> Option<StagingRequest> {
        let had_switched = std::mem::replace(&mut self.staging.as_mut()?.has_switched, true);
        if had_switched {
            None
        } else if self.spares_writes() {
            Some(StagingRequest::SwitchEmpty(namespaces.to_vec()))
        } else {
            Some(StagingRequest::Switch(namespaces.to_vec()))
        }
    }

    /// Turns a restore in place that has switched into an atomic one. Returns the request that frees the
    /// space of the old data, or `None` if an earlier attempt has done so.
    pub fn restage(&mut self) -> Option<StagingRequest> {
        let staging = self
            .staging
            .as_mut()
            .filter(|one| one.is_in_place && one.has_switched)?;
        staging.is_in_place = false;
        staging.has_switched = false;
        staging.has_emptied = true;
        for target in &mut self.targets {
            // The first switch has revoked the tokens of the old data.
            target.keeps_tokens = true;
        }
        Some(StagingRequest::Discard)
    }

    /// Records the replaced namespaces that `may_have_keys`, and returns the request that keeps them and
    /// drops the others. Returns `None` unless this decision is still open after the switch.
    pub fn keep_replaced(
        &mut self,
        may_have_keys: impl Fn(&RestoreTarget) -> bool,
    ) -> Option<StagingRequest> {
        let staging = self
            .staging
            .as_mut()
            .filter(|one| one.spares_writes && one.has_switched)?;
        staging.spares_writes = false;
        let mut names = Vec::new();
        for target in self.targets.iter_mut().filter(|one| may_have_keys(one)) {
            // The random suffix makes the name unique, within the limit of 63 characters.
            let suffix = (self.token >> 32) ^ u64::from(target.source);
            let new_name = format!("{:.49}-kept-{suffix:08x}", target.name);
            target.kept_as = Some(new_name.clone());
            names.push((target.name.clone(), new_name));
        }
        Some(StagingRequest::Keep(names))
    }
}

impl Job {
    /// Returns the arguments of the job if it is a restore.
    #[must_use]
    pub const fn restore(&self) -> Option<&Restore> {
        match &self.work {
            Work::Restore(restore) => Some(restore),
            _ => None,
        }
    }

    /// Returns whether the job is a restore that has yet to write keys to namespaces which clients see. Only
    /// earlier releases start such a job.
    #[must_use]
    pub fn loads_visible_namespaces(&self) -> bool {
        let is_visible = |restore: &Restore| match restore.staging {
            Some(staging) => staging.is_in_place && !staging.is_resumable,
            None => !restore.resumes_after_load(),
        };
        self.phase < Phase::Finish && self.restore().is_some_and(is_visible)
    }

    /// Returns whether the job has written keys to hidden namespaces that outlast it.
    pub(super) fn has_resumable_copy(&self) -> bool {
        self.restore().is_some_and(|restore| {
            restore
                .staging
                .is_some_and(|one| one.is_resumable && !one.has_switched)
                && (self.phase >= Phase::Load || restore.resumes.is_some())
        })
    }

    /// Returns whether a cancellation can still stop the job. An atomic restore that has switched is complete
    /// for its clients.
    #[must_use]
    pub fn can_be_cancelled(&self) -> bool {
        self.restore()
            .is_none_or(|one| one.is_staged() || !one.is_atomic())
    }
}

impl Ledger {
    /// Records that a namespace leaves the trash. This must be committed together with the undrop.
    pub fn note_undrop(&mut self, namespace: u32) {
        if self.running().is_some() && !self.undropped.contains(&namespace) {
            self.undropped.push(namespace);
        }
    }

    /// Returns the namespaces that the running backup must omit. It has skipped their keys while they
    /// were in the trash.
    #[must_use]
    pub fn undropped(&self) -> &[u32] {
        &self.undropped
    }

    /// Returns the running restore if its job has this number and is in this phase.
    pub fn restore_in_mut(&mut self, number: u64, phase: Phase) -> Option<&mut Restore> {
        match &mut self.job_in_mut(number, phase)?.work {
            Work::Restore(restore) => Some(restore),
            _ => None,
        }
    }

    /// Returns the request that must be committed with the change from `earlier` to this ledger, if a
    /// restore has stopped needing its hidden namespaces.
    #[must_use]
    pub fn cleanup_since(&self, earlier: &Self) -> Option<StagingRequest> {
        let owner = earlier.owner_of_hidden_namespaces()?;
        let is_needed = self
            .owner_of_hidden_namespaces()
            .is_some_and(|one| one.token == owner.token);
        if is_needed || is_injected(InjectedBug::HiddenNamespacesKept) {
            return None;
        }
        // A restore in place has deleted the old data at its first switch.
        let has_overwritten = owner.staging.is_some_and(|one| {
            one.has_switched && !one.is_in_place && !one.has_emptied && !one.spares_writes
        });
        if has_overwritten {
            return Some(StagingRequest::DropReplaced);
        }
        // INVARIANT staging-5: a job that fails before it has checked the replaced namespaces keeps them all.
        owner
            .clone()
            .keep_replaced(|_| true)
            .or(Some(StagingRequest::Discard))
    }

    /// Only the latest restore can have hidden namespaces.
    fn owner_of_hidden_namespaces(&self) -> Option<&Restore> {
        let job = self.jobs().find(|job| job.restore().is_some())?;
        match job.ending {
            None => job
                .restore()
                .filter(|one| Some(job.phase) <= one.switch_phase()),
            Some(_) => job
                .unfinished_restore()
                .filter(|_| job.has_resumable_copy()),
        }
    }
}
