//! Scans on a standalone node, one page at a time.
//!
//! A range within one routing group is read from one partition. Any other range is merged from all
//! partitions. The merge is parked between pages so that the next page can continue without seeking
//! again.
//!
//! # Invariants
//! - `scan-1` (23): a key that is present throughout a scan appears exactly once, in order. It is
//!   stored in one partition, and each page starts strictly after the last key of the previous
//!   page.
//! - `scan-2`: a page is a snapshot taken when the page was requested. A parked scan is resumed
//!   only if nothing was written since it began.

use ringwood_env::UnixMillis;

use crate::cursor::Position;
use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::node::NodeInner;
use crate::request::{Page, Scan};
use crate::scan::{Bounds, Merge, Projection, Range};
use crate::validate::ValidatedScan;

/// Reads one page. May wait for the disk.
pub(crate) fn read_page(
    shared: &NodeInner,
    namespace: &Namespace,
    scan: &Scan,
    now: UnixMillis,
) -> Result<Page, NodeError> {
    let ValidatedScan {
        bounds,
        range,
        at,
        len_max,
    } = ValidatedScan::new(shared, namespace, scan)?;
    if bounds.is_empty() {
        return Ok(Page::default());
    }
    let shown = match scan.keys_only {
        true => Projection::Keys,
        false => Projection::Entries,
    };
    let merge = resume(shared, namespace, bounds, at.as_ref(), shown, now)?;
    fill_page(shared, merge, scan.limit, len_max, range, now)
}

fn resume(
    shared: &NodeInner,
    namespace: &Namespace,
    bounds: Bounds,
    at: Option<&Position>,
    shown: Projection,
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
    shared: &NodeInner,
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
            let at = shared.parked.insert(merge, at, now);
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
