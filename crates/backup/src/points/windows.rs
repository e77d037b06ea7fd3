//! The periods that can be restored: listing them, finding the point for a time, and pruning by age.
//!
//! A chain that a later one has replaced is *closed* with a summary in the catalog. These functions
//! therefore list the points of only the newest chain, and of the one that they search.

use std::collections::BTreeSet;

use ringwood_env::UnixMillis;
use serde::{Deserialize, Serialize};

use crate::catalog::points::{last_until, list, read_summary, summarize};
use crate::catalog::{self, Entry, State};
use crate::error::{Error, Result};
use crate::id::{BackupId, ClusterTag};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::layout;
use crate::manifest::Plan;
use crate::manifest::point::{Span, Summary};
use crate::prune::{Pruned, Retention, can_replace};
use crate::store::{self, Store};

/// A period in which every time can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// The cluster that took the points.
    pub cluster: ClusterTag,
    /// Its [series](crate::Origin::series).
    pub series: Option<BackupId>,
    /// The first time.
    pub from: UnixMillis,
    /// The last time.
    pub until: UnixMillis,
    /// The bases of its points, oldest first.
    pub backups: Vec<BackupId>,
    /// The id of the key of the latest base, if that base is encrypted.
    pub key: Option<String>,
}

/// The leader's knowledge that nothing has changed since the newest point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmed {
    /// The newest point.
    pub point: BackupId,
    /// The time up to which it is current.
    pub until: UnixMillis,
}

/// A chain whose base is complete.
struct Listed<'a> {
    entry: &'a Entry,
    plan: &'a Plan,
    summary: Summary,
    is_closed: bool,
}

impl Listed<'_> {
    /// Returns the spans without the points that are known to be damaged.
    fn intact_spans(&self, live: Option<&Confirmed>) -> Vec<Span> {
        let mut spans = self.summary.spans.clone();
        if let Some((last, live)) = spans.last_mut().zip(live)
            && live.point.backup() == self.plan.id
        {
            last.until = last.until.max(live.until);
        }
        spans.retain(|_| !self.entry.marks.is_damaged);
        for gap in &self.entry.marks.gaps {
            let sides = |span: &Span| {
                let before = (span.from < gap.start).then(|| Span {
                    until: span.until.min(gap.start - 1),
                    ..*span
                });
                let after = (span.until >= gap.end).then_some(match span.from >= gap.end {
                    true => *span,
                    false => Span {
                        since: gap.end,
                        from: gap.end,
                        until: span.until,
                    },
                });
                before.into_iter().chain(after)
            };
            spans = spans.iter().flat_map(sides).collect();
        }
        spans
    }
}

async fn read_chain<'a>(store: &impl Store, entry: &'a Entry) -> Result<Option<Listed<'a>>> {
    let Some(plan) = entry.chain() else {
        return Ok(None);
    };
    let stored = match read_summary(store, plan).await {
        Err(error) if error.is_damage() => None,
        stored => stored?,
    };
    let is_closed = stored.is_some();
    let summary = match stored {
        Some(summary) => summary,
        None => summarize(store, plan, &list(store, &plan.id).await?).await?,
    };
    Ok(Some(Listed {
        entry,
        plan,
        summary,
        is_closed,
    }))
}

/// Returns the chains among `entries`, in their order.
async fn read_chains<'a>(store: &impl Store, entries: &'a [Entry]) -> Result<Vec<Listed<'a>>> {
    let reads = Vec::from_iter(entries.iter().map(|entry| read_chain(store, entry)));
    Ok(store::run_all(reads).await?.into_iter().flatten().collect())
}

/// Returns the windows of all clusters, ordered by cluster and time. A gap lies between two windows of
/// one cluster. Points whose key the store lacks are left out. A window ends with a stored point, so any
/// cluster can restore all its times.
///
/// # Errors
/// Fails if the store fails.
pub async fn windows(store: &impl Store) -> Result<Vec<Window>> {
    let entries = catalog::list(store).await?;
    Ok(join(&read_chains(store, &entries).await?, None))
}

fn join(chains: &[Listed<'_>], live: Option<&Confirmed>) -> Vec<Window> {
    let mut pieces = Vec::new();
    for chain in chains {
        pieces.extend(chain.intact_spans(live).into_iter().map(|one| (chain, one)));
    }
    pieces.sort_by_key(|(chain, span)| (chain.entry.series(), span.from));
    let mut windows = Vec::<Window>::new();
    for (Listed { entry, plan, .. }, span) in pieces {
        let continues = |last: &&mut Window| {
            entry.series() == Some((&last.cluster, last.series.as_ref()))
                && span.since <= last.until
        };
        if let Some(last) = windows.last_mut().filter(continues) {
            last.until = last.until.max(span.until);
            last.backups.push(plan.id.clone());
            last.backups.dedup();
            last.key.clone_from(&plan.key);
        } else {
            windows.push(Window {
                cluster: plan.cluster.clone(),
                series: entry.origin().and_then(|origin| origin.series.clone()),
                from: span.from,
                until: span.until,
                backups: vec![plan.id.clone()],
                key: plan.key.clone(),
            });
        }
    }
    windows
}

/// Returns the latest point that holds no write from after `time`. In a target without points, it
/// returns the latest such backup. The exact time at which a backup ended selects that backup in any
/// target, unless a point has later writes. `live` extends the newest window beyond its last record.
///
/// # Errors
/// [`Error::OutsideWindows`] if no window contains the time. [`Error::SeveralClusters`] if the target
/// has points of several clusters, unless those of `own` contain it. Otherwise the errors of
/// [`catalog::find`].
pub async fn find_at(
    store: &impl Store,
    time: UnixMillis,
    own: &ClusterTag,
    live: Option<&Confirmed>,
) -> Result<BackupId> {
    let mut entries = catalog::list(store).await?;
    let chains = read_chains(store, &entries).await?;
    let all = join(&chains, live);
    let mut found = Vec::new();
    for window in all
        .iter()
        .filter(|one| one.from <= time && time <= one.until)
    {
        for chain in chains.iter().rev() {
            let has_begun = chain.intact_spans(live).iter().any(|one| one.from <= time);
            let (base, marks) = (&chain.plan.id, &chain.entry.marks);
            if has_begun
                && window.backups.contains(base)
                && let Some(id) = last_until(store, base, marks, time).await?
            {
                found.push((chain.plan, id));
                break;
            }
        }
    }
    if let Some(plan) = backup_ending_at(&entries, time, own)
        && found.iter().all(|(other, id)| {
            other.cluster != plan.cluster || id.point_time() < Some(plan.started_at)
        })
    {
        return catalog::authenticated(store, plan, &plan.id).map(|()| plan.id.clone());
    }
    let series = BTreeSet::from_iter(all.iter().map(|one| (&one.cluster, &one.series)));
    let has_own = found.iter().any(|(plan, _)| plan.cluster == *own);
    found.retain(|(plan, _)| !has_own || plan.cluster == *own);
    match &found[..] {
        [] => {}
        [(plan, id)] if has_own || series.len() == 1 => {
            return catalog::authenticated(store, plan, id).map(|()| id.clone());
        }
        _ => {
            return Err(Error::SeveralClusters(
                found.into_iter().map(|one| one.1).collect(),
            ));
        }
    }
    let stored = join(&chains, None).into_iter();
    let stored = Vec::from_iter(stored.map(|one| (one.from, one.until)));
    let (has_windows, is_empty) = (!all.is_empty(), entries.is_empty());
    let limit = BackupId::new(time, 0);
    entries.retain(|entry| match &entry.state {
        State::Complete(_, manifest) => manifest.finished_at <= time,
        _ => entry.id.second() <= limit.second(),
    });
    // The time may be in a chain that this node cannot read.
    let latest = catalog::latest(entries).and_then(Entry::into_complete);
    match latest {
        Ok((plan, _)) if !has_windows => {
            catalog::authenticated(store, &plan, &plan.id).map(|()| plan.id.clone())
        }
        Err(error) if error.is_damage() || matches!(error, Error::MissingKey { .. }) => Err(error),
        Err(error) if is_empty || (!has_windows && error != Error::NoBackups) => Err(error),
        _ => Err(Error::OutsideWindows {
            time,
            windows: stored,
        }),
    }
}

/// Returns the whole backup that ended exactly at `time`, if it is one of `own` or all are of one cluster.
fn backup_ending_at<'a>(
    entries: &'a [Entry],
    time: UnixMillis,
    own: &ClusterTag,
) -> Option<&'a Plan> {
    let plans = || entries.iter().filter_map(Entry::plan);
    entries.iter().rev().find_map(|entry| match &entry.state {
        State::Complete(plan, manifest)
            if manifest.finished_at == time
                && plan.missing_partitions == 0
                && (plan.cluster == *own || plans().all(|one| one.cluster == plan.cluster)) =>
        {
            Some(plan)
        }
        _ => None,
    })
}

/// Removes the chains of the cluster `own` that no time of the last `keep_for` milliseconds needs, and
/// closes the others that have a successor. `needed` are backups or points that must stay, including the
/// backup of a running job. The objects of the target are listed only if a backup has been removed.
///
/// # Errors
/// The errors of [`prune`](crate::prune()). The call can be repeated.
pub async fn prune(
    store: &impl Store,
    own: &ClusterTag,
    keep_for: u64,
    needed: Vec<BackupId>,
    now: UnixMillis,
) -> Result<Pruned> {
    let names = store::list(store, layout::CATALOG).await?;
    let entries = catalog::read_entries(store, &names, usize::MAX).await?;
    let mut chains = read_chains(store, &entries).await?;
    chains.retain(|chain| chain.plan.cluster == *own);
    let mut retention = Retention {
        needed,
        ..Retention::default()
    };
    for (at, chain) in chains.iter().enumerate() {
        let later = Vec::from_iter(chains[at + 1..].iter().filter(|one| {
            one.entry.series() == chain.entry.series() && !one.summary.spans.is_empty()
        }));
        let Some(next) = later.first() else {
            continue;
        };
        // The last point serves all times up to the first point of the next chain, unless a gap follows.
        let until = chain.summary.spans.last().map_or(0, |span| span.until);
        let first = next.summary.spans[0];
        let end = match first.since <= until && !is_injected(InjectedBug::WindowStartPruned) {
            true => until.max(first.from.saturating_sub(1)),
            false => until,
        };
        // INVARIANT backup-7
        let replaces = |one: &&Listed<'_>| {
            can_replace(one.entry, chain.entry)
                && !one.intact_spans(None).is_empty()
                && !catalog::is_far_ahead(one.plan.started_at, now)
        };
        if end < now.saturating_sub(keep_for) && later.iter().any(replaces) {
            retention.expired.push(chain.plan.id.clone());
        }
        if !chain.is_closed {
            let name = layout::summary(&chain.plan.id);
            catalog::write(store, chain.plan, &name, &chain.summary).await?;
        }
    }
    let is_due =
        !retention.select(&entries, own, now).is_empty() || !catalog::remnants(&names).is_empty();
    match is_due {
        true => Box::pin(crate::prune::prune(store, &retention, own, now)).await,
        false => Ok(Pruned::default()),
    }
}
