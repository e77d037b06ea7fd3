//! The cache's shard directory, which maps a hash to a shard by extendible hashing.
//!
//! The cache starts with one shard and grows by one shard at a time, without a pause and moving
//! only half a shard. See Fagin, Nievergelt, Pippenger and Strong, "Extendible Hashing" (1979).
//!
//! A map of 2^depth pointers is indexed by the top bits of the hash. A shard that covers several
//! indexes is split in place. Splitting a shard at full depth first doubles the map. Readers follow
//! the pointers without synchronisation, so nothing is freed before the cache is dropped. All
//! replaced maps together are smaller than the current one, which takes eight bytes per 16 KiB
//! shard.
//!
//! # Invariants
//! - directory-1: shards and maps live until the directory is dropped.
//! - directory-2: a shard's lock is taken before the `owned` lock, never after it.
#![allow(unsafe_code)]

use std::ptr::{self, NonNull};

use super::shard::{Guard, Shard};
use crate::util::sync::Mutex;
use crate::util::sync::atomic::{AtomicPtr, Ordering};

pub(super) struct Directory<V> {
    map: AtomicPtr<Map<V>>,
    owned: Mutex<Owned<V>>,
}

/// 2^depth pointers.
struct Map<V> {
    depth: u32,
    shards: Box<[AtomicPtr<Shard<V>>]>,
}

/// All maps and shards ever allocated, to be freed on drop. The last map is the current one.
struct Owned<V> {
    maps: Vec<NonNull<Map<V>>>,
    shards: Vec<NonNull<Shard<V>>>,
}

// SAFETY: the pointers are owned, and are only dereferenced to shared references.
unsafe impl<V: Send + Sync> Send for Directory<V> {}
// SAFETY: as above.
unsafe impl<V: Send + Sync> Sync for Directory<V> {}

impl<V> Directory<V> {
    pub(super) fn new() -> Self {
        let shard = leak(Shard::new(0));
        let map = leak(Box::new(Map {
            depth: 0,
            shards: Box::new([AtomicPtr::new(shard.as_ptr())]),
        }));
        Self {
            map: AtomicPtr::new(map.as_ptr()),
            owned: Mutex::new(Owned {
                maps: vec![map],
                shards: vec![shard],
            }),
        }
    }

    /// The shard that holds `hash`, unless it is being split.
    pub(super) fn shard(&self, hash: u64) -> &Shard<V> {
        let map = self.map();
        let shard = map.shards[map.index(hash)].load(Ordering::Acquire);
        // SAFETY: directory-1; it was initialised before the pointer was stored with release.
        unsafe { &*shard }
    }

    fn map(&self) -> &Map<V> {
        // SAFETY: as in `shard`.
        unsafe { &*self.map.load(Ordering::Acquire) }
    }

    /// Locks the shard that holds `hash`.
    pub(super) fn lock(&self, hash: u64) -> Guard<'_, V> {
        loop {
            let guard = self.shard(hash).lock();
            // The shard may have been split while we waited for the lock.
            if ptr::eq(guard.shard(), self.shard(hash)) {
                return guard;
            }
        }
    }

    /// The number of shards.
    pub(super) fn len(&self) -> usize {
        self.owned
            .lock()
            .expect("splitting does not panic")
            .shards
            .len()
    }

    /// Splits the locked shard that holds `hash`. Concurrent readers may miss an entry that is
    /// being moved.
    pub(super) fn split(&self, mut lower: Guard<'_, V>, hash: u64) {
        let mut owned = self.owned.lock().expect("splitting does not panic");
        if self.map().depth == lower.depth() {
            self.double(&mut owned);
        }
        let upper = leak(lower.split());
        owned.shards.push(upper);
        let (map, depth) = (self.map(), lower.depth());
        let covered = 1 << (map.depth - depth);
        // `first` is the first index of the lower half. The upper half follows it.
        let first = map.index(hash) & !(2 * covered - 1);
        for pointer in &map.shards[first + covered..first + 2 * covered] {
            pointer.store(upper.as_ptr(), Ordering::Release);
        }
    }

    fn double(&self, owned: &mut Owned<V>) {
        let old = self.map();
        let twice = old.shards.iter().flat_map(|pointer| {
            let shard = pointer.load(Ordering::Relaxed);
            [AtomicPtr::new(shard), AtomicPtr::new(shard)]
        });
        let map = leak(Box::new(Map {
            depth: old.depth + 1,
            shards: twice.collect(),
        }));
        owned.maps.push(map);
        self.map.store(map.as_ptr(), Ordering::Release);
    }
}

impl<V> Map<V> {
    fn index(&self, hash: u64) -> usize {
        // Shift in two steps, because a shift by 64 would overflow.
        usize::try_from(hash >> 1 >> (63 - self.depth)).expect("maps are far shorter than memory")
    }
}

impl<V> Drop for Directory<V> {
    fn drop(&mut self) {
        let owned = self.owned.get_mut().expect("splitting does not panic");
        // SAFETY: each pointer came from `leak` and is freed once. `&mut self` excludes readers.
        unsafe {
            for map in owned.maps.drain(..) {
                drop(Box::from_raw(map.as_ptr()));
            }
            for shard in owned.shards.drain(..) {
                drop(Box::from_raw(shard.as_ptr()));
            }
        }
    }
}

fn leak<T>(boxed: Box<T>) -> NonNull<T> {
    NonNull::from(Box::leak(boxed))
}
