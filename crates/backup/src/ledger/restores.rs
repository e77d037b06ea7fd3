//! Tracks the restores that stopped after they had begun to change namespaces, or to write the keys of
//! missing or empty ones.
//!
//! The backup of such an *unfinished* restore may be the only whole copy of those namespaces. The
//! ledger keeps the job, however old it is, until each of its namespaces is
//! [settled](super::RestoreTarget::is_settled).

use std::collections::BTreeSet;

use ringwood_env::UnixMillis;

use super::{Job, Ledger, Outcome, Phase, Restore, Work};
use crate::id::BackupId;
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::marks::Hold;
use crate::progress::Progress;

impl Restore {
    /// Returns whether this restore resumes one that had written all its keys.
    #[must_use]
    pub fn resumes_after_load(&self) -> bool {
        self.resumes
            .as_ref()
            .is_some_and(|one| one.partitions_done() == one.partitions)
    }
}

impl Job {
    /// Returns the arguments of the job if it is an unfinished restore.
    #[must_use]
    pub fn unfinished_restore(&self) -> Option<&Restore> {
        let restore = self.restore()?;
        let is_unfinished = self.ending.is_some()
            && self.is_relied_on()
            && restore.targets.iter().any(|one| !one.is_settled)
            && !is_injected(InjectedBug::UnfinishedRestoreIgnored);
        is_unfinished.then_some(restore)
    }

    /// Returns whether the namespaces lack the keys of the backup unless this restore succeeds.
    fn is_relied_on(&self) -> bool {
        self.restore().is_some_and(|one| {
            let has_loaded = self.phase >= Phase::Load || one.resumes.is_some();
            (self.phase >= Phase::Prepare && !one.is_invisible())
                || (one.spares_writes() && has_loaded)
        })
    }

    /// Returns the hold that the job needs, if it is a running or unfinished restore.
    #[must_use]
    pub fn hold(&self) -> Option<Hold> {
        let restore = match &self.work {
            Work::Restore(restore) if self.ending.is_none() => restore,
            _ => self.unfinished_restore()?,
        };
        Some(Hold {
            url: self.url.clone(),
            id: restore.id.clone(),
            token: restore.token,
        })
    }
}

impl Ledger {
    /// Returns the unfinished restores, latest first.
    pub fn unfinished_restores(&self) -> impl Iterator<Item = &Restore> {
        self.finished.iter().filter_map(Job::unfinished_restore)
    }

    /// Returns the unfinished restores of a backup that can continue, each with its progress and its
    /// end. Such a restore had begun to write keys, and no later one has changed its namespaces.
    pub fn resumable_restores(
        &self,
        id: &BackupId,
    ) -> impl Iterator<Item = (&Restore, &Progress, UnixMillis)> {
        let mut changed_later = BTreeSet::new();
        self.finished.iter().filter_map(move |job| {
            let restore = job.unfinished_restore()?;
            let is_outdated = (restore.targets.iter())
                .any(|one| one.is_settled || changed_later.contains(&one.name));
            changed_later.extend(restore.targets.iter().map(|one| one.name.clone()));
            let progress = match job.phase >= Phase::Load {
                true => &job.progress,
                false => restore.resumes.as_ref()?,
            };
            (restore.id == *id && !is_outdated).then_some((
                restore,
                progress,
                job.ending.as_ref()?.at,
            ))
        })
    }

    /// Accepts the namespaces of the unfinished restores from the target `url` as they are, and
    /// returns the latest of these jobs.
    pub fn abandon_restores(&mut self, url: &str) -> Option<&Job> {
        let is_abandoned = |job: &Job| job.url == url && job.unfinished_restore().is_some();
        let latest = self.finished.iter().position(is_abandoned)?;
        let mut accepted = BTreeSet::new();
        for job in &mut self.finished {
            let is_accepted = is_abandoned(job);
            let Work::Restore(restore) = &mut job.work else {
                continue;
            };
            // Earlier restores of the same namespaces end too, whatever their target.
            for target in &mut restore.targets {
                accepted.extend(is_accepted.then_some(&target.name));
                target.is_settled |= accepted.contains(&target.name);
            }
        }
        self.finished.get(latest)
    }

    /// Returns the holds that an `earlier` state of the ledger needed, and this one does not.
    #[must_use]
    pub fn holds_ended_since(&self, earlier: &Self) -> Vec<Hold> {
        // A restore may be resumed with another spelling of its URL, so only the token counts.
        let tokens = BTreeSet::from_iter(self.jobs().filter_map(Job::hold).map(|hold| hold.token));
        let holds = earlier.jobs().filter_map(Job::hold);
        holds.filter(|hold| !tokens.contains(&hold.token)).collect()
    }

    /// Returns the namespaces that lack keys because of an unfinished restore. One that the restore
    /// added to the cluster counts only while it `exists`.
    pub(super) fn half_restored(&self, exists: impl Fn(&str) -> bool) -> Vec<String> {
        let mut names = BTreeSet::new();
        for restore in self.unfinished_restores() {
            for target in restore.targets.iter().filter(|one| !one.is_settled) {
                // A resumed restore does not record whether its first job replaced a namespace.
                let is_added =
                    target.id.is_some() && target.replaces.is_none() && restore.resumes.is_none();
                if !is_added || restore.is_invisible() || exists(&target.name) {
                    names.insert(target.name.clone());
                }
            }
        }
        names.into_iter().collect()
    }

    /// Settles each namespace that this or a later job has restored, or that a later job has begun to
    /// restore from the same backup.
    pub(super) fn settle_restores(&mut self) {
        let (mut restored, mut attempted) = (BTreeSet::new(), BTreeSet::new());
        for job in self.finished.iter_mut().filter(|job| job.is_relied_on()) {
            let (Work::Restore(restore), Some(ending)) = (&mut job.work, &job.ending) else {
                continue;
            };
            for target in &mut restore.targets {
                if ending.outcome == Outcome::Succeeded {
                    restored.insert(&target.name);
                }
                let is_taken_over = !attempted.insert((&restore.id, &target.name));
                target.is_settled |= is_taken_over || restored.contains(&target.name);
            }
        }
    }
}
