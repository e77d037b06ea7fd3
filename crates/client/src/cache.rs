//! The client's cache of values, bounded in bytes.
//!
//! A write through this client must be visible to its next cached read, even if an older read of
//! the key is still in flight. Keys therefore hash to counters that every write advances when it
//! ends. A cached value records the counter from before its read, and must be revalidated once the
//! counter has moved.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quick_cache::Weighter;
use tokio::time::Instant;

use crate::model::Entry;

const COUNTERS: u16 = 4096;
/// The approximate memory of an item apart from its key and value.
const ITEM_OVERHEAD: usize = 512;

pub(crate) struct Cache {
    /// The key is the request: its path, its query and its consistency level.
    items: quick_cache::sync::Cache<String, Arc<Cached>, Size>,
    writes: Box<[AtomicU64]>,
    /// Counts the writes whose keys the client does not know.
    other_writes: AtomicU64,
    hasher: RandomState,
}

pub(crate) struct Cached {
    pub(crate) entry: Entry,
    /// The id of a strong namespace. Another one that takes its name can have keys with the same revisions.
    pub(crate) namespace_id: Option<u64>,
    pub(crate) stamp: Stamp,
}

/// The moment before a read was sent.
#[derive(Clone, Copy)]
pub(crate) struct Stamp {
    time: Instant,
    writes: u64,
}

#[derive(Clone)]
struct Size;

impl Weighter<String, Arc<Cached>> for Size {
    fn weight(&self, request: &String, cached: &Arc<Cached>) -> u64 {
        let entry = &cached.entry;
        (ITEM_OVERHEAD + request.len() + entry.key.len() + entry.value.len()) as u64
    }
}

/// Invalidates keys when a write ends in any way, including its cancellation.
pub(crate) struct Invalidation<'a> {
    cache: &'a Cache,
    /// `None` stands for all keys.
    keys: Option<&'a [Bytes]>,
}

impl Drop for Invalidation<'_> {
    fn drop(&mut self) {
        let Some(keys) = self.keys else {
            self.cache.other_writes.fetch_add(1, SeqCst);
            return;
        };
        for key in keys {
            self.cache.counter(key).fetch_add(1, SeqCst);
        }
    }
}

impl Cache {
    pub(crate) fn new(bytes: u64) -> Self {
        // The estimate sizes the shards. Few shards leave room for large values in each.
        let items = usize::try_from(bytes / (16 << 10)).unwrap_or(usize::MAX);
        Self {
            items: quick_cache::sync::Cache::with_weighter(items.clamp(1, 1 << 20), bytes, Size),
            writes: (0..COUNTERS).map(|_| AtomicU64::new(0)).collect(),
            other_writes: AtomicU64::new(0),
            hasher: RandomState::new(),
        }
    }

    pub(crate) fn stamp(&self, key: &[u8]) -> Stamp {
        Stamp {
            time: Instant::now(),
            writes: self.counter(key).load(SeqCst) + self.other_writes.load(SeqCst),
        }
    }

    pub(crate) fn get(&self, request: &str) -> Option<Arc<Cached>> {
        self.items.get(request)
    }

    /// Stores the result of a read. `None` removes the item.
    pub(crate) fn set(&self, request: String, cached: Option<Cached>) {
        match cached {
            Some(cached) => self.items.insert(request, Arc::new(cached)),
            None => drop(self.items.remove(&request)),
        }
    }

    pub(crate) fn invalidation<'a>(&'a self, keys: Option<&'a [Bytes]>) -> Invalidation<'a> {
        Invalidation { cache: self, keys }
    }

    fn counter(&self, key: &[u8]) -> &AtomicU64 {
        let index = self.hasher.hash_one(key) % u64::from(COUNTERS);
        &self.writes[usize::try_from(index).unwrap_or_default()]
    }
}

impl Cached {
    /// Returns the entry if it may be served at `now` without a request.
    #[allow(clippy::disallowed_methods, reason = "expiry times are wall times")]
    pub(crate) fn if_fresh(&self, now: Stamp, max_age: Duration) -> Option<Entry> {
        let age = now.time - self.stamp.time;
        let has_expired = (self.entry.expires_at).is_some_and(|time| time <= SystemTime::now());
        (age < max_age && now.writes == self.stamp.writes && !has_expired).then(|| Entry {
            age: Some(age),
            ..self.entry.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cached(stamp: Stamp) -> Cached {
        let entry = Entry {
            value: vec![0; 1000].into(),
            ..Entry::default()
        };
        Cached {
            entry,
            namespace_id: None,
            stamp,
        }
    }

    #[test]
    fn read_that_overlaps_a_write_is_not_served_again() {
        let cache = Cache::new(1 << 20);
        let before = cached(cache.stamp(b"k"));
        assert!(before.if_fresh(cache.stamp(b"k"), Duration::MAX).is_some());
        assert!(before.if_fresh(cache.stamp(b"k"), Duration::ZERO).is_none());
        drop(cache.invalidation(Some(&["k".into()])));
        assert!(before.if_fresh(cache.stamp(b"k"), Duration::MAX).is_none());
    }

    #[test]
    fn size_stays_within_the_bound() {
        let cache = Cache::new(64 << 10);
        for number in 0..1000 {
            cache.set(number.to_string(), Some(cached(cache.stamp(b"k"))));
        }
        assert!((1..=64 << 10).contains(&cache.items.weight()));
    }
}
