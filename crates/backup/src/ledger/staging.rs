//! The ledger's part in a restore that replaces namespaces with hidden ones.
//!
//! The ledger records whether the switch has happened, and whether hidden namespaces may exist. Each
//! change of these facts is committed together with the matching change of the namespaces (`staging-2`).

use ringwood_node::{StagedNamespace, StagingRequest};

use super::{Job, Ledger, Phase, Restore, Work};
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

    /// Returns whether the restore has changed only hidden namespaces so far.
    #[must_use]
    pub fn is_staged(&self) -> bool {
        self.staging.is_some_and(|staging| !staging.has_switched)
    }

    /// Records the switch, and returns the request that must be committed with this record. Returns `None`
    /// if an earlier attempt has switched.
    pub fn switch(&mut self, namespaces: &[StagedNamespace]) -> Option<StagingRequest> {
        let had_switched = std::mem::replace(&mut self.staging.as_mut()?.has_switched, true);
        (!had_switched).then(|| StagingRequest::Switch(namespaces.to_vec()))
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

    /// Returns whether a cancellation can still stop the job. An atomic restore that has switched is complete
    /// for its clients.
    #[must_use]
    pub fn can_be_cancelled(&self) -> bool {
        self.restore()
            .is_none_or(|one| one.is_staged() || !one.is_atomic())
    }
}

impl Ledger {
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
        let is_due = earlier.needs_hidden_namespaces() && !self.needs_hidden_namespaces();
        (is_due && !is_injected(InjectedBug::HiddenNamespacesKept))
            .then_some(StagingRequest::Discard)
    }

    fn needs_hidden_namespaces(&self) -> bool {
        self.running()
            .is_some_and(|job| Some(job.phase) <= job.restore().and_then(Restore::switch_phase))
    }
}
