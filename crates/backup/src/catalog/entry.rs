//! One backup as the catalog lists it.

use std::ops::Range;

use ringwood_env::UnixMillis;

use crate::error::{Error, Result};
use crate::id::{BackupId, ClusterTag};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::layout;
use crate::manifest::{Manifest, Origin, Plan};

/// One backup in a target.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The id.
    pub id: BackupId,
    /// The state, with the documents that could be read.
    pub state: State,
    /// The marks that jobs have left on it.
    pub marks: Marks,
}

/// The state of a backup.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all backups are complete")]
pub enum State {
    /// The backup has been committed.
    Complete(Plan, Manifest),
    /// The backup is running or was interrupted.
    Incomplete(Plan),
    /// The plan or the manifest is corrupt, has a newer format, or needs a key that this node lacks.
    Unreadable(Error),
}

impl Entry {
    /// Returns the plan, unless the backup is unreadable.
    #[must_use]
    pub fn plan(&self) -> Option<&Plan> {
        match &self.state {
            State::Complete(plan, _) | State::Incomplete(plan) => Some(plan),
            State::Unreadable(_) => None,
        }
    }

    /// Returns the id of the key that encrypts the backup, if it is known to have one.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        match &self.state {
            State::Unreadable(Error::MissingKey { key, .. }) => Some(key),
            _ => self.plan()?.key.as_deref(),
        }
    }

    /// Returns the plan of a complete backup that is the base of recovery points.
    pub(crate) fn chain(&self) -> Option<&Plan> {
        self.origin()
            .and(self.plan())
            .filter(|plan| plan.has_points)
    }

    /// Returns the origin of a complete backup.
    pub(crate) fn origin(&self) -> Option<&Origin> {
        match &self.state {
            State::Complete(_, manifest) => Some(&manifest.origin),
            _ => None,
        }
    }

    /// Returns the cluster and the series of a complete backup.
    pub(crate) fn series(&self) -> Option<(&ClusterTag, Option<&BackupId>)> {
        Some((&self.plan()?.cluster, self.origin()?.series.as_ref()))
    }

    pub(crate) fn into_complete(self) -> Result<(Plan, Manifest)> {
        match self.state {
            State::Complete(plan, manifest) => Ok((plan, manifest)),
            State::Incomplete(_) => Err(Error::Incomplete(self.id)),
            State::Unreadable(error) => Err(error),
        }
    }
}

/// The marks of one backup.
#[derive(Clone, Debug, Default)]
pub struct Marks {
    /// A job has found one of its objects missing or corrupt.
    pub is_damaged: bool,
    /// A running or unfinished restore of some cluster needs it.
    pub is_held: bool,
    /// The times of its recovery points that are damaged.
    pub(crate) gaps: Vec<Range<UnixMillis>>,
}

impl Marks {
    /// Finds the marks of a backup in the sorted names of the catalog.
    pub(crate) fn of(id: &BackupId, names: &[String]) -> Self {
        let has = |prefix: String| {
            let first = names.get(names.partition_point(|name| *name < prefix));
            first.is_some_and(|name| name.starts_with(&prefix))
        };
        let prefix = layout::gap_prefix(id);
        let gaps = names[names.partition_point(|name| *name < prefix)..].iter();
        let gaps = gaps.take_while(|name| name.starts_with(&prefix));
        Self {
            gaps: gaps.filter_map(|name| layout::gap(name)).collect(),
            is_damaged: has(layout::damage_mark(id)),
            is_held: has(layout::hold_prefix(id)) && !is_injected(InjectedBug::HoldIgnored),
        }
    }

    /// Returns whether no mark says that this backup, or this point of it, is damaged.
    pub(crate) fn allows(&self, id: &BackupId) -> bool {
        let is_in_gap = |time| self.gaps.iter().any(|gap| gap.contains(&time));
        !self.is_damaged && !id.point_time().is_some_and(is_in_gap)
    }
}
