//! The deletion of overdue keys and idempotency records.
//!
//! The leader sweeps the deadline index when its first row is due. It also deletes an overdue key as
//! soon as a request reads it. The engine's own expiry is never used, because it would hide a key by
//! each node's clock.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::draft::{Draft, deletion_size};
use super::view::malformed;
use crate::format::{Deadline, Expiring, Table};
use crate::model::{DeleteCause, KeyRange};
use crate::program::Halt;

/// The maximum number of index rows that one sweep visits, including deleted ones.
const SWEEP_ROWS_MAX: usize = 1000;
/// All shards of a namespace may sweep in one turn of a lane. They share that maximum, down to this.
const SWEEP_ROWS_MIN: usize = 32;

/// Deletes those of `keys` that are overdue, or as many as fit into an entry.
pub(super) fn expire(draft: &mut Draft<'_>, keys: &[Bytes]) -> Result<(), Halt> {
    let mut keys_len = 0;
    for (earlier, key) in keys.iter().enumerate() {
        keys_len += key.len();
        if !has_room(draft, earlier, keys_len) {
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

/// Deletes the first overdue rows at or after the index row `from`. Returns the index row at which
/// the next sweep starts, or `None` if the index is exhausted.
pub(super) fn sweep(draft: &mut Draft<'_>, from: &Bytes) -> Result<Option<Bytes>, Halt> {
    let range = KeyRange {
        start: from.clone(),
        end: None,
    };
    let (mut due, mut next) = (Vec::new(), None);
    let (mut rows, mut keys_len) = (0, 0);
    let rows_max = SWEEP_ROWS_MIN.max(SWEEP_ROWS_MAX / draft.environment.sharding.count() as usize);
    draft
        .view
        .visit(Table::Deadlines, &range, false, |row_key, found| {
            let deadline =
                Deadline::of_row_key(row_key).ok_or_else(|| malformed(Table::Deadlines))?;
            keys_len += deadline.key.len();
            let is_full = rows == rows_max || !has_room(draft, rows, keys_len);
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
    for deadline in due {
        match deadline.kind {
            Expiring::Key => match draft.get(&deadline.key)? {
                Some(record) if record.expires_at == Some(deadline.time) => {
                    draft.delete(&deadline.key, (&record).into(), DeleteCause::Expired)?;
                }
                // Clearing the shard has left this row behind.
                _ => (draft.changes.effects).delete_row(Table::Deadlines, deadline.row_key()),
            },
            Expiring::Request => {
                let effects = &mut draft.changes.effects;
                effects.delete_row(Table::Deadlines, deadline.row_key());
                effects.delete_row(Table::Requests, deadline.key);
            }
        }
    }
    Ok(next)
}

/// Returns whether an entry can delete one more key after `earlier` keys. `keys_len` includes it.
const fn has_room(draft: &Draft<'_>, earlier: usize, keys_len: usize) -> bool {
    earlier == 0 || deletion_size(earlier + 1, keys_len) <= draft.environment.entry_len_max
}
