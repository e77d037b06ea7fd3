//! Deletes the keys and idempotency records that are *overdue*: expired, but not yet deleted by a
//! log entry.
//!
//! The *deadline index* lists them by expiry time. When its first row is due, the leader runs a
//! *sweep*, which deletes a bounded number of them. It also deletes an overdue key as soon as a
//! request reads it. The engine's own expiry is never used, because it would hide a key by each
//! node's clock.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;

use super::draft::{Draft, Indexed, deletion_size};
use super::view::malformed;
use crate::format::{Deadline, Expiring, Table};
use crate::model::{DeleteCause, KeyRange, Record};
use crate::program::Halt;

/// The maximum number of index rows that one sweep visits, including deleted ones.
const SWEEP_ROWS_MAX: usize = 1000;
/// That number for a sweep that need not keep up with new rows.
const SWEEP_ROWS: usize = 128;
/// All shards of a namespace may sweep in one turn of a lane. They share those numbers, down to this.
const SWEEP_ROWS_MIN: usize = 32;
/// The rate at which a namespace works off a backlog.
const ROWS_PER_MILLISECOND: usize = 25;

/// A statistic that outlasts terms and splits. No decision depends on it.
static EXPIRED_KEYS: AtomicU64 = AtomicU64::new(0);

/// Returns the number of expired keys whose deletion the leaders in this process have proposed.
#[must_use]
pub fn expired_keys() -> u64 {
    EXPIRED_KEYS.load(Relaxed)
}

/// Adds to [`expired_keys`].
pub(super) fn count(keys: u64) {
    if keys > 0 {
        EXPIRED_KEYS.fetch_add(keys, Relaxed);
    }
}

/// The extent of one sweep, and its distance from the next one during a backlog.
#[derive(Debug)]
pub(super) struct SweepPlan {
    /// The first index row.
    from: Bytes,
    rows: usize,
    /// The number of clients' new rows that later sweeps must still make up for.
    pub(super) still_added: usize,
    pub(super) pause: Duration,
}

impl SweepPlan {
    /// Plans a sweep that leaves most of the lane to requests. It also makes up for the `added` rows
    /// that clients have written during the backlog, so the index cannot outgrow the sweeps.
    pub(super) fn new(from: Bytes, added: usize, shards: usize) -> Self {
        let [rows, rows_max] =
            [SWEEP_ROWS, SWEEP_ROWS_MAX].map(|all| SWEEP_ROWS_MIN.max(all / shards));
        let (rows, extra_rows, millis) = match rows + added > rows_max && added >= rows {
            true => (rows_max, added.min(rows_max), 1),
            false => (rows + added, added, rows * shards / ROWS_PER_MILLISECOND),
        };
        Self {
            from,
            rows,
            still_added: added - extra_rows,
            pause: Duration::from_millis(millis as u64),
        }
    }
}

/// Deletes those of `keys` that are overdue, or as many as fit into an entry.
pub(super) fn expire(draft: &mut Draft<'_>, keys: &[Bytes]) -> Result<(), Halt> {
    let mut keys_len = 0;
    for (earlier, key) in keys.iter().enumerate() {
        keys_len += key.len();
        if !has_room(draft, earlier, keys_len) || draft.has_replaced_most() {
            break;
        }
        if let Some(record) = draft.get(key)?
            && record.is_overdue(draft.environment.now)
        {
            draft.delete(key, (&record).into(), DeleteCause::Expired)?;
        }
    }
    Ok(())
}

/// The result of a sweep.
#[derive(Debug)]
pub(super) struct Swept {
    /// The index row at which the next sweep starts, or `None` if the index is exhausted.
    pub(super) next: Option<Bytes>,
    /// Whether the sweep has passed the row of a key that is hidden until the time is confirmed.
    pub(super) has_skipped: bool,
}

/// Deletes the first overdue rows that `plan` covers.
pub(super) fn sweep(draft: &mut Draft<'_>, plan: &SweepPlan) -> Result<Swept, Halt> {
    let range = KeyRange {
        start: plan.from.clone(),
        end: None,
    };
    let (mut due, mut next) = (Vec::new(), None);
    let (mut rows, mut keys_len) = (0, 0);
    draft
        .view
        .visit(Table::Deadlines, &range, false, |row_key, found| {
            let deadline =
                Deadline::of_row_key(row_key).ok_or_else(|| malformed(Table::Deadlines))?;
            keys_len += deadline.key.len();
            let is_full = rows == plan.rows || !has_room(draft, rows, keys_len);
            if is_full || deadline.time > draft.environment.now {
                next = Some(Bytes::copy_from_slice(row_key));
                return Ok(ControlFlow::Break(()));
            }
            rows += 1;
            if !found.is_deleted() {
                due.push(deadline);
            }
            Ok(ControlFlow::Continue(()))
        })?;
    let mut has_skipped = false;
    for deadline in due {
        if draft.has_replaced_enough() {
            next = next.into_iter().chain([deadline.row_key()]).min();
            break;
        }
        match deadline.kind {
            Expiring::Key => {
                let record = draft.get_stored(&deadline.key)?;
                if record
                    .as_ref()
                    .is_some_and(|one| draft.environment.hides(one))
                {
                    has_skipped = true;
                    continue;
                }
                let moved = sweep_key(draft, deadline, record)?;
                next = next.into_iter().chain(moved).min();
            }
            Expiring::Request => {
                let effects = &mut draft.changes.effects;
                effects.delete_row(Table::Deadlines, deadline.row_key());
                effects.delete_row(Table::Requests, deadline.key);
            }
        }
    }
    Ok(Swept { next, has_skipped })
}

/// Deletes the due index row of a key, and the key if it is overdue. Returns the new row of a key that
/// expires later.
fn sweep_key(
    draft: &mut Draft<'_>,
    row: Deadline,
    record: Option<Record>,
) -> Result<Option<Bytes>, Halt> {
    let now = draft.environment.now;
    // Clearing the shard leaves rows behind. Their keys are missing, or have later rows.
    let indexed = record
        .as_ref()
        .and_then(Indexed::of)
        .filter(|one| one.first_due <= row.time);
    if let Some((record, indexed)) = record.zip(indexed)
        && record.is_overdue(now)
        && indexed.row_times().any(|time| time == row.time)
    {
        draft.delete(&row.key, (&record).into(), DeleteCause::Expired)?;
        return Ok(None);
    }
    draft
        .changes
        .effects
        .delete_row(Table::Deadlines, row.row_key());
    let Some(Indexed {
        expires_at: time, ..
    }) = indexed
    else {
        return Ok(None);
    };
    let moved = Deadline { time, ..row }.row_key();
    draft
        .changes
        .effects
        .put_row(Table::Deadlines, moved.clone(), Bytes::new());
    Ok(Some(moved))
}

/// Returns whether an entry can delete one more key after `earlier` keys. `keys_len` includes it.
const fn has_room(draft: &Draft<'_>, earlier: usize, keys_len: usize) -> bool {
    earlier == 0 || deletion_size(earlier + 1, keys_len) <= draft.environment.entry_len_max
}
