//! Tells the writer of a skiplist where an entry goes: a B-tree of all entries, which no reader knows of.
//!
//! A search of a large list waits for memory a dozen times, one after the other. A page here has four bytes of each of
//! its keys side by side, so a search mostly looks at no key at all. And with one thread that uses it, it needs none
//! of what makes a B-tree hard.
//!
//! # Invariants
//! - guide-1: entries of a page ascend, and each of an upper page is the first of the page below it. So nothing that
//!   comes to a page is before its first entry, which for the first pages is the one that the guide began with.
//! - guide-2: all keys that may ever come to a page begin with the same `shared` bytes.

use std::slice;

use crate::util::bytes::{common_prefix, head};
use crate::util::prefetch::prefetch_all;

/// Entries of a page. Few in tests, whose lists are short.
const ENTRIES: usize = if cfg!(test) { 4 } else { 32 };

pub(super) struct Guide<T> {
    root: Box<Page<T>>,
    /// Beside the one that it began with.
    pages: usize,
}

/// What a guide asks about the entries that it has.
pub(super) trait Keys<T> {
    /// The user key of any entry.
    fn user(&self, entry: T) -> &[u8];
    /// Whether an entry, which is not the first of all, sorts before the one that comes.
    fn is_before(&self, entry: T) -> bool;
}

struct Page<T> {
    len: usize,
    shared: usize,
    /// Of each user key what follows the shared bytes.
    heads: [u32; ENTRIES],
    heights: [u8; ENTRIES],
    entries: [T; ENTRIES],
    /// One for each entry; none at the bottom.
    #[allow(clippy::vec_box)] // they are shifted with the entries, and long
    below: Vec<Box<Page<T>>>,
}

impl<T: Copy> Guide<T> {
    /// `first` is before all entries, and as high as any.
    pub(super) fn new(first: T) -> Self {
        Self {
            root: Page::new(first, u8::MAX),
            pages: 0,
        }
    }

    /// About as many bytes as it has grown by.
    pub(super) fn len(&self) -> usize {
        self.pages * size_of::<Page<T>>()
    }

    /// Adds an entry. Gives some of those right before it with their heights, at least one, the nearest first.
    pub(super) fn insert(
        &mut self,
        entry: T,
        height: u8,
        keys: &impl Keys<T>,
    ) -> impl Iterator<Item = (T, u8)> {
        if self.root.len == ENTRIES {
            let above = Page::new(self.root.entries[0], 0);
            let root = std::mem::replace(&mut self.root, above);
            self.root.below.push(root);
            self.pages += 1;
        }
        let user = keys.user(entry);
        // `limit`: the first entry behind the page.
        let (mut page, mut limit) = (&mut *self.root, None);
        loop {
            prefetch_all(&page.below);
            let at = page.place(user, keys);
            let Some(below) = page.below.get_mut(at - 1) else {
                page.put(at, entry, height, user);
                let page = &*page;
                return (0..at).rev().map(|at| (page.entries[at], page.heights[at]));
            };
            prefetch_all(slice::from_ref(&**below));
            let behind = page.entries[..page.len].get(at).copied().or(limit);
            // On the way down, so that the page above always has room.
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

impl<T: Copy> Page<T> {
    fn new(first: T, height: u8) -> Box<Self> {
        Box::new(Self {
            len: 1,
            shared: 0,
            heads: [0; ENTRIES],
            heights: [height; ENTRIES],
            entries: [first; ENTRIES],
            below: Vec::new(),
        })
    }

    fn head_of(&self, user: &[u8]) -> u32 {
        (head(user, self.shared) >> 32) as u32
    }

    /// How many entries are before the one that comes. INVARIANT guide-1: the first is.
    fn place(&self, user: &[u8], keys: &impl Keys<T>) -> usize {
        let (head, others) = (self.head_of(user), &self.heads[1..self.len]);
        let start = 1 + others.iter().filter(|&&other| other < head).count();
        let end = 1 + others.iter().filter(|&&other| other <= head).count();
        start + self.entries[start..end].partition_point(|&entry| keys.is_before(entry))
    }

    fn put(&mut self, at: usize, entry: T, height: u8, user: &[u8]) {
        fn shift_in<V: Copy>(items: &mut [V], item: V) {
            items.copy_within(..items.len() - 1, 1);
            items[0] = item;
        }
        let head = self.head_of(user);
        shift_in(&mut self.heads[at..=self.len], head);
        shift_in(&mut self.heights[at..=self.len], height);
        shift_in(&mut self.entries[at..=self.len], entry);
        self.len += 1;
    }

    /// Gives away the upper half of a full page.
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
        self.len = HALF;
        self.end_at(upper.entries[0], keys);
        if let Some(limit) = limit {
            upper.end_at(limit, keys);
        }
        upper
    }

    /// INVARIANT guide-2: keys between two others begin with what these have in common.
    fn end_at(&mut self, limit: T, keys: &impl Keys<T>) {
        let shared = common_prefix(keys.user(self.entries[0]), keys.user(limit));
        if shared > self.shared {
            self.shared = shared;
            for at in 1..self.len {
                self.heads[at] = self.head_of(keys.user(self.entries[at]));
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

    /// Entries are places in a list of user keys; of equal ones the later is behind.
    struct Listed<'a> {
        users: &'a [Vec<u8>],
        comes: usize,
        compared: &'a Cell<usize>,
    }

    impl Keys<usize> for Listed<'_> {
        fn user(&self, entry: usize) -> &[u8] {
            &self.users[entry]
        }

        fn is_before(&self, entry: usize) -> bool {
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
        let (mut guide, mut model) = (Guide::new(0), BTreeSet::from([(&users[0], 0)]));
        for comes in 1..users.len() {
            let keys = Listed {
                users,
                comes,
                compared,
            };
            let before: Vec<_> = guide.insert(comes, height(comes), &keys).collect();
            let expected = model.range(..(&users[comes], comes)).rev();
            let expected = expected.map(|&(_, entry)| (entry, height(entry)));
            assert_eq!(before, Vec::from_iter(expected.take(before.len().max(1))));
            model.insert((&users[comes], comes));
        }
        check_shared(&guide.root, None, users);
        compared.get()
    }

    /// A page skips all that its keys have in common: less would be as right, but slow.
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
        fn guide_1_guide_2_it_names_who_is_before(
            ends in prop::collection::vec(prop::collection::vec(prop::sample::select(&[0_u8, 1, 255][..]), 0..7), 0..400),
            shared in 0..12_usize,
        ) {
            let begin = |at: usize| vec![1; if at.is_multiple_of(16) { 0 } else { shared }];
            check(ends.into_iter().enumerate().map(|(at, end)| [begin(at), end].concat()));
        }
    }

    /// The first and last pages of each level have nothing in common; behind them heads decide.
    #[test]
    fn what_keys_begin_with_is_not_compared_again_and_again() {
        let user = |n: u64| format!("user{:016}", n * 7919 % 10_007).into_bytes();
        let compared = check((0..10_000).map(user));
        assert!(compared < 4 * 10_000, "{compared}");
    }
}
