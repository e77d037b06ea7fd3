//! Deletes a key range, or the keys of a lease, when the deletion is too large for one log entry.
//!
//! An etcd client can delete a million keys with one request, and expects that to be atomic. Listing them all
//! would take unbounded memory, so the deletion is *deferred*:
//!
//! 1. The evaluation of the request only counts the keys, and notes the range or the lease in its *draft*,
//!    the set of changes that are not logged yet.
//! 2. The leader [stages](crate::shard::staging) the write: it commits the note, and makes other requests
//!    wait.
//! 3. Each following entry deletes the next keys (`delete_next`), until none are left.
//! 4. The other writes of the request are logged last.
//!
//! The request's other operations are thus evaluated while the keys still exist, and must not depend on them.
//! A transaction that deletes such a range and then reads or writes a key in it is refused.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::{Draft, Footprint, deletion_size};
use crate::format::{Deletion, LeaseRow, Table, lease_key, lease_member_key};
use crate::model::{DeleteCause, Error, KeyRange, LeaseId, limits};
use crate::program::Halt;

/// One entry of a deletion passes over at most this many keys, and ends at this many bytes.
const ENTRY_KEYS: usize = 512;
const ENTRY_LEN: usize = 1 << 20;

impl Draft<'_> {
    /// Returns whether this is the only operation of a request, in a shard that serves etcd's clients.
    pub(in crate::shard) const fn may_defer(&self) -> bool {
        self.environment.last_change.is_some() && !self.must_fit
    }

    /// Returns whether the entry of this draft can also delete `keys` and keep their values.
    pub(in crate::shard) fn has_room_for(&self, keys: &[(Bytes, Footprint)]) -> bool {
        let used = self.tally.len + self.tally.replaced_len;
        let needed: usize = keys.iter().map(|(key, found)| len_of(key, found)).sum();
        let len_max = self.environment.entry_len_max;
        keys.is_empty() || used == 0 && keys.len() == 1 || used + needed <= len_max - len_max / 8
    }

    /// Returns whether one entry can end a lease with this `row`, if it need not keep the values.
    pub(in crate::shard) fn fits_one_entry(&self, row: LeaseRow) -> bool {
        let size = |n: u64| usize::try_from(n).unwrap_or(usize::MAX >> 8);
        size(row.keys) <= limits::LEASE_KEYS_MAX
            && deletion_size(size(row.keys), size(row.keys_len)) <= self.environment.entry_len_max
    }

    /// Defers the deletion of the keys in `range`, and returns their number.
    pub(in crate::shard) fn defer_range(&mut self, range: &KeyRange) -> Result<u64, Halt> {
        let mut keys = 0;
        self.view.visit_at(None, range, false, &mut |_, seen| {
            keys += u64::from(seen.exists());
            Ok(ControlFlow::Continue(()))
        })?;
        self.defer(Deletion::Range {
            range: range.clone(),
        });
        Ok(keys)
    }

    pub(in crate::shard) fn defer(&mut self, deletion: Deletion) {
        if self.environment.needs_locks {
            self.locks.lock_shard();
        }
        self.tally.is_write = true;
        self.changes.deferred.push(deletion);
    }

    /// Refuses a step that would have to see the deferred deletion of a key in `range`.
    #[inline]
    pub(in crate::shard) fn check_not_deferred(&self, range: &KeyRange) -> Result<(), Error> {
        match self.deferred_ranges().any(|other| other.overlaps(range)) {
            true => Err(dependent()),
            false => Ok(()),
        }
    }

    /// Refuses a draft that has written a deferred key, or the row of a lease that has one.
    #[cold]
    pub(super) fn check_writes_not_deferred(&self) -> Result<(), Halt> {
        for range in self.deferred_ranges() {
            let mut written = self.writes.keys.range::<[u8], _>(range.bounds());
            if written.next().is_some() {
                return Err(dependent().into());
            }
            for &lease in self.writes.leases.keys() {
                let members = members_in(lease, range);
                self.view
                    .visit(Table::LeaseKeys, &members, false, |_, found| {
                        match found.is_deleted() {
                            true => Ok(ControlFlow::Continue(())),
                            false => Err(dependent().into()),
                        }
                    })?;
            }
        }
        Ok(())
    }

    /// Deletes the first keys of `deletion`, and returns the rest of it.
    pub(in crate::shard) fn delete_next(
        &mut self,
        deletion: &Deletion,
    ) -> Result<Option<Deletion>, Halt> {
        let len_max = ENTRY_LEN.min(self.environment.entry_len_max / 2);
        let (keys, mut next) = self.next_keys(deletion, len_max)?;
        let cause = match deletion {
            Deletion::Range { .. } => DeleteCause::Requested,
            Deletion::Lease { .. } => DeleteCause::LeaseEnded,
        };
        let mut len = 0;
        for key in keys {
            let record = self.get_stored(&key)?;
            let Some(record) = record.filter(|record| deletion.covers(&key, record)) else {
                continue;
            };
            let footprint = Footprint::from(&record);
            len += len_of(&key, &footprint);
            if len > len_max && self.is_write() {
                next = Some(key);
                break;
            }
            self.delete(&key, footprint, cause)?;
        }
        Ok(next.map(|start| match deletion {
            Deletion::Range { range } => Deletion::Range {
                range: KeyRange {
                    start,
                    end: range.end.clone(),
                },
            },
            &Deletion::Lease { lease, .. } => Deletion::Lease { lease, from: start },
        }))
    }

    /// Returns the first keys of `deletion`, and the key at which it continues.
    fn next_keys(
        &self,
        deletion: &Deletion,
        len_max: usize,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), Halt> {
        let mut keys = Vec::new();
        let mut next = None;
        let mut visited = 0;
        let mut len = 0;
        let mut visit = |key: &[u8], exists: bool| {
            if visited == ENTRY_KEYS || len > len_max {
                next = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            visited += 1;
            if exists {
                len += key.len();
                keys.push(Bytes::copy_from_slice(key));
            }
            ControlFlow::Continue(())
        };
        match deletion {
            Deletion::Range { range } => {
                self.view.visit_at(None, range, false, &mut |key, seen| {
                    Ok(visit(key, seen.exists()))
                })?;
            }
            Deletion::Lease { lease, from } => {
                let rest = KeyRange {
                    start: from.clone(),
                    end: None,
                };
                let members = members_in(*lease, &rest);
                self.view
                    .visit(Table::LeaseKeys, &members, false, |row_key, found| {
                        Ok(visit(&row_key[size_of::<LeaseId>()..], !found.is_deleted()))
                    })?;
            }
        }
        Ok((keys, next))
    }

    fn deferred_ranges(&self) -> impl Iterator<Item = &KeyRange> {
        self.changes.deferred.iter().filter_map(|one| match one {
            Deletion::Range { range } => Some(range),
            Deletion::Lease { .. } => None,
        })
    }
}

/// Returns an upper bound on the bytes that the deletion of `key` and its past version add to an entry.
fn len_of(key: &[u8], footprint: &Footprint) -> usize {
    deletion_size(1, key.len()) + 2 * key.len() + footprint.past_len()
}

/// Returns the rows of the keys of `lease` that are in `range`.
fn members_in(lease: LeaseId, range: &KeyRange) -> KeyRange {
    KeyRange {
        start: lease_member_key(lease, &range.start),
        end: match &range.end {
            Some(end) => Some(lease_member_key(lease, end)),
            None => KeyRange::prefix(lease_key(lease)).end,
        },
    }
}

fn dependent() -> Error {
    Error::invalid(
        "a delete that exceeds one log entry cannot share its keys or their leases with the other \
         operations of a transaction; send it as a request of its own",
    )
}
