//! A skiplist with a single writer and lock-free readers.
//!
//! Entries are never changed or removed until the whole list is dropped, so readers need no lock.
//! See Pugh, "Skip lists" (1990).
//!
//! # Format
//! The layout of a node in the arena. Pointers refer to the `Node` part:
//! ```text
//! link h-1 | … | link 1 | link 0 | Node: prefix, trailer, value, lengths | user key | value if short
//! ```
//! A search usually touches one cache line per node. It contains the link, the first eight bytes of
//! the key as an integer, and the start of the key for breaking ties. Larger values are stored in a
//! separate arena. Between the nodes they would spread a search over twenty times as many pages,
//! and TLB misses would cost as much as the cache misses.
//!
//! # Invariants
//! - list-1: a node is initialised before a link to it is stored with release ordering. Only its
//!   links are written afterwards.
//! - list-2: a node that is linked on one level is linked on all lower levels.
//! - list-3: keys are strictly ascending on every level.
//! - list-4: the index's filter contains every user key, and a shortcut points only to a key's
//!   newest entry.
#![allow(unsafe_code)]

mod interleaved;

use std::cmp::Ordering::{Equal, Less};
use std::marker::PhantomData;
use std::mem::offset_of;
use std::ptr::{self, NonNull};
use std::sync::OnceLock;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::arena::{ALIGN, Arena};
use super::index::{self, KeyIndex};
use super::insert_index::{InsertIndex, Keys};
use crate::key::{InternalKey, SeqNo};
use crate::util::bytes::{compare, equal, head};
use crate::util::prefetch::{prefetch, prefetch_all};
use crate::util::sync::Mutex;
use crate::util::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};

/// Enough for 4^12 entries with a branching factor of 4.
const HEIGHT_MAX: usize = 12;
/// Values up to this size are stored after their key, roughly in the rest of its cache line.
const SHORT_VALUE_LEN: usize = 64;

/// The list size at which the index is built. A smaller list is fast to search and not worth the
/// memory.
const INDEXED_FROM: usize = 5 * index::LEN;

/// The fixed part of an entry. The links precede it, and the key and a short value follow it.
#[repr(C)]
struct Node {
    prefix: u64,
    trailer: u64,
    value: NonNull<u8>,
    key_len: u32,
    value_len: u32,
}

type Link = AtomicPtr<Node>;

const _: () = assert!(align_of::<Link>() <= ALIGN && align_of::<Node>() <= ALIGN);
const _: () = assert!(size_of::<Link>().is_multiple_of(ALIGN));
const _: () = assert!(offset_of!(Node, value_len) + size_of::<u32>() == size_of::<Node>());

pub(super) struct SkipList {
    /// Never contended (`commit-3`). The lock makes the single writer a guarantee instead of a
    /// caller's promise.
    writer: Mutex<Writer>,
    /// The arenas' sizes, readable without the lock.
    allocated: AtomicUsize,
    filled: AtomicUsize,
    index: OnceLock<KeyIndex<Node>>,
    /// The sentinel before all entries, with the maximum height.
    head: NonNull<Node>,
    /// Levels in use, at least one.
    height: AtomicUsize,
}

struct Writer {
    nodes: Arena,
    values: Arena,
    insert_index: InsertIndex<NonNull<Node>>,
}

// SAFETY: nodes are shared according to list-1. The arenas own their memory and are behind the
// lock.
unsafe impl Send for SkipList {}
// SAFETY: as above.
unsafe impl Sync for SkipList {}

/// An entry of a list that is borrowed for `'a`.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    node: NonNull<Node>,
    list: PhantomData<&'a SkipList>,
}

/// The address of an entry, without a borrow of its list.
#[derive(Clone, Copy)]
pub(super) struct Position(NonNull<Node>);

// SAFETY: it is only an address. Dereferencing it requires the unsafe `Position::entry`.
unsafe impl Send for Position {}

/// An insert position on one level: the last node before a key, and its successor or null.
#[derive(Clone, Copy)]
struct Gap {
    before: NonNull<Node>,
    behind: *mut Node,
}

/// A search key with its precomputed prefix.
struct Probe<'a> {
    prefix: u64,
    key: InternalKey<'a>,
}

impl SkipList {
    pub(super) fn new() -> Self {
        let (mut nodes, mut values) = (Arena::new(), Arena::new());
        let nothing = InternalKey::after_all(b"");
        let head = Node::allocate(&mut nodes, &mut values, nothing, b"", HEIGHT_MAX);
        Self {
            allocated: AtomicUsize::new(nodes.allocated()),
            filled: AtomicUsize::new(nodes.filled()),
            writer: Mutex::new(Writer {
                nodes,
                values,
                insert_index: InsertIndex::new(head),
            }),
            index: OnceLock::new(),
            head,
            height: AtomicUsize::new(1),
        }
    }

    /// The bytes to reserve in the budget.
    pub(super) fn allocated(&self) -> usize {
        self.allocated.load(Ordering::Relaxed) + self.index.get().map_or(0, |_| index::LEN)
    }

    /// The bytes that entries occupy.
    pub(super) fn filled(&self) -> usize {
        self.filled.load(Ordering::Relaxed)
    }

    /// The newest change to `user` at or before `at`.
    pub(super) fn get(&self, user: &[u8], at: SeqNo) -> Option<Entry<'_>> {
        let is_wanted =
            |entry: &Entry<'_>| equal(entry.key().user, user) && entry.key().seq() <= at;
        let guessed = match self.index.get() {
            Some(index) => self.entry(index.guess(user)?),
            None => None,
        };
        let search = || self.at_or_after(InternalKey::seek_to(user, at));
        // INVARIANT list-4
        guessed
            .filter(is_wanted)
            .or_else(|| search().filter(is_wanted))
    }

    /// Inserts an entry. Other threads see it completely or not at all.
    ///
    /// # Panics
    /// In debug builds, if the internal key is already present.
    pub(super) fn insert(&self, key: InternalKey<'_>, value: &[u8]) {
        let Writer {
            nodes,
            values,
            insert_index,
        } = &mut *self.writer.lock().expect("inserting does not panic");
        let height = tower_height(key);
        let node = Node::allocate(nodes, values, key, value, height);
        if let Some(index) = self.index.get() {
            index.will_note(key.user);
        }
        let probe = Probe::new(key);
        let stored_height = u8::try_from(height).expect("at most HEIGHT_MAX");
        let keys = (self, &probe);
        let near = insert_index.insert(node, stored_height, &keys);
        let gaps = self
            .gaps_behind(near, height)
            .unwrap_or_else(|| self.gaps(&probe, height));
        // Round up, because every change of this value updates the budget.
        let allocated =
            nodes.allocated() + values.allocated() + insert_index.len().next_multiple_of(16 << 10);
        self.allocated.store(allocated, Ordering::Relaxed);
        self.filled.store(
            nodes.filled() + values.filled() + insert_index.len(),
            Ordering::Relaxed,
        );
        debug_assert!(
            NonNull::new(gaps[0].behind).is_none_or(|node| self.is_behind(node, &probe)),
            "an internal key is inserted once"
        );
        if self.height.load(Ordering::Relaxed) < height {
            self.height.store(height, Ordering::Relaxed);
        }
        // ORDER: from the bottom up (list-2).
        for (level, gap) in gaps[..height].iter().enumerate() {
            // SAFETY: `node` was allocated with more than `level` links, and so was `before`, as it is
            // linked on `level` or the head.
            let (own, link) = unsafe { (Node::link(node, level), Node::link(gap.before, level)) };
            own.store(gap.behind, Ordering::Relaxed);
            // INVARIANT list-1: release.
            link.store(node.as_ptr(), Ordering::Release);
        }
        if self.filled() >= INDEXED_FROM {
            self.note_next(self.index.get_or_init(|| self.index_all()), gaps[0].before);
        }
    }

    fn index_all(&self) -> KeyIndex<Node> {
        let (index, mut node) = (KeyIndex::new(), self.head);
        while let Some(next) = self.note_next(&index, node) {
            node = next;
        }
        index
    }

    /// Returns the node after `before`, and indexes it if it is the newest of its user key.
    /// INVARIANT list-4.
    fn note_next(&self, index: &KeyIndex<Node>, before: NonNull<Node>) -> Option<NonNull<Node>> {
        let entry = self.entry(self.next(before, 0))?;
        let user = entry.key().user;
        let before = self.entry(before.as_ptr()).filter(|_| before != self.head);
        if before.is_none_or(|before| !equal(before.key().user, user)) {
            index.note(user, entry.node.as_ptr());
        }
        Some(entry.node)
    }

    pub(super) fn first(&self) -> Option<Entry<'_>> {
        self.entry(self.next(self.head, 0))
    }

    pub(super) fn last(&self) -> Option<Entry<'_>> {
        self.entry_before(|_| true)
    }

    /// The first entry at or after `key`.
    pub(super) fn at_or_after(&self, key: InternalKey<'_>) -> Option<Entry<'_>> {
        let probe = Probe::new(key);
        self.entry(self.gap(|node| self.is_before(node, &probe)).behind)
    }

    /// The last entry at or before `key`.
    pub(super) fn at_or_before(&self, key: InternalKey<'_>) -> Option<Entry<'_>> {
        let probe = Probe::new(key);
        self.entry_before(|node| !self.is_behind(node, &probe))
    }

    /// The last entry before `entry`, found by a search.
    pub(super) fn before(&self, entry: Entry<'_>) -> Option<Entry<'_>> {
        let probe = Probe::new(entry.key());
        self.entry_before(|node| self.is_before(node, &probe))
    }

    /// The entry that follows `entry`.
    pub(super) fn after(&self, entry: Entry<'_>) -> Option<Entry<'_>> {
        self.entry(self.next(entry.node, 0))
    }

    /// Prefetches the value that follows `entry` and the node after that, because neighbours are
    /// scattered in memory.
    pub(super) fn prefetch_after(&self, entry: Entry<'_>) {
        if let Some(ahead) = self.after(entry) {
            prefetch_all(ahead.value());
            Node::prefetch(self.next(ahead.node, 0));
        }
    }

    fn entry_before(&self, is_before: impl Fn(NonNull<Node>) -> bool) -> Option<Entry<'_>> {
        let node = self.gap(is_before).before;
        (node != self.head).then_some(Entry {
            node,
            list: PhantomData,
        })
    }

    fn entry(&self, node: *mut Node) -> Option<Entry<'_>> {
        NonNull::new(node).map(|node| Entry {
            node,
            list: PhantomData,
        })
    }

    /// The gap on the lowest level after the last node for which `is_before` holds.
    fn gap(&self, is_before: impl Fn(NonNull<Node>) -> bool) -> Gap {
        let mut gap = Gap {
            before: self.head,
            behind: ptr::null_mut(),
        };
        for level in (0..self.height.load(Ordering::Relaxed)).rev() {
            gap = self.narrow(gap, level, &is_before);
        }
        gap
    }

    /// The gaps for a key on `height` levels, and on all above.
    fn gaps(&self, probe: &Probe<'_>, height: usize) -> [Gap; HEIGHT_MAX] {
        let mut gap = Gap {
            before: self.head,
            behind: ptr::null_mut(),
        };
        let mut gaps = [gap; HEIGHT_MAX];
        let levels = self.height.load(Ordering::Relaxed).max(height);
        for level in (0..levels).rev() {
            gap = self.narrow(gap, level, &|node| self.is_before(node, probe));
            gaps[level] = gap;
        }
        gaps
    }

    /// The gaps on `height` levels, derived from the key's predecessors `near` (nearest first, with
    /// their heights). Returns `None` if none of them is high enough.
    fn gaps_behind(
        &self,
        near: impl Iterator<Item = (NonNull<Node>, u8)>,
        height: usize,
    ) -> Option<[Gap; HEIGHT_MAX]> {
        let mut near = near.peekable();
        let mut gaps = [Gap {
            before: self.head,
            behind: ptr::null_mut(),
        }; HEIGHT_MAX];
        for (level, gap) in gaps[..height].iter_mut().enumerate() {
            while near
                .next_if(|&(_, height)| usize::from(height) <= level)
                .is_some()
            {}
            gap.before = near.peek()?.0;
            gap.behind = self.next(gap.before, level);
        }
        Some(gaps)
    }

    /// Narrows a gap found on a higher level to the nodes of `level`.
    #[inline]
    fn narrow(&self, gap: Gap, level: usize, is_before: &impl Fn(NonNull<Node>) -> bool) -> Gap {
        let Gap { mut before, behind } = gap;
        loop {
            let next = self.next(before, level);
            // Prefetch the next node for both outcomes of the comparison.
            Node::prefetch(next);
            if level > 0 {
                Node::prefetch(self.next(before, level - 1));
            }
            // `behind` was compared on the level above.
            match NonNull::new(next) {
                Some(node) if next != behind && is_before(node) => before = node,
                _ => {
                    return Gap {
                        before,
                        behind: next,
                    };
                }
            }
        }
    }

    /// The successor of `node` on `level`. `node` must be linked on that level or be the head.
    fn next(&self, node: NonNull<Node>, level: usize) -> *mut Node {
        // SAFETY: nodes live as long as `self`; one linked on `level` has that link.
        unsafe { Node::link(node, level) }.load(Ordering::Acquire)
    }

    /// Whether `node`, an entry of this list, sorts before the probe.
    fn is_before(&self, node: NonNull<Node>, probe: &Probe<'_>) -> bool {
        // SAFETY: nodes live as long as `self`, and are initialised (list-1).
        unsafe { Node::compare(node, probe) == Less }
    }

    /// Whether `node`, an entry of this list, sorts after the probe.
    fn is_behind(&self, node: NonNull<Node>, probe: &Probe<'_>) -> bool {
        // SAFETY: as in `is_before`.
        unsafe { Node::compare(node, probe).is_gt() }
    }
}

impl Keys<NonNull<Node>> for (&SkipList, &Probe<'_>) {
    fn user(&self, node: NonNull<Node>) -> &[u8] {
        // SAFETY: the insert index holds only nodes of this list, which are initialised (list-1)
        // and live as long as the list.
        unsafe { Node::user(node) }
    }

    fn is_before(&self, node: NonNull<Node>) -> bool {
        let (list, probe) = self;
        list.is_before(node, probe)
    }
}

impl<'a> Entry<'a> {
    pub(super) fn key(self) -> InternalKey<'a> {
        // SAFETY: nodes live as long as the list, which is borrowed for 'a, and do not change (list-1).
        let (user, trailer) = unsafe { (Node::user(self.node), self.node.as_ref().trailer) };
        InternalKey::from_parts(user, trailer).expect("search keys are not inserted")
    }

    pub(super) fn value(self) -> &'a [u8] {
        // SAFETY: as in `key`.
        unsafe { Node::value(self.node) }
    }

    /// The entry's position, for returning to it later.
    pub(super) fn position(self) -> Position {
        Position(self.node)
    }
}

impl Position {
    /// The entry at this position.
    ///
    /// # Safety
    /// The position must belong to `list`.
    pub(super) unsafe fn entry(self, list: &SkipList) -> Entry<'_> {
        let _ = list;
        Entry {
            node: self.0,
            list: PhantomData,
        }
    }
}

impl<'a> Probe<'a> {
    fn new(key: InternalKey<'a>) -> Self {
        Self {
            prefix: head(key.user, 0),
            key,
        }
    }
}

impl Node {
    /// Allocates an unlinked node with null links.
    fn allocate(
        nodes: &mut Arena,
        values: &mut Arena,
        key: InternalKey<'_>,
        value: &[u8],
        height: usize,
    ) -> NonNull<Self> {
        let (user, links_len) = (key.user, height * size_of::<Link>());
        let short_len = if value.len() <= SHORT_VALUE_LEN {
            value.len()
        } else {
            0
        };
        let piece = nodes.allocate(links_len + size_of::<Self>() + user.len() + short_len);
        // SAFETY: the pieces have the required size and alignment and are exclusively ours
        // (arena-1), so they cannot overlap `user` or `value`.
        unsafe {
            for level in 0..height {
                let link = piece.cast::<Link>().add(level);
                link.write(Link::new(ptr::null_mut()));
            }
            let node = piece.add(links_len).cast::<Self>();
            let user_at = node.add(1).cast::<u8>();
            let value_at = if short_len == value.len() {
                user_at.add(user.len())
            } else {
                values.allocate(value.len())
            };
            user_at.copy_from_nonoverlapping(NonNull::from(user).cast(), user.len());
            value_at.copy_from_nonoverlapping(NonNull::from(value).cast(), value.len());
            node.write(Self {
                prefix: head(user, 0),
                trailer: key.trailer(),
                value: value_at,
                key_len: u32::try_from(user.len()).expect("keys are at most MAX_KEY_LEN"),
                value_len: u32::try_from(value.len()).expect("values are at most MAX_VALUE_LEN"),
            });
            node
        }
    }

    /// Prefetches the lowest link and the start of the key. `node` may be null.
    #[inline]
    fn prefetch(node: *const Self) {
        prefetch(node.cast::<Link>().wrapping_sub(1));
        prefetch(node.wrapping_add(1).wrapping_byte_add(16));
    }

    /// # Safety
    /// `node` was allocated with more than `level` links, and lives for `'a`.
    unsafe fn link<'a>(node: NonNull<Self>, level: usize) -> &'a Link {
        // SAFETY: links lie before the node, the lowest one nearest.
        unsafe { node.cast::<Link>().sub(level + 1).as_ref() }
    }

    /// # Safety
    /// `node` is initialised, no longer written to, and lives for `'a`.
    unsafe fn user<'a>(node: NonNull<Self>) -> &'a [u8] {
        // SAFETY: the key directly follows the node.
        unsafe {
            let len = node.as_ref().key_len as usize;
            NonNull::slice_from_raw_parts(node.add(1).cast(), len).as_ref()
        }
    }

    /// # Safety
    /// As for [`Node::user`].
    unsafe fn value<'a>(node: NonNull<Self>) -> &'a [u8] {
        // SAFETY: `value` points to `value_len` bytes in one of the list's arenas, which live as
        // long as the node.
        unsafe {
            let Self {
                value, value_len, ..
            } = *node.as_ref();
            NonNull::slice_from_raw_parts(value, value_len as usize).as_ref()
        }
    }

    /// # Safety
    /// As for [`Node::user`].
    #[inline]
    unsafe fn compare(node: NonNull<Self>, probe: &Probe<'_>) -> std::cmp::Ordering {
        // SAFETY: guaranteed by the caller.
        let header = unsafe { node.as_ref() };
        let order = header.prefix.cmp(&probe.prefix);
        if order != Equal {
            return order;
        }
        // SAFETY: guaranteed by the caller.
        let (user, other) = (unsafe { Self::user(node) }, probe.key.user);
        compare(behind_prefix(user), behind_prefix(other))
            // Prefixes are zero-padded, so only the length distinguishes "a" from "a\0".
            .then_with(|| user.len().cmp(&other.len()))
            .then_with(|| probe.key.trailer().cmp(&header.trailer))
    }
}

fn behind_prefix(user: &[u8]) -> &[u8] {
    user.get(8..).unwrap_or_default()
}

/// The height of a node: one node in four reaches each next level.
///
/// It is a hash of the key, so that a replay builds the same list. The hash includes the sequence
/// number, so that a client cannot choose keys that all get low heights.
fn tower_height(key: InternalKey<'_>) -> usize {
    let drawn = xxh3_64_with_seed(key.user, key.trailer());
    (1 + drawn.trailing_zeros() as usize / 2).min(HEIGHT_MAX)
}
