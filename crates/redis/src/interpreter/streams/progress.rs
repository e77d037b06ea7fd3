//! [`Progress`]: the number of entries that a group has read, and its lag.
//!
//! Both numbers count all entries that were ever added. They are unknown where deletions leave the
//! position of an id among those entries open. The cases are those of Valkey.

use super::OpenStream;
use crate::collection::stream::{Group, State, StreamId};
use crate::interpreter::db::Outcome;

/// The facts about a stream that place an id among its entries.
pub(super) struct Progress {
    state: State,
    len: u64,
    first_id: StreamId,
}

impl Progress {
    pub(super) fn of(stream: &mut OpenStream<'_>) -> Outcome<Self> {
        Ok(Self {
            state: stream.state()?,
            len: stream.len(),
            first_id: stream.first_id()?,
        })
    }

    /// Moves `group` to `id`, which is the first entry that it has not read.
    pub(super) fn advance(&self, group: &mut Group, id: StreamId) {
        group.entries_read = match self.counter(group) {
            Some(read) if group.last_id >= self.first_id => Some(read.saturating_add(1)),
            _ => self.added_up_to(id),
        };
        group.last_id = id;
    }

    /// Returns the number of entries that `group` has not read. A wrong `ENTRIESREAD` can make it
    /// negative.
    pub(super) fn lag(&self, group: &Group) -> Option<i64> {
        if self.state.entries_added == 0 {
            return Some(0);
        }
        let read = self
            .counter(group)
            .or_else(|| self.added_up_to(group.last_id))?;
        Some(self.state.entries_added.wrapping_sub(read).cast_signed())
    }

    /// Returns the counter of `group`, unless an entry ahead of the group may have been deleted.
    fn counter(&self, group: &Group) -> Option<u64> {
        let deleted = self.state.max_deleted_id;
        let is_reliable = self.len == 0 || deleted == StreamId::ZERO || deleted < group.last_id;
        group.entries_read.filter(|_| is_reliable)
    }

    /// Returns the number of entries that were ever added with `id` or a lower one.
    fn added_up_to(&self, id: StreamId) -> Option<u64> {
        let State {
            last_id,
            max_deleted_id,
            entries_added,
        } = self.state;
        if self.len == 0 {
            return (id <= last_id).then_some(entries_added);
        }
        if id != StreamId::ZERO && id < max_deleted_id {
            return None;
        }
        if id == last_id {
            return Some(entries_added);
        }
        let removed = entries_added.saturating_sub(self.len);
        (id <= self.first_id && max_deleted_id < self.first_id)
            .then(|| removed + u64::from(id == self.first_id))
    }
}
