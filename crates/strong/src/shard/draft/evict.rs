//! One step of an [`Eviction`] on a shard.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::{Draft, deletion_size};
use crate::format::Table;
use crate::model::{DeleteCause, KeyRange};
use crate::program::{Eviction, Halt};

/// The maximum number of rows that one step visits, including deleted ones.
const STEP_ROWS_MAX: usize = 1000;

impl Draft<'_> {
    /// Moves the hand over some keys, and returns how many it has deleted.
    pub(super) fn evict(&mut self, hand: &mut Eviction) -> Result<u64, Halt> {
        let range = KeyRange {
            start: hand.from.clone(),
            end: None,
        };
        let (mut candidates, mut next) = (Vec::new(), None);
        let (mut rows, mut keys_len) = (0, 0);
        self.view.visit(Table::Keys, &range, false, |key, found| {
            (rows, keys_len) = (rows + 1, keys_len + key.len());
            let is_full = deletion_size(rows, keys_len) > self.environment.entry_len_max / 2;
            if rows > STEP_ROWS_MAX || (rows > 1 && is_full) {
                next = Some(Bytes::copy_from_slice(key));
                return Ok(ControlFlow::Break(()));
            }
            // A key with a lease may be a lock. The chunks of a large value are not in the shard.
            if let Some(record) = found.record(|_| Bytes::new())?
                && record.lease.is_none()
                && !record.is_manifest()
            {
                hand.observe(record.revision);
                candidates.push((Bytes::copy_from_slice(key), record.revision));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        // The size depends on every entry.
        self.view.observe(self.environment.last);
        let mut deleted = 0;
        for (key, revision) in candidates {
            let bytes = self.view.usage.bytes + self.tally.usage.bytes;
            if u64::try_from(bytes).unwrap_or(0) <= hand.bytes_max {
                next = Some(key);
                break;
            }
            if hand.pass(revision, self.environment.last)
                && let Some(record) = self.get(&key)?
            {
                self.delete(&key, (&record).into(), DeleteCause::Requested)?;
                deleted += 1;
            }
        }
        hand.advance(next);
        Ok(deleted)
    }
}
