//! A hash index that lets most lookups and overwrites in a memtable skip the search for their key.
//!
//! A Bloom filter rejects absent keys, and buckets of shortcuts point directly to most present
//! keys. A full bucket loses a shortcut. Colliding keys therefore cost an ordinary search at worst.
//!
//! The index grows by building a larger table. Readers take no lock and may still use an earlier
//! table, so all tables are kept. The earlier ones add a seventh to the memory.
//!
//! # Invariants
//! - memtable-index-1: a table becomes current only when its filter contains every key.

use std::ptr::NonNull;
use std::sync::OnceLock;

use xxhash_rust::xxh3::xxh3_64;

use crate::util::prefetch::prefetch;
use crate::util::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use crate::util::sync::atomic::{AtomicPtr, AtomicU64, AtomicUsize};

/// The number of buckets in each table. The last table takes 1.25 MiB and has 114,688 slots.
/// Building a still larger one would stall writes for too long.
const BUCKETS: [usize; 5] = [4, 32, 256, 2048, 16_384];
/// Shortcuts per bucket. Together with their tags, they fill one cache line.
const SLOTS: usize = 7;
/// Words of the filter per bucket. Each key sets three bits in one word.
const WORDS: usize = 2;
/// The average number of keys per bucket above which the index grows.
const LOAD_MAX: usize = 4;
/// A larger table is built only if the memtable's entries take this many times its memory.
const SIZE_RATIO_MIN: usize = 4;

/// Has a single writer. A reader is guaranteed to see the keys of all changes published to it.
pub(super) struct KeyIndex<T> {
    tables: [OnceLock<Table<T>>; BUCKETS.len()],
    current: AtomicUsize,
    len: AtomicUsize,
}

/// The hash of a user key.
#[derive(Clone, Copy)]
pub(super) struct KeyHash(pub(super) u64);

/// The result of [`KeyIndex::find`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Lookup<T> {
    Found(NonNull<T>),
    Absent,
    /// The key has no shortcut, but may be present.
    Unknown,
}

struct Table<T> {
    filter: Box<[AtomicU64]>,
    buckets: Box<[Bucket<T>]>,
}

#[repr(align(64))]
struct Bucket<T> {
    /// One byte of the hash for each slot. The highest byte is the slot to write next.
    tags: AtomicU64,
    slots: [AtomicPtr<T>; SLOTS],
}

impl<T> KeyIndex<T> {
    pub(super) fn new() -> Self {
        let mut tables = [const { OnceLock::new() }; BUCKETS.len()];
        tables[0] = Table::new(BUCKETS[0]).into();
        Self {
            tables,
            current: AtomicUsize::new(0),
            len: AtomicUsize::new(Table::<T>::len(BUCKETS[0])),
        }
    }

    /// The memory of all tables, in bytes.
    pub(super) fn len(&self) -> usize {
        self.len.load(Relaxed)
    }

    /// Looks up a key. `has_key` is called with inserted nodes, and must compare the whole key.
    #[inline]
    pub(super) fn find(&self, hash: KeyHash, has_key: impl Fn(NonNull<T>) -> bool) -> Lookup<T> {
        const ONES: u64 = 0x0001_0101_0101_0101;
        let (word, bits, bucket) = self.table().place(hash);
        prefetch(bucket);
        if word.load(Relaxed) & bits != bits {
            return Lookup::Absent;
        }
        // This sets the high bit of every byte whose tag matches, and rarely of another byte.
        let differences = bucket.tags.load(Relaxed) ^ (ONES * u64::from(hash.tag()));
        let mut matches = differences.wrapping_sub(ONES) & !differences & (ONES << 7);
        while matches != 0 {
            let slot = &bucket.slots[matches.trailing_zeros() as usize / 8];
            match NonNull::new(slot.load(Acquire)) {
                Some(node) if has_key(node) => return Lookup::Found(node),
                _ => matches &= matches - 1,
            }
        }
        Lookup::Unknown
    }

    /// Adds a key that has no shortcut.
    pub(super) fn insert(&self, hash: KeyHash, node: NonNull<T>) {
        self.table().insert(hash, node);
    }

    /// Whether a memtable with this many keys and bytes needs and can afford a larger table.
    pub(super) fn should_grow(&self, keys: usize, filled: usize) -> bool {
        matches!(BUCKETS[self.current.load(Relaxed)..], [current, next, ..]
            if keys > LOAD_MAX * current && filled >= SIZE_RATIO_MIN * Table::<T>::len(next))
    }

    /// Builds the next table from all keys. Call this only if the index should grow.
    #[cold]
    pub(super) fn grow(&self, keys: impl Iterator<Item = (KeyHash, NonNull<T>)>) {
        let next = self.current.load(Relaxed) + 1;
        let table = self.tables[next].get_or_init(|| Table::new(BUCKETS[next]));
        for (hash, node) in keys {
            table.insert(hash, node);
        }
        self.len.fetch_add(Table::<T>::len(BUCKETS[next]), Relaxed);
        // INVARIANT memtable-index-1
        self.current.store(next, Release);
    }

    fn table(&self) -> &Table<T> {
        let table = self.tables[self.current.load(Acquire)].get();
        table.expect("the current table has been built")
    }
}

impl KeyHash {
    #[inline]
    pub(super) fn of(user: &[u8]) -> Self {
        Self(xxh3_64(user))
    }

    fn tag(self) -> u8 {
        self.0.to_le_bytes()[7]
    }
}

impl<T> Table<T> {
    /// `buckets` must be a power of two.
    fn new(buckets: usize) -> Self {
        let empty = |_| Bucket {
            tags: AtomicU64::new(0),
            slots: Default::default(),
        };
        Self {
            filter: (0..WORDS * buckets).map(|_| AtomicU64::new(0)).collect(),
            buckets: (0..buckets).map(empty).collect(),
        }
    }

    const fn len(buckets: usize) -> usize {
        buckets * (size_of::<Bucket<T>>() + WORDS * size_of::<u64>())
    }

    /// Replaces the bucket's oldest shortcut if it is full. A reader may pair the old tag with the
    /// new node or the reverse, which is harmless because it compares the key.
    fn insert(&self, hash: KeyHash, node: NonNull<T>) {
        let (word, bits, bucket) = self.place(hash);
        word.store(word.load(Relaxed) | bits, Relaxed);
        let mut tags = bucket.tags.load(Relaxed).to_le_bytes();
        let slot = usize::from(tags[SLOTS]);
        tags[slot] = hash.tag();
        tags[SLOTS] = if slot + 1 < SLOTS { tags[SLOTS] + 1 } else { 0 };
        bucket.slots[slot].store(node.as_ptr(), Release);
        bucket.tags.store(u64::from_le_bytes(tags), Relaxed);
    }

    /// A key's word in the filter, its bits in that word, and its bucket.
    fn place(&self, hash: KeyHash) -> (&AtomicU64, u64, &Bucket<T>) {
        let [low, high, a, b, c, ..] = hash.0.to_le_bytes();
        let at = usize::from(u16::from_le_bytes([low, high])) & (self.filter.len() - 1);
        let bits = 1 << (a % 64) | 1 << (b % 64) | 1 << (c % 64);
        (&self.filter[at], bits, &self.buckets[at / WORDS])
    }
}

#[cfg(all(test, not(shuttle), not(miri)))]
mod tests {
    use super::*;

    #[test]
    fn memtable_index_1_growth_keeps_all_keys_and_nearly_all_shortcuts() {
        let keys: Vec<_> = (0..50_000_u32).map(u32::to_be_bytes).collect();
        let hashed = |key: &[u8; 4]| (KeyHash::of(key), NonNull::from(key));
        let index = KeyIndex::new();
        for (count, (hash, node)) in (1..).zip(keys.iter().map(hashed)) {
            index.insert(hash, node);
            let filled = 1000 + 200 * count;
            if index.should_grow(count, filled) {
                index.grow(keys[..count].iter().map(hashed));
            }
            assert!(index.len() < filled / 3);
        }
        let mut unknown = 0;
        for (hash, node) in keys.iter().map(hashed) {
            match index.find(hash, |other| other == node) {
                Lookup::Unknown => unknown += 1,
                found => assert_eq!(found, Lookup::Found(node)),
            }
        }
        assert!(unknown < keys.len() / 100, "{unknown}");
        let absent = (0..1000_u64).map(|n| index.find(KeyHash::of(&n.to_be_bytes()), |_| false));
        assert!(absent.filter(|found| *found == Lookup::Absent).count() > 990);
    }

    #[test]
    fn full_bucket_loses_its_oldest_shortcut_but_not_the_key() {
        let (index, nodes) = (KeyIndex::new(), [0_u8; SLOTS + 1]);
        let nodes = nodes.each_ref().map(NonNull::from);
        for node in nodes {
            index.insert(KeyHash(0), node);
        }
        let found = nodes.map(|node| index.find(KeyHash(0), |other| other == node));
        assert_eq!(found[0], Lookup::Unknown);
        assert_eq!(found[1..], nodes.map(Lookup::Found)[1..]);
    }
}
