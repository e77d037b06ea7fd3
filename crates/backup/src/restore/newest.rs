//! Checks that a restore without an id does not pass over a newer backup or recovery point.
//!
//! The selection takes the newest state that can be restored. If a newer one is incomplete or damaged, the
//! operator expects that state, and must choose the older one by its id.

use ringwood_env::UnixMillis;

use crate::catalog::{self, Entry, State, points};
use crate::error::{Error, Result};
use crate::id::BackupId;
use crate::layout;
use crate::manifest::Plan;
use crate::store::{self, Store};

/// Checks that the target has no unusable backup or point between the cut of `selected` and `until`.
///
/// # Errors
/// [`Error::NewerUnusable`], or the errors of the store.
pub async fn check_is_newest(store: &impl Store, selected: &Plan, until: UnixMillis) -> Result<()> {
    let names = store::list(store, layout::CATALOG).await?;
    // The latest backups may all be from after `until`.
    let count = match until {
        UnixMillis::MAX => catalog::RECENT,
        _ => usize::MAX,
    };
    let entries = catalog::read_entries(store, &names, count).await?;
    let checks = entries.iter().rev();
    let checks = Vec::from_iter(checks.map(|entry| check_entry(store, entry, selected, until)));
    store::run_all(checks).await.map(drop)
}

async fn check_entry(
    store: &impl Store,
    entry: &Entry,
    selected: &Plan,
    until: UnixMillis,
) -> Result<()> {
    let is_newer = |time: UnixMillis| selected.started_at < time && time <= until;
    let newer_point = async || {
        let ids = points::list(store, &entry.id).await?;
        let last = ids.into_iter().rfind(|id| id.point_time() <= Some(until));
        Result::<_>::Ok(last.filter(|id| id.point_time().is_some_and(is_newer)))
    };
    let marks = &entry.marks;
    let why = match &entry.state {
        State::Incomplete(plan) if is_newer(plan.started_at) && !succeeds(plan, &selected.id) => {
            Some("is incomplete: it is still running, was interrupted or has lost its manifest")
        }
        // Points begin only after the commit of their base.
        State::Incomplete(plan) if plan.has_points => {
            (newer_point().await?).map(|_| "has lost its manifest, which its recovery points need")
        }
        State::Unreadable(error) if error.is_damage() => {
            (newer_point().await?).map(|_| "is unreadable, and so are its recovery points")
        }
        State::Complete(plan, _)
            if plan.has_points && (marks.is_damaged || !marks.gaps.is_empty()) =>
        {
            // A record that is missing has left only its mark.
            let is_damaged = marks.gaps.iter().any(|gap| is_newer(gap.start))
                || newer_point().await?.is_some_and(|id| !marks.allows(&id));
            is_damaged.then_some("has recovery points that are marked as damaged")
        }
        _ => None,
    };
    why.map_or(Ok(()), |why| {
        Err(Error::NewerUnusable {
            newer: entry.id.clone(),
            why,
            older: selected.id.clone(),
        })
    })
}

/// Returns whether `plan` is the next base of the chain that has `point`. The points continue while that
/// base is taken, so it holds no state that they lack.
fn succeeds(plan: &Plan, point: &BackupId) -> bool {
    let builds_on = plan.base_point.as_ref().map(BackupId::backup);
    plan.has_points && point.point_time().is_some() && builds_on == Some(point.backup())
}
