//! Hides the keys that have expired only by an unconfirmed time, without deleting them.
//!
//! A single node that starts far ahead of its last write cannot tell a long downtime from a wrong clock
//! ([`Now::presumed_ms`]). A key from an earlier run that has expired in that span is *hidden*: requests
//! treat it as missing, but no entry deletes it for its expiry. It is visible again if the clock is
//! corrected. A key of the present run got its expiry time from the same clock, so it expires as usual.
//!
//! A request that replaces or deletes a hidden key removes it, so that the key cannot return.

use std::mem;

use bytes::Bytes;
use ringwood_env::UnixMillis;

use super::{Draft, Environment};
use crate::model::{DeleteCause, Now, Record, Revision};
use crate::program::Halt;

/// The keys that a leader must not delete for their expiry.
#[derive(Clone, Copy, Debug)]
pub(in crate::shard) struct Protected {
    /// A key that expires after this time is protected.
    confirmed: UnixMillis,
    /// The revision at which the leader began. No later key is protected.
    began: Revision,
}

impl Protected {
    /// Returns `None` if the time is confirmed.
    #[inline]
    pub(in crate::shard) fn of(now: Now, began: Revision) -> Option<Self> {
        let confirmed = now.confirmed();
        (now.presumed_ms > 0).then_some(Self { confirmed, began })
    }

    /// Returns whether a stored record is hidden at the time `now`.
    pub(in crate::shard) fn hides(self, record: &Record, now: UnixMillis) -> bool {
        record.revision <= self.began
            && record.is_overdue(now)
            && !record.is_overdue(self.confirmed)
    }
}

impl Environment {
    /// Returns whether a stored record is hidden.
    #[inline]
    pub(in crate::shard) fn hides(&self, record: &Record) -> bool {
        (self.protected).is_some_and(|protected| protected.hides(record, self.now))
    }
}

impl Draft<'_> {
    /// Runs `body` with the hidden keys visible. Work that deletes keys or maintains their rows needs them.
    pub(in crate::shard) fn with_hidden<T>(&mut self, body: impl FnOnce(&mut Self) -> T) -> T {
        if self.environment.protected.is_none() {
            return body(self);
        }
        self.kept = None;
        let before = mem::replace(&mut self.shows_hidden, true);
        let result = body(self);
        self.shows_hidden = before;
        self.kept = None;
        result
    }

    /// Like [`get`](Self::get), but also returns a hidden key.
    pub(in crate::shard) fn get_stored(&mut self, key: &Bytes) -> Result<Option<Record>, Halt> {
        self.with_hidden(|draft| draft.get(key))
    }

    /// Deletes `key` if it is hidden.
    #[inline]
    pub(in crate::shard) fn delete_hidden(&mut self, key: &Bytes) -> Result<(), Halt> {
        if self.environment.protected.is_some()
            && self.written(key).is_none()
            && let Some(record) = self.get_stored(key)?
            && self.environment.hides(&record)
        {
            self.delete(key, (&record).into(), DeleteCause::Expired)?;
        }
        Ok(())
    }
}
