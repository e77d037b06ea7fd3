//! Decides which backups a prune removes (`backup-7`).
//!
//! A backup leaves only when enough later backups can take its place. A later backup counts if it
//! belongs to the same [series](crate::Origin::series) of the same cluster, is not known to be
//! damaged, and lacks no data that the earlier one could restore. A backup that is dated far ahead of the
//! confirmed time does not count, because it lacks the keys that had expired only by its clock.
//!
//! The base of recovery points is outside these limits. It leaves once its points have expired.

use std::collections::BTreeMap;

use ringwood_env::UnixMillis;
use serde::{Deserialize, Serialize};

use crate::catalog::{Entry, State, is_far_ahead, is_known_to_follow};
use crate::error::{Error, Result};
use crate::id::{BackupId, ClusterTag};
use crate::manifest::{Manifest, Plan};

/// The age in milliseconds at which an incomplete backup of the pruning cluster is abandoned. A
/// cluster runs one job at a time, so only a backup that is about to start can be younger. A backup
/// that a wrong clock dated this far ahead is abandoned too.
const ABANDONED_AFTER: u64 = 3_600_000;

/// Selects the backups that prune removes.
///
/// A complete backup is kept if either limit keeps it, or if a restore needs it. The limits apply
/// to each series separately, and always keep its latest backup. Without a limit, all are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// Keep this many of the latest backups.
    pub keep: Option<u32>,
    /// Keep the backups that began within this many milliseconds.
    pub keep_within: Option<u64>,
    /// Remove these backups, whatever their state.
    pub remove: Vec<BackupId>,
    /// Whether `remove` may name the base of recovery points, which removes the points too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_points: bool,
    /// The bases whose points have left the window.
    #[serde(skip)]
    pub expired: Vec<BackupId>,
    /// The backups that no limit removes, such as those that unfinished restores need.
    #[serde(skip)]
    pub needed: Vec<BackupId>,
    /// The backup that a schedule has just verified. If it is set, the limits remove only backups
    /// that this one replaces.
    #[serde(skip)]
    pub verified: Option<BackupId>,
}

/// How much of its cluster's data a complete backup holds.
#[derive(Clone, Copy)]
struct Coverage<'a> {
    /// Whether a rescue could not find some partitions.
    lacks_partitions: bool,
    half_restored: &'a [String],
    undropped: &'a [String],
}

impl<'a> Coverage<'a> {
    fn of(plan: &Plan, manifest: &'a Manifest) -> Self {
        Self {
            lacks_partitions: plan.missing_partitions > 0,
            half_restored: &manifest.origin.half_restored,
            undropped: &manifest.origin.undropped,
        }
    }

    fn replaces(self, earlier: Self) -> bool {
        self.lacks_partitions == earlier.lacks_partitions
            && self
                .half_restored
                .iter()
                .all(|name| earlier.half_restored.contains(name))
            && self
                .undropped
                .iter()
                .all(|name| earlier.undropped.contains(name))
    }
}

/// Returns whether both backups are complete, and `one` covers the data of `other`.
pub(crate) fn can_replace(one: &Entry, other: &Entry) -> bool {
    let (State::Complete(plan, manifest), State::Complete(other_plan, other_manifest)) =
        (&one.state, &other.state)
    else {
        return false;
    };
    one.series() == other.series()
        && plan.has_points == other_plan.has_points
        && Coverage::of(plan, manifest).replaces(Coverage::of(other_plan, other_manifest))
}

/// Returns whether `one` is a running backup whose base is `base`.
fn is_building_on(one: &Entry, base: &Entry) -> bool {
    matches!(&one.state, State::Incomplete(plan) if plan.base.as_ref() == Some(&base.id))
}

impl Retention {
    /// Returns the ids of the backups that a prune would remove from `entries`, oldest first.
    ///
    /// # Errors
    /// [`Error::HasPoints`], if the prune would be refused for that reason.
    pub fn preview(
        &self,
        entries: &[Entry],
        own: &ClusterTag,
        now: UnixMillis,
    ) -> Result<Vec<BackupId>> {
        self.check(entries)?;
        let removed = self.select(entries, own, now).into_iter().rev();
        Ok(removed.map(|entry| entry.id.clone()).collect())
    }

    /// Returns the backups to remove. `entries` are ordered oldest first, and `own` is the cluster
    /// that prunes.
    pub(crate) fn select<'a>(
        &self,
        entries: &'a [Entry],
        own: &ClusterTag,
        now: UnixMillis,
    ) -> Vec<&'a Entry> {
        let mut later_by_series = BTreeMap::<_, Vec<(&Entry, Coverage<'_>)>>::new();
        let mut removed = Vec::new();
        for entry in entries.iter().rev() {
            let is_removed = match &entry.state {
                _ if self.remove.contains(&entry.id) => true,
                State::Complete(plan, _) if plan.has_points => {
                    self.expired.contains(&entry.id)
                        && !self.is_needed(entry)
                        && !entries.iter().any(|other| is_building_on(other, entry))
                }
                State::Complete(plan, manifest) => {
                    let coverage = Coverage::of(plan, manifest);
                    let later = later_by_series.entry(entry.series()).or_default();
                    let successors = later.iter().filter(|(one, covered)| {
                        covered.replaces(coverage) && is_known_to_follow(one, entry)
                    });
                    let successors = Vec::from_iter(successors.map(|&(one, _)| &one.id));
                    let counts = !entry.marks.is_damaged && !is_far_ahead(plan.started_at, now);
                    later.extend(counts.then_some((entry, coverage)));
                    !self.keeps(entry, &successors, now.saturating_sub(plan.started_at))
                }
                State::Incomplete(plan) => {
                    plan.cluster == *own
                        && now.abs_diff(plan.started_at) > ABANDONED_AFTER
                        && !self.needed.contains(&entry.id)
                }
                State::Unreadable(_) => false,
            };
            debug_assert!(
                !is_removed
                    || self.remove.contains(&entry.id)
                    || !matches!(entry.state, State::Complete(..))
                    || !self.is_needed(entry),
                "backup-7: no limit removes a complete backup that is needed"
            );
            removed.extend(is_removed.then_some(entry));
        }
        removed
    }

    /// Returns whether a restore or an accepted loss needs the backup, or one of its points.
    fn is_needed(&self, entry: &Entry) -> bool {
        entry.marks.is_held || self.needed.iter().any(|id| id.backup() == entry.id)
    }

    /// Checks that no backup in `remove` takes recovery points with it, unless the operator wants that.
    pub(crate) fn check(&self, entries: &[Entry]) -> Result<()> {
        let mut named = entries.iter().filter(|one| self.remove.contains(&one.id));
        match named.find(|one| one.chain().is_some() && !one.marks.is_damaged) {
            Some(base) if !self.with_points => Err(Error::HasPoints(base.id.clone())),
            _ => Ok(()),
        }
    }

    /// Returns whether a complete backup stays. `successors` are the later ones that can replace it.
    fn keeps(&self, entry: &Entry, successors: &[&BackupId], age: u64) -> bool {
        let is_replaced = match &self.verified {
            Some(verified) => successors.contains(&verified),
            None => !successors.is_empty(),
        };
        !is_replaced
            || self.is_needed(entry)
            || (self.keep.is_none() && self.keep_within.is_none())
            || self
                .keep
                .is_some_and(|keep| successors.len() < keep as usize)
            || self.keep_within.is_some_and(|within| age <= within)
    }
}
