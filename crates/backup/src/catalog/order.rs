//! The order of the backups in a target, which one wrong clock must not upset.
//!
//! The numbers of their jobs order the backups of one series. A rescue has no such number, and neither does a
//! recovery point relative to a backup, so only their dates order those. Where the dates are in doubt, no
//! backup replaces another one, and an operator must name the one to restore.

use std::collections::BTreeMap;

use ringwood_env::UnixMillis;

use super::Entry;
use crate::error::{Error, Result};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::manifest::Plan;

/// How far a date may lie ahead of the clock: an hour, the largest jump that a node trusts by default.
const LEAD_MS_MAX: u64 = 3_600_000;

/// Checks that the backup or point that was found as the latest does not owe that place to a wrong clock.
///
/// # Errors
/// [`Error::DatedAhead`] if its date is far ahead of `now`.
pub fn check_not_ahead(plan: &Plan, now: UnixMillis) -> Result<()> {
    match is_far_ahead(plan.started_at, now) {
        true => Err(Error::DatedAhead(plan.id.clone())),
        false => Ok(()),
    }
}

/// Returns whether a backup or a point of this `time` was taken by a clock that was far ahead.
///
/// It then lacks the keys that had expired only by that clock. They have not changed since, so nothing
/// that builds on it would add them.
pub(crate) const fn is_far_ahead(time: UnixMillis, now: UnixMillis) -> bool {
    time > now.saturating_add(LEAD_MS_MAX)
}

/// Returns whether the jobs or the dates confirm that `later` is the newer one of two sorted backups of a series.
pub(crate) fn is_known_to_follow(later: &Entry, earlier: &Entry) -> bool {
    (job_number(later).is_some() && job_number(earlier).is_some()) || date(later) >= date(earlier)
}

/// Checks that none of the `earlier` backups may be newer than the one that sorts last.
pub(super) fn check_is_latest(last: &Entry, earlier: &[Entry]) -> Result<()> {
    let is_rival = |one: &&Entry| one.series() == last.series() && !is_known_to_follow(last, one);
    match earlier.iter().rfind(is_rival) {
        Some(rival) => Err(Error::UncertainOrder(last.id.clone(), rival.id.clone())),
        None => Ok(()),
    }
}

/// Sorts backups, oldest first.
///
/// Only their times relate the backups of different series. A clock can be wrong, however, so the
/// backups of each series then exchange places until they are in the order of their jobs.
pub(super) fn sort(mut entries: Vec<Entry>) -> Vec<Entry> {
    entries.sort_by(|one, other| date(one).cmp(&date(other)));
    let job = |at: &usize| {
        job_number(&entries[*at]).filter(|_| !is_injected(InjectedBug::OrderedByClock))
    };
    let mut by_series = BTreeMap::<_, Vec<usize>>::new();
    for at in (0..entries.len()).filter(|at| job(at).is_some()) {
        by_series.entry(entries[at].series()).or_default().push(at);
    }
    let mut places = Vec::from_iter(0..entries.len());
    for by_time in by_series.into_values() {
        let mut by_job = by_time.clone();
        by_job.sort_by_key(job);
        for (from, to) in by_job.into_iter().zip(by_time) {
            places[from] = to;
        }
    }
    BTreeMap::from_iter(places.into_iter().zip(entries))
        .into_values()
        .collect()
}

fn job_number(entry: &Entry) -> Option<u64> {
    entry.origin()?.job
}

/// Returns the start of a backup by its own clock. The id has the second, and the plan has the exact time.
fn date(entry: &Entry) -> (&str, Option<UnixMillis>) {
    (entry.id.second(), entry.plan().map(|plan| plan.started_at))
}
