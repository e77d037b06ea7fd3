//! A shard's part in an [eviction](crate::cache), which keeps a cache namespace within its quota.
//!
//! The namespace's evictor sends two requests. A *census* returns the shard's size and, if asked, a
//! page of its keys with the times of their latest use. The second request deletes the keys that
//! the evictor has chosen (*victims*), unless they have been used or written since.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::{Draft, Footprint, deletion_size, usage_change};
use crate::cache::{Candidate, Census, Query};
use crate::format::Table;
use crate::model::{DeleteCause, KeyRange, large_value_len};
use crate::program::{Halt, ROW_WORK};
use crate::shard::view::Found;

/// A page ends after this many rows, including deleted ones, or after this many bytes of keys.
const PAGE_ROWS_MAX: usize = 1000;
const PAGE_LEN_MAX: usize = 256 << 10;

impl Draft<'_> {
    /// Notes that a client has read `key`.
    #[inline]
    pub(in crate::shard) fn touch(&self, key: &[u8]) {
        (self.environment.recency).touch_at(key, self.environment.ttl_start);
    }

    /// Returns a lower bound on the milliseconds since the latest use of `key`.
    pub(super) fn idle_ms(&self, key: &Bytes) -> u64 {
        if self.writes.keys.contains_key(key) {
            return 0;
        }
        (self.environment.recency).idle_ms(key, self.environment.ttl_start)
    }

    /// Returns the size of the shard, and the details that `query` asks for.
    pub(super) fn census(&self, query: Query) -> Result<Census, Halt> {
        let (now, last) = (self.environment.ttl_start, self.environment.last);
        // The size depends on every entry.
        self.view.observe(last);
        let keys = self.view.usage.keys.try_into().unwrap_or(0);
        let mut census = Census {
            now,
            last,
            keys,
            bytes: self.view.usage.bytes.try_into().unwrap_or(0),
            is_warm: self.environment.recency.renew(now, keys),
            ..Census::default()
        };
        for key in &query.large_keys {
            self.view.spend(ROW_WORK)?;
            let manifest = self.view.record(key)?.filter(|one| one.is_manifest());
            census
                .large_lens
                .push(manifest.map_or(0, |one| large_value_len(&one.value)));
        }
        let Some(start) = query.start else {
            return Ok(census);
        };
        if start.is_empty() {
            census.timeline = self.environment.recency.timeline().clone();
        }
        let (range, mut rows, mut len) = (KeyRange { start, end: None }, 0, 0);
        self.view.visit(Table::Keys, &range, false, |key, found| {
            if rows == PAGE_ROWS_MAX || len >= PAGE_LEN_MAX {
                census.next = Some(Bytes::copy_from_slice(key));
                return Ok(ControlFlow::Break(()));
            }
            (rows, len) = (rows + 1, len + key.len());
            census.page.extend(self.candidate(key, found)?);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(census)
    }

    /// Deletes as many `victims` as fit into an entry, and returns their number.
    pub(super) fn evict(&mut self, victims: &[Candidate]) -> Result<u64, Halt> {
        self.is_eviction = true;
        let (mut deleted, mut keys_len) = (0, 0);
        for victim in victims {
            keys_len += victim.key.len();
            if deleted > 0 && deletion_size(deleted, keys_len) > self.environment.entry_len_max / 2
                || self.has_replaced_enough()
            {
                break;
            }
            // INVARIANT eviction-1: keep a victim that was read or written after the census, because the
            // evictor chose it from outdated information.
            if self.environment.recency.used_at(&victim.key) <= victim.used_at
                && let Some(record) = self.get_stored(&victim.key)?
                && record.revision == victim.revision
            {
                self.delete(&victim.key, (&record).into(), DeleteCause::Requested)?;
                deleted += 1;
            }
        }
        Ok(deleted as u64)
    }

    fn candidate(&self, key: &[u8], found: Found<'_>) -> Result<Option<Candidate>, Halt> {
        let mut stored_len = 0;
        let without_value = found.record(|value| {
            stored_len = value.len();
            Bytes::new()
        })?;
        let Some(record) = without_value else {
            return Ok(None);
        };
        let mut footprint = Footprint::from(&record);
        footprint.value_len += stored_len;
        let manifest = match record.is_manifest() {
            true => found.record(Bytes::copy_from_slice)?,
            false => None,
        };
        Ok(Some(Candidate {
            key: Bytes::copy_from_slice(key),
            revision: record.revision,
            used_at: self.environment.recency.used_at(key),
            len: usage_change(key, None, Some(footprint))
                .bytes
                .unsigned_abs(),
            chunks_len: manifest.map_or(0, |manifest| large_value_len(&manifest.value)),
            has_ttl: record.expires_at.is_some(),
            has_lease: record.lease.is_some(),
        }))
    }
}
