//! The insert index: a B-tree that finds the insert position in a memtable's skiplist. Only the
//! writer uses it.
//!
//! Searching a large skiplist incurs about a dozen dependent cache misses. A page of this tree
//! stores eight bytes of each key contiguously, so most searches read no full key. Because a single
//! thread uses the tree, it needs no concurrency control.
//!
//! # Invariants
//! - guide-1: the entries of a page are in ascending order, and each entry of an inner page is the
//!   first entry of its child. No insert into a page therefore sorts before the page's first entry.
//!   For the leftmost pages, that is the sentinel with which the index was created.
//! - guide-2: all keys that can ever be inserted into a page share its first `shared` bytes.

use std::hint::select_unpredictable;
use std::slice;

use crate::util::bytes::{common_prefix, head};
use crate::util::prefetch::prefetch_all;

/// Entries per page, a power of two. Tests use few, so that their short lists still split pages.
const ENTRIES: usize = if cfg!(test) { 4 } else { 32 };

pub(super) struct InsertIndex<T> {
    root: Box<Page<T>>,
    /// The number of pages, excluding the initial one.
    pages: usize,
}

/// Gives the index access to the keys of its entries.
pub(super) trait Keys<T> {
    /// The user key of an entry.
    fn user(&self, entry: T) -> &[u8];
    /// Whether `entry`, which is not the sentinel, sorts at or before the key being sought.
    fn is_at_or_before(&self, entry: T) -> bool;
}

/// The position in a leaf that follows all entries at or before a key. The leaf has space.
pub(super) struct Slot<'a, T> {
    page: &'a mut Page<T>,
    at: usize,
}

struct Page<T> {
    len: usize,
    shared: usize,
    /// The eight bytes of each user key that follow the shared prefix. Unused places hold
    /// `u64::MAX`, and the first place is never read.
    heads: [u64; ENTRIES],
    heights: [u8; ENTRIES],
    entries: [T; ENTRIES],
    /// One child per entry. Empty in a leaf.
    #[allow(clippy::vec_box)] // pages are large, and inserts shift them
    below: Vec<Box<Page<T>>>,
}

impl<T: Copy> InsertIndex<T> {
    /// `first` is the sentinel: it sorts before all entries and has the maximum height.
    pub(super) fn new(first: T) -> Self {
        Self {
            root: Page::new(first, u8::MAX),
            pages: 0,
        }
    }

    /// The approximate memory that the index has added since its creation, in bytes.
    pub(super) fn len(&self) -> usize {
        self.pages * size_of::<Page<T>>()
    }

    /// Finds the position for the key `user`.
    pub(super) fn seek(&mut self, user: &[u8], keys: &impl Keys<T>) -> Slot<'_, T> {
        if self.root.len == ENTRIES {
            let above = Page::new(self.root.entries[0], 0);
            let root = std::mem::replace(&mut self.root, above);
            self.root.below.push(root);
            self.pages += 1;
        }
        // `limit` is the first entry after the page.
        let (mut page, mut limit) = (&mut *self.root, None);
        loop {
            prefetch_all(&page.below);
            let at = page.place(user, keys);
            if page.below.is_empty() {
                debug_assert!(
                    user.starts_with(&keys.user(page.entries[0])[..page.shared]),
                    "guide-2: a key has the shared prefix of its page"
                );
                return Slot { page, at };
            }
            let below = &mut page.below[at - 1];
            prefetch_all(slice::from_ref(&**below));
            let behind = page.entries[..page.len].get(at).copied().or(limit);
            // Split on the way down, so that the parent always has space.
            if below.len == ENTRIES {
                let upper = below.split(behind, keys);
                let first = upper.entries[0];
                page.put(at, first, 0, keys.user(first));
                page.below.insert(at, upper);
                self.pages += 1;
            } else {
                (page, limit) = (&mut *page.below[at - 1], behind);
            }
        }
    }
}

impl<T: Copy> Slot<'_, T> {
    /// One or more of the entries directly before the position, nearest first, with their heights.
    pub(super) fn predecessors(&self) -> impl Iterator<Item = (T, u8)> {
        let page = &*self.page;
        (0..self.at)
            .rev()
            .map(|at| (page.entries[at], page.heights[at]))
    }

    /// Inserts an entry. `user` must be the key that was sought.
    pub(super) fn insert(self, entry: T, height: u8, user: &[u8]) {
        self.page.put(self.at, entry, height, user);
    }
}

impl<T: Copy> Page<T> {
    fn new(first: T, height: u8) -> Box<Self> {
        Box::new(Self {
            len: 1,
            shared: 0,
            heads: [u64::MAX; ENTRIES],
            heights: [height; ENTRIES],
            entries: [first; ENTRIES],
            below: Vec::new(),
        })
    }

    /// The number of entries at or before `user`. INVARIANT guide-1: the first entry is one of them.
    fn place(&self, user: &[u8], keys: &impl Keys<T>) -> usize {
        let head = head(user, self.shared);
        let last = self.last_head(|other| other <= head).min(self.len - 1);
        // Among equal heads, try the last entry first. The next key of a log belongs after it.
        if last == 0 || self.heads[last] < head || keys.is_at_or_before(self.entries[last]) {
            return last + 1;
        }
        let start = 1 + self.last_head(|other| other < head);
        start + self.entries[start..last].partition_point(|&entry| keys.is_at_or_before(entry))
    }

    /// The last place whose head satisfies `is_before`, or 0. A binary search without branches.
    fn last_head(&self, is_before: impl Fn(u64) -> bool) -> usize {
        (0..ENTRIES.ilog2()).rev().fold(0, |at, bit| {
            let next = at + (1 << bit);
            select_unpredictable(is_before(self.heads[next]), next, at)
        })
    }

    fn put(&mut self, at: usize, entry: T, height: u8, user: &[u8]) {
        if at < self.len {
            self.heads.copy_within(at..self.len, at + 1);
            self.heights.copy_within(at..self.len, at + 1);
            self.entries.copy_within(at..self.len, at + 1);
        }
        self.heads[at] = head(user, self.shared);
        self.heights[at] = height;
        self.entries[at] = entry;
        self.len += 1;
        debug_assert!(
            (at == 1 || self.heads[at - 1] <= self.heads[at])
                && (at + 1 == self.len || self.heads[at] <= self.heads[at + 1]),
            "guide-1: the entries of a page ascend"
        );
    }

    /// Splits a full page and returns its upper half.
    fn split(&mut self, limit: Option<T>, keys: &impl Keys<T>) -> Box<Self> {
        const HALF: usize = ENTRIES / 2;
        let mut upper = Box::new(Self {
            len: HALF,
            below: self.below.split_off(HALF.min(self.below.len())),
            ..*self
        });
        upper.heads.copy_within(HALF.., 0);
        upper.heights.copy_within(HALF.., 0);
        upper.entries.copy_within(HALF.., 0);
        upper.heads[HALF..].fill(u64::MAX);
        self.heads[HALF..].fill(u64::MAX);
        self.len = HALF;
        self.end_at(upper.entries[0], keys);
        if let Some(limit) = limit {
            upper.end_at(limit, keys);
        }
        upper
    }

    /// INVARIANT guide-2: all keys between two bounds share the bounds' common prefix.
    fn end_at(&mut self, limit: T, keys: &impl Keys<T>) {
        let shared = common_prefix(keys.user(self.entries[0]), keys.user(limit));
        if shared > self.shared {
            self.shared = shared;
            for at in 1..self.len {
                self.heads[at] = head(keys.user(self.entries[at]), shared);
            }
        }
    }
}

#[cfg(all(test, not(shuttle), not(miri)))]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Each entry is an index into a list of user keys. Of two equal keys, the later one sorts
    /// last.
    struct Listed<'a> {
        users: &'a [Vec<u8>],
        comes: usize,
        compared: &'a Cell<usize>,
    }

    impl Keys<usize> for Listed<'_> {
        fn user(&self, entry: usize) -> &[u8] {
            &self.users[entry]
        }

        fn is_at_or_before(&self, entry: usize) -> bool {
            assert_ne!(entry, 0, "the first of all has no key to compare");
            self.compared.set(self.compared.get() + 1);
            self.users[entry] <= self.users[self.comes]
        }
    }

    /// Returns how often whole keys were compared.
    fn check(users: impl IntoIterator<Item = Vec<u8>>) -> usize {
        let users: Vec<_> = [Vec::new()].into_iter().chain(users).collect();
        let (users, compared) = (&users, &Cell::new(0));
        let height = |entry: usize| !entry.to_le_bytes()[0];
        let (mut insert_index, mut model) = (InsertIndex::new(0), BTreeSet::from([(&users[0], 0)]));
        for comes in 1..users.len() {
            let keys = Listed {
                users,
                comes,
                compared,
            };
            let slot = insert_index.seek(&users[comes], &keys);
            let before: Vec<_> = slot.predecessors().collect();
            slot.insert(comes, height(comes), &users[comes]);
            let expected = model.range(..(&users[comes], comes)).rev();
            let expected = expected.map(|&(_, entry)| (entry, height(entry)));
            assert_eq!(before, Vec::from_iter(expected.take(before.len().max(1))));
            model.insert((&users[comes], comes));
        }
        check_shared(&insert_index.root, None, users);
        compared.get()
    }

    /// Checks that each page skips the whole common prefix of its key range. Skipping less would be
    /// correct, but slow.
    fn check_shared(page: &Page<usize>, limit: Option<usize>, users: &[Vec<u8>]) {
        let common = |limit: usize| common_prefix(&users[page.entries[0]], &users[limit]);
        assert_eq!(page.shared, limit.map_or(0, common));
        for (at, below) in page.below.iter().enumerate() {
            let behind = page.entries[..page.len].get(at + 1).copied();
            check_shared(below, behind.or(limit), users);
        }
    }

    proptest! {
        #[test]
        fn guide_1_guide_2_seek_returns_the_predecessors_of_a_key(
            ends in prop::collection::vec(prop::collection::vec(prop::sample::select(&[0_u8, 1, 255][..]), 0..7), 0..400),
            shared in 0..12_usize,
        ) {
            let begin = |at: usize| vec![1; if at.is_multiple_of(16) { 0 } else { shared }];
            check(ends.into_iter().enumerate().map(|(at, end)| [begin(at), end].concat()));
        }
    }

    /// The first and last pages of each level have no common prefix. In the other pages, the key
    /// heads decide the comparisons.
    #[test]
    fn common_key_prefix_causes_few_full_key_comparisons() {
        let user = |n: u64| format!("user{:016}", n * 7919 % 10_007).into_bytes();
        let compared = check((0..10_000).map(user));
        assert!(compared < 4 * 10_000, "{compared}");
    }
}
