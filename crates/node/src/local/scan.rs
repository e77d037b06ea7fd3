//! Lists a range of a namespace, page by page.
//!
//! Where the range lies in one routing group, one partition is visited, else all of them.
//!
//! # Invariants
//! - `scan-1` (23): a key that is present throughout a scan appears exactly once, in order: it lives
//!   in one partition, and each page goes on strictly behind the last key of the one before.
//! - `scan-2`: a page shows one moment, and that is when it was asked for, whatever was kept for it:
//!   a warm scan goes on only where nothing was written since it began.

use ringwood_env::UnixMillis;

use crate::cursor::Position;
use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::node::Shared;
use crate::request::{Page, Scan};
use crate::scan::{Bounds, Merge, Range, Shown};

/// What a scan asks for.
#[derive(Debug)]
pub(crate) struct Checked {
    pub(crate) bounds: Bounds,
    /// Hash of the scan's bounds and direction.
    pub(crate) range: u64,
    /// Where the page before ended.
    pub(crate) at: Option<Position>,
    /// Bytes of keys and values at which the page ends.
    pub(crate) len_max: usize,
}

impl Checked {
    /// # Errors
    /// What is wrong with the scan.
    pub(crate) fn new(
        shared: &Shared,
        namespace: &Namespace,
        scan: &Scan,
    ) -> Result<Self, NodeError> {
        namespace.check_alive()?;
        shared.limits.check_page(scan.limit)?;
        let bounds = Bounds::of(scan)?;
        let range = bounds.fingerprint();
        let secret = &shared.identity.secret;
        let at = |cursor| Position::decode(cursor, secret, namespace.id(), range);
        let len_max = shared.limits.page_len_max;
        Ok(Self {
            bounds,
            range,
            at: scan.cursor.as_deref().map(at).transpose()?,
            len_max: scan.len_max.map_or(len_max, |len| len.min(len_max)),
        })
    }
}

/// Answers a scan. May wait for the disk.
pub(crate) fn answer(
    shared: &Shared,
    namespace: &Namespace,
    scan: &Scan,
    now: UnixMillis,
) -> Result<Page, NodeError> {
    let Checked {
        bounds,
        range,
        at,
        len_max,
    } = Checked::new(shared, namespace, scan)?;
    if bounds.is_empty() {
        return Ok(Page::default());
    }
    let shown = match scan.keys_only {
        true => Shown::Keys,
        false => Shown::Entries,
    };
    let merge = resume(shared, namespace, bounds, at.as_ref(), shown, now)?;
    fill_page(shared, merge, scan.limit, len_max, range, now)
}

fn resume(
    shared: &Shared,
    namespace: &Namespace,
    bounds: Bounds,
    at: Option<&Position>,
    shown: Shown,
    now: UnixMillis,
) -> Result<Merge, NodeError> {
    // INVARIANT scan-2
    if let Some(at) = at
        && let Some(warm) = shared.parked.take(at, shown, now)
        && warm.is_current(&shared.store)
    {
        shared.counters.pages_warm.add(1);
        return Ok(warm);
    }
    shared.counters.pages_cold.add(1);
    let last = at.map(|at| &at.last[..]);
    let range = Range {
        namespace: namespace.id(),
        partitions: bounds.partitions(&shared.store, namespace),
        bounds,
        shown,
    };
    Merge::start(&shared.store, range, last, now)
}

fn fill_page(
    shared: &Shared,
    mut merge: Merge,
    limit: usize,
    len_max: usize,
    range: u64,
    now: UnixMillis,
) -> Result<Page, NodeError> {
    let mut entries = Vec::with_capacity(limit.min(1024));
    let mut len = 0;
    while entries.len() < limit && len < len_max {
        let Some(entry) = merge.next(&shared.store, now)? else {
            break;
        };
        len += entry.key.len() + entry.entry.as_ref().map_or(0, |entry| entry.value().len());
        entries.push(entry);
    }
    shared.counters.entries_listed.add(entries.len() as u64);
    let cursor = match entries.last() {
        Some(last) if merge.has_more() => {
            let at = Position {
                namespace: merge.namespace,
                range,
                warm: 0,
                last: last.key.to_vec(),
            };
            let at = shared.parked.park(merge, at, now);
            Some(at.encode(&shared.identity.secret))
        }
        _ => None,
    };
    Ok(Page {
        entries,
        cursor,
        context: None,
    })
}
