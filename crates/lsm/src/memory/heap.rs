//! One heap for what the engine holds much of and for long: cached blocks, filters and memtables.
//!
//! The budget hands bytes from one holder to the next, and that bounds the process only if the next can use what the last gave up.
//! Allocators keep freed memory for the thread that had taken it, so a cache that is filled by one thread after another
//! would come to be held once for each. Here all threads and all stores of a process take from the same free memory. What is
//! short-lived stays with the program's allocator, where no thread waits for another. See decision 46.
//!
//! Which memory is free depends on other threads and stores, so nothing but addresses may depend on it.
//!
//! # Invariants
//! - heap-1: a piece is its owner's alone, and stays in place, until it is dropped.
//! - heap-2: the heap grows only for a piece that no free memory holds.

#![allow(unsafe_code)]

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ops::Deref;
use std::ptr::{self, NonNull};
use std::sync::Mutex;

use dlmalloc::Dlmalloc;

use crate::util::locks::lock;

/// Longer pieces are left to the program's allocator, which maps them: here each might add a region that no other fits.
const PIECE_LEN_MAX: usize = 1 << 20;
const REGION_LEN_MIN: usize = 4 << 20;
/// A region is such a part of all before it, at least, so that they are few: the heap walks through all when it grows.
const REGION_SHARE: usize = 8;
const PAGE_LEN: usize = 4096;
const GIVEN_BACK_LEN_MIN: usize = 8 << 10;

static HEAP: Heap = Heap::new();

struct Heap(Mutex<Dlmalloc<Regions>>);

impl Heap {
    const fn new() -> Self {
        let mut heap = Dlmalloc::new_with_allocator(Regions {
            may_grow: true,
            total_len: Cell::new(0),
            passed_by_len: 0,
        });
        heap.set_max_release_check_rate(0);
        Self(Mutex::new(heap))
    }

    fn take(&self, layout: Layout) -> Option<NonNull<u8>> {
        let mut heap = lock(&self.0);
        let len_before = heap.allocator().total_len.get();
        // SAFETY: the alignment of a layout is a power of two.
        let start = unsafe { heap.malloc(layout.size(), layout.align()) };
        // What is free all the same is of no use: gaps of short blocks, say, since values have become long.
        if heap.allocator().total_len.get() > len_before {
            heap.allocator_mut().passed_by_len = 0;
            give_back(&mut heap);
        }
        NonNull::new(start)
    }

    /// Notes a piece that is too long for it, to which what is free is of no use either. Pages go back whenever such pieces have
    /// come to twice as much: soon where they begin to come, and ever more seldom while they go on.
    fn note_passed_by(&self, len: usize) {
        let mut heap = lock(&self.0);
        let passed_by_len = &mut heap.allocator_mut().passed_by_len;
        let due = (*passed_by_len + 1).next_power_of_two();
        *passed_by_len += len as u64;
        if *passed_by_len >= due.max(REGION_LEN_MIN as u64) {
            give_back(&mut heap);
        }
    }
}

/// The heap does not tell what is free: so all of it is taken, the longest first.
///
/// INVARIANT heap-2: it is locked to the end, or others would find nothing free meanwhile.
#[cold]
fn give_back(heap: &mut Dlmalloc<Regions>) {
    heap.allocator_mut().may_grow = false;
    let mut taken = Vec::new();
    let mut len = heap.allocator().total_len.get();
    // SAFETY: what is taken is ours alone, and is freed once.
    unsafe {
        while len >= GIVEN_BACK_LEN_MIN {
            let start = heap.c_malloc(len);
            if start.is_null() {
                len /= 2;
            } else {
                discard(start, len);
                taken.push(start);
            }
        }
        for start in taken {
            heap.c_free(start);
        }
    }
    heap.allocator_mut().may_grow = true;
}

/// Where the heap's memory comes from: the program's allocator, for good. Only pages go back, by [`give_back`].
struct Regions {
    may_grow: bool,
    total_len: Cell<usize>,
    /// Of pieces that were too long for them, since the last was added.
    passed_by_len: u64,
}

// SAFETY: a region is as long as is said, nobody else's, and never freed. It is flagged so that it is not joined with another.
unsafe impl dlmalloc::Allocator for Regions {
    fn alloc(&self, least_len: usize) -> (*mut u8, usize, u32) {
        const NEITHER_JOINED_NOR_FREED: u32 = 1;
        if !self.may_grow {
            return (ptr::null_mut(), 0, 0);
        }
        let share = (self.total_len.get() / REGION_SHARE).next_multiple_of(PAGE_LEN);
        let len = share.max(REGION_LEN_MIN).max(least_len);
        self.total_len.set(self.total_len.get() + len);
        let region = Box::<[u8]>::new_uninit_slice(len);
        (Box::into_raw(region).cast(), len, NEITHER_JOINED_NOR_FREED)
    }

    fn remap(&self, _: *mut u8, _: usize, _: usize, _: bool) -> *mut u8 {
        ptr::null_mut()
    }

    fn free_part(&self, _: *mut u8, _: usize, _: usize) -> bool {
        false
    }

    fn free(&self, _: *mut u8, _: usize) -> bool {
        false
    }

    fn can_release_part(&self, _: u32) -> bool {
        false
    }

    fn allocates_zeros(&self) -> bool {
        false
    }

    fn page_size(&self) -> usize {
        PAGE_LEN
    }
}

/// Bytes that are not initialised.
pub(crate) struct Piece {
    start: NonNull<u8>,
    layout: Layout,
}

// SAFETY: it owns its bytes (heap-1), and hands out nothing but their address.
unsafe impl Send for Piece {}
// SAFETY: as above.
unsafe impl Sync for Piece {}

impl Piece {
    pub(crate) fn new(layout: Layout) -> Self {
        let start = if layout.size() <= PIECE_LEN_MAX {
            HEAP.take(layout)
        } else {
            HEAP.note_passed_by(layout.size());
            // SAFETY: the size is not zero.
            NonNull::new(unsafe { alloc::alloc(layout) })
        };
        let start = start.unwrap_or_else(|| alloc::handle_alloc_error(layout));
        Self { start, layout }
    }

    pub(crate) const fn start(&self) -> NonNull<u8> {
        self.start
    }

    pub(crate) const fn len(&self) -> usize {
        self.layout.size()
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        let (start, layout) = (self.start.as_ptr(), self.layout);
        // SAFETY: it goes back once, to where its size says that it came from, with the layout that it was taken with.
        unsafe {
            if layout.size() <= PIECE_LEN_MAX {
                lock(&HEAP.0).free(start, layout.size(), layout.align());
            } else {
                alloc::dealloc(start, layout);
            }
        }
    }
}

/// Hands the system back what memtables and caches have held and no longer do, of all stores of this process.
///
/// Otherwise it is mostly kept for the next that need it. A store calls this when its last handle is gone; call it when one rests behind a load. Writes and
/// reads from the disk may wait meanwhile, the longer the more is free. Gives nothing back but on Linux.
pub fn give_back_memory() {
    give_back(&mut lock(&HEAP.0));
}

/// Gives memory back when it is dropped.
pub(crate) struct GiveBack;

impl Drop for GiveBack {
    fn drop(&mut self) {
        give_back_memory();
    }
}

/// Has the system take back the pages within these bytes; they come again when they are touched.
///
/// # Safety
/// The bytes are the caller's alone, and what they hold is not needed.
#[cfg(all(target_os = "linux", not(miri)))]
unsafe fn discard(start: *mut u8, len: usize) {
    use rustix::mm::{Advice, madvise};
    let page_len = rustix::param::page_size();
    let skipped = start.align_offset(page_len);
    let len = len.saturating_sub(skipped) / page_len * page_len;
    let first = start.wrapping_add(skipped).cast();
    // SAFETY: the pages are within the bytes. Where it fails, they stay.
    let _ = unsafe { madvise(first, len, Advice::LinuxDontNeed) };
}

#[cfg(not(all(target_os = "linux", not(miri))))]
const unsafe fn discard(_: *mut u8, _: usize) {}

/// Items that never change. Most are dropped soon; those that are to stay are moved to the heap.
pub(crate) struct Buffer<T>(Place<T>);

enum Place<T> {
    Passing(Box<[T]>),
    /// Holds nothing but `T`s, all initialised.
    Kept(Piece),
}

impl<T: Copy> Buffer<T> {
    /// Moves the items to the heap.
    pub(crate) fn keep(&mut self) {
        const { assert!(size_of::<T>() > 0) };
        let Place::Passing(items) = &self.0 else {
            return;
        };
        let layout = Layout::for_value(&**items);
        if layout.size() > PIECE_LEN_MAX {
            return HEAP.note_passed_by(layout.size());
        }
        let piece = Piece::new(layout);
        let to = piece.start.cast::<T>().as_ptr();
        // SAFETY: the piece has their layout and is ours alone (heap-1); a copy of a `T` is one.
        unsafe { to.copy_from_nonoverlapping(items.as_ptr(), items.len()) };
        self.0 = Place::Kept(piece);
    }
}

impl<T> From<Vec<T>> for Buffer<T> {
    fn from(items: Vec<T>) -> Self {
        Self(Place::Passing(items.into()))
    }
}

impl<T> Deref for Buffer<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        match &self.0 {
            Place::Passing(items) => items,
            Place::Kept(piece) => {
                let count = piece.len() / size_of::<T>();
                // SAFETY: `keep` has filled it with so many, and nobody writes to it again.
                unsafe { NonNull::slice_from_raw_parts(piece.start.cast(), count).as_ref() }
            }
        }
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    #[test]
    fn what_is_kept_stays_as_it_is_while_the_rest_is_given_back_heap_1() {
        #[derive(Clone, Copy, Debug, PartialEq)]
        #[repr(align(64))]
        struct Line(usize);

        let counts = [0, 1, 63, 64, 65, 1000, PIECE_LEN_MAX / 64, 20_000];
        let lines = |count: usize| (count..2 * count).map(Line).collect::<Vec<_>>();
        let keep = |count| {
            let mut buffer = Buffer::from(lines(count));
            buffer.keep();
            buffer.keep();
            buffer
        };
        let pairs = counts.map(|count| (keep(count), keep(1500)));
        let buffers = pairs.map(|(buffer, _gap_behind_it)| buffer);
        give_back_memory();
        for (buffer, count) in buffers.iter().zip(counts) {
            assert!(buffer.as_ptr().is_aligned());
            assert!(**buffer == *lines(count), "{count}");
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "regions are never freed")]
    fn a_thread_gets_what_another_has_given_up_heap_2() {
        let heap = Heap::new();
        let layout = Layout::new::<[u8; 4200]>();
        let fill_and_empty = || {
            let pieces: Vec<_> = (0..3000).map(|_| heap.take(layout)).collect();
            for piece in pieces {
                // SAFETY: it was taken so.
                unsafe { lock(&heap.0).free(piece.unwrap().as_ptr(), 4200, 1) };
            }
            give_back(&mut lock(&heap.0));
            lock(&heap.0).allocator().total_len.get()
        };
        let lens =
            [(); 3].map(|()| std::thread::scope(|s| s.spawn(fill_and_empty).join().unwrap()));
        assert_eq!(lens, [4 * REGION_LEN_MIN; 3]);
    }

    #[test]
    #[cfg(all(target_os = "linux", not(miri)))]
    fn free_pages_go_back_when_much_new_memory_is_taken() {
        const LEN: usize = 256 << 10;
        let heap = Heap::new();
        let start = heap.take(Layout::new::<[u8; LEN]>()).unwrap().as_ptr();
        // SAFETY: it was taken so; regions stay, and nobody else has this heap.
        let middle = || unsafe { start.add(LEN / 2).read_volatile() };
        // SAFETY: as above.
        unsafe {
            start.write_bytes(7, LEN);
            lock(&heap.0).free(start, LEN, 1);
        }
        heap.note_passed_by(REGION_LEN_MIN - 1);
        assert_eq!(middle(), 7);
        heap.note_passed_by(1);
        assert_eq!(middle(), 0);
        // SAFETY: as above; the heap keeps nothing in the middle of what is free.
        unsafe { start.add(LEN / 2).write(7) };
        heap.note_passed_by(REGION_LEN_MIN - 1);
        assert_eq!(middle(), 7, "not before they have come to twice as much");
        heap.take(Layout::new::<[u8; REGION_LEN_MIN]>()).unwrap();
        assert_eq!(middle(), 0, "at once where it grows");
    }
}
