//! Interleaved searches, which load the nodes that later seeks will need into the CPU's caches.
//!
//! A search in a large list is a chain of dependent cache misses. Several searches are independent
//! of each other, so their misses overlap if the searches take their steps in turns.

use std::ptr::NonNull;

use super::{Node, SkipList};
use crate::util::prefetch::prefetch;
use crate::util::sync::atomic::Ordering;

/// A list of fewer bytes is likely to be in the CPU's caches already.
const PREFETCHED_FROM: usize = 3840 << 10;

/// A search in progress. `next` follows `before` on `level`, and has been prefetched.
struct Search<'a> {
    user: &'a [u8],
    level: usize,
    before: NonNull<Node>,
    next: *mut Node,
}

impl SkipList {
    /// Prefetches the nodes that seeks to these user keys visit. Does nothing in a small list.
    pub(in crate::memtable) fn prefetch_seeks(&self, keys: &[&[u8]]) {
        if self.filled() < PREFETCHED_FROM {
            return;
        }
        self.search_all(keys, |node| {
            if let Some(entry) = self.newest(node) {
                prefetch(entry.value().as_ptr());
                Node::prefetch(self.next(entry.node, 0));
            }
        });
    }

    /// Calls `found` with the first node at or after each key, or with null, in any order.
    fn search_all(&self, keys: &[&[u8]], mut found: impl FnMut(*mut Node)) {
        let level = self.height.load(Ordering::Relaxed) - 1;
        let searches = keys.iter().map(|key| Search {
            user: key,
            level,
            before: self.head,
            next: self.next(self.head, level),
        });
        let mut searches: Vec<_> = searches.collect();
        while !searches.is_empty() {
            searches.retain_mut(|search| {
                let goes_on = self.step(search);
                if !goes_on {
                    found(search.next);
                }
                goes_on
            });
        }
    }

    /// Compares one node and prefetches the next. Returns `false` once the search has ended.
    fn step(&self, search: &mut Search<'_>) -> bool {
        match NonNull::new(search.next) {
            Some(node) if self.is_before(node, search.user) => search.before = node,
            _ if search.level == 0 => return false,
            _ => search.level -= 1,
        }
        search.next = self.next(search.before, search.level);
        Node::prefetch(search.next);
        true
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;
    use crate::key::{InternalKey, Kind, SeqNo};

    #[test]
    fn interleaved_searches_end_at_the_nodes_that_seeks_find() {
        let list = SkipList::new();
        for n in (10..200_u8).step_by(3) {
            let seq = SeqNo::new(u64::from(n));
            list.insert(InternalKey::new(&[n], seq, Kind::Put), b"value");
        }
        let mut found = Vec::new();
        list.search_all(&[&[255], &[], &[100], &[101], &[100]], |node| {
            found.push(list.newest(node).map(|entry| entry.key().user[0]));
        });
        found.sort_unstable();
        assert_eq!(found, [None, Some(10), Some(100), Some(100), Some(103)]);
    }
}
