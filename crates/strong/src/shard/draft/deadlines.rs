//! Maintains a key's row in the *deadline index*, which lists the expiring keys by time. The leader's
//! *sweep* reads the rows that are due, and deletes the expired keys.
//!
//! A write that renews a TTL would delete one index row and add another. It keeps the old row instead, if
//! that is neither due nor later than the new expiry, and stores the distance (the *lead*) in the record.
//! The sweep moves such a row to the expiry time, but does not rewrite the record. The row thus has one of
//! two times.
//!
//! # Invariant
//! - `deadlines-1`: a key that expires has one index row, whose time is not later than its own. Only a
//!   majority's clock that runs backwards can break this, and reads then still delete the key on time.

use bytes::Bytes;
use ringwood_env::UnixMillis;

use crate::format::{Deadline, Effects, Expiring, Table};
use crate::model::Record;

/// The expiry of a stored key.
#[derive(Clone, Copy, Debug)]
pub(in crate::shard) struct Indexed {
    pub(in crate::shard) expires_at: UnixMillis,
    /// The time of the index row, until the sweep reaches it.
    pub(in crate::shard) first_due: UnixMillis,
}

impl Indexed {
    #[inline]
    pub(in crate::shard) fn of(record: &Record) -> Option<Self> {
        let expires_at = record.expires_at?;
        Some(Self {
            expires_at,
            first_due: expires_at.saturating_sub(record.index_lead.into()),
        })
    }

    /// Returns the times that the index row can have.
    pub(in crate::shard) fn row_times(self) -> impl Iterator<Item = UnixMillis> {
        (self.first_due < self.expires_at)
            .then_some(self.first_due)
            .into_iter()
            .chain([self.expires_at])
    }

    /// Returns the lead with which `new` can keep the index row.
    fn lead_for(self, new: &Record, keep_after: UnixMillis) -> Option<u32> {
        let time = new.expires_at?;
        let lead = time.checked_sub(self.first_due)?.try_into().ok()?;
        let is_unswept = self.first_due > keep_after;
        // The entry that ends a lease has room for only one deadline of each key.
        ((time == self.expires_at || is_unswept) && (lead == 0 || new.lease.is_none()))
            .then_some(lead)
    }
}

/// INVARIANT deadlines-1: updates the index for a write or a delete of `key`, and sets the lead of `new`.
/// `keep_after` is the latest time that a sweep may have reached.
#[inline]
pub(in crate::shard) fn move_deadline(
    effects: &mut Effects,
    key: &Bytes,
    old: Option<Indexed>,
    new: Option<&mut Record>,
    keep_after: UnixMillis,
) {
    let new_time = new.as_ref().and_then(|new| new.expires_at);
    if let Some(new) = new {
        let lead = old.and_then(|old| old.lead_for(new, keep_after));
        new.index_lead = lead.unwrap_or(0);
        if lead.is_some() {
            return;
        }
    }
    let row_key = |time| {
        Deadline {
            time,
            kind: Expiring::Key,
            key: key.clone(),
        }
        .row_key()
    };
    if let Some(old) = old {
        for time in old.row_times().filter(|&time| Some(time) != new_time) {
            effects.delete_row(Table::Deadlines, row_key(time));
        }
    }
    if let Some(time) = new_time {
        effects.put_row(Table::Deadlines, row_key(time), Bytes::new());
    }
}
