//! A process-wide heap for the engine's large, long-lived memory: cached blocks, filters and
//! memtables.
//!
//! The memory budget moves bytes from one consumer to another. That bounds the process only if
//! memory freed by one consumer can be reused by the next. General-purpose allocators keep freed
//! memory in per-thread arenas, so a cache filled by several threads in turn would be resident once
//! per thread. This heap gives all threads and stores one pool of free memory. Short-lived
//! allocations stay with the global allocator, which has no lock contention. See decision 46.
//!
//! The free list depends on other threads and stores. To keep the engine deterministic, nothing but
//! addresses may depend on it.
//!
//! # Invariants
//! - heap-1: an allocation belongs exclusively to its owner and does not move until it is dropped.
//! - heap-2: the heap grows only for an allocation that does not fit in free memory.

#![allow(unsafe_code)]

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ops::Deref;
use std::ptr::{self, NonNull};
use std::sync::Mutex;

use dlmalloc::Dlmalloc;

use crate::util::locks::lock;

/// Larger allocations go to the global allocator, which maps them. In this heap, each could add a
/// region that fits no later allocation.
const ALLOCATION_LEN_MAX: usize = 1 << 20;
const REGION_LEN_MIN: usize = 4 << 20;
/// A new region is at least the heap's size divided by this. That keeps the regions few, which
/// matters because growing the heap visits all of them.
const REGION_SHARE: usize = 8;
const PAGE_LEN: usize = 4096;
const RELEASE_LEN_MIN: usize = 8 << 10;

static HEAP: Heap = Heap::new();

struct Heap(Mutex<Dlmalloc<Regions>>);

impl Heap {
    const fn new() -> Self {
        let mut heap = Dlmalloc::new_with_allocator(Regions {
            may_grow: true,
            total_len: Cell::new(0),
            oversized_len: 0,
        });
        heap.set_max_release_check_rate(0);
        Self(Mutex::new(heap))
    }

    fn take(&self, layout: Layout) -> Option<NonNull<u8>> {
        let mut heap = lock(&self.0);
        let len_before = heap.allocator().total_len.get();
        // SAFETY: a layout's alignment is a power of two.
        let start = unsafe { heap.malloc(layout.size(), layout.align()) };
        // If the heap had to grow, its free memory is too fragmented to be useful, for example
        // because values have become larger than the freed blocks. Release it.
        if heap.allocator().total_len.get() > len_before {
            heap.allocator_mut().oversized_len = 0;
            release_free_pages(&mut heap);
        }
        NonNull::new(start)
    }

    /// Records an allocation that is too large for this heap and so cannot reuse its free memory.
    ///
    /// Free pages are released each time the total of such allocations doubles: soon after they
    /// begin, and less often as they continue.
    fn record_oversized(&self, len: usize) {
        let mut heap = lock(&self.0);
        let oversized_len = &mut heap.allocator_mut().oversized_len;
        let due = (*oversized_len + 1).next_power_of_two();
        *oversized_len += len as u64;
        if *oversized_len >= due.max(REGION_LEN_MIN as u64) {
            release_free_pages(&mut heap);
        }
    }
}

/// Returns the heap's free pages to the operating system.
///
/// dlmalloc cannot list its free chunks, so this allocates all of them, largest first, discards
/// their pages and frees them again.
///
/// INVARIANT heap-2: the heap stays locked throughout, or other threads would find no free memory.
#[cold]
fn release_free_pages(heap: &mut Dlmalloc<Regions>) {
    heap.allocator_mut().may_grow = false;
    let mut taken = Vec::new();
    let total_len = heap.allocator().total_len.get();
    let mut len = total_len;
    // SAFETY: each chunk allocated here is exclusively ours and is freed once.
    unsafe {
        while len >= RELEASE_LEN_MIN {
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
    debug_assert!(
        heap.allocator().total_len.get() == total_len,
        "heap-2: releasing free pages does not grow the heap"
    );
    heap.allocator_mut().may_grow = true;
}

/// Supplies the heap with regions from the global allocator. Regions are never freed;
/// [`release_free_pages`] only discards their pages.
struct Regions {
    may_grow: bool,
    total_len: Cell<usize>,
    /// Total size of the oversized allocations since the last region was added.
    oversized_len: u64,
}

// SAFETY: each region has the reported size, is exclusively the heap's, and is never freed. Its
// flag keeps dlmalloc from merging it with another region.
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

/// An owned block of uninitialised memory.
pub(crate) struct Allocation {
    start: NonNull<u8>,
    layout: Layout,
}

// SAFETY: it owns its bytes (heap-1) and exposes only their address.
unsafe impl Send for Allocation {}
// SAFETY: as above.
unsafe impl Sync for Allocation {}

impl Allocation {
    pub(crate) fn new(layout: Layout) -> Self {
        let start = if layout.size() <= ALLOCATION_LEN_MAX {
            HEAP.take(layout)
        } else {
            HEAP.record_oversized(layout.size());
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

impl Drop for Allocation {
    fn drop(&mut self) {
        let (start, layout) = (self.start.as_ptr(), self.layout);
        // SAFETY: the block is freed once, with its original layout. Its size determines which
        // allocator it came from.
        unsafe {
            if layout.size() <= ALLOCATION_LEN_MAX {
                lock(&HEAP.0).free(start, layout.size(), layout.align());
            } else {
                alloc::dealloc(start, layout);
            }
        }
    }
}

/// Returns unused memtable and cache memory to the operating system, for all stores in the process.
///
/// The engine otherwise keeps most freed memory for reuse. A store calls this when its last handle
/// is dropped. Call it yourself when a store becomes idle after a burst of load.
///
/// Writes and uncached reads may block during the call, for longer if more memory is free. It has
/// an effect only on Linux.
pub fn release_memory() {
    release_free_pages(&mut lock(&HEAP.0));
}

/// Calls [`release_memory`] when dropped.
pub(crate) struct ReleaseOnDrop;

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        release_memory();
    }
}

/// Discards the whole pages within a byte range. They are mapped again on the next access.
///
/// # Safety
/// The caller must own the bytes exclusively and must not need their contents.
#[cfg(all(target_os = "linux", not(miri)))]
unsafe fn discard(start: *mut u8, len: usize) {
    use rustix::mm::{Advice, madvise};
    let page_len = rustix::param::page_size();
    let skipped = start.align_offset(page_len);
    let len = len.saturating_sub(skipped) / page_len * page_len;
    let first = start.wrapping_add(skipped).cast();
    // SAFETY: the pages lie within the caller's bytes. If the call fails, they stay mapped.
    let _ = unsafe { madvise(first, len, Advice::LinuxDontNeed) };
}

#[cfg(not(all(target_os = "linux", not(miri))))]
const unsafe fn discard(_: *mut u8, _: usize) {}

/// An immutable array. It starts on the global allocator, because most buffers are dropped soon,
/// and moves to the shared heap if it is to be kept.
pub(crate) struct Buffer<T>(Storage<T>);

enum Storage<T> {
    Transient(Box<[T]>),
    /// Contains only initialised `T`s.
    Shared(Allocation),
}

impl<T: Copy> Buffer<T> {
    /// Moves the items to the shared heap.
    pub(crate) fn keep(&mut self) {
        const { assert!(size_of::<T>() > 0) };
        let Storage::Transient(items) = &self.0 else {
            return;
        };
        let layout = Layout::for_value(&**items);
        if layout.size() > ALLOCATION_LEN_MAX {
            return HEAP.record_oversized(layout.size());
        }
        let allocation = Allocation::new(layout);
        let to = allocation.start.cast::<T>().as_ptr();
        // SAFETY: the allocation has the items' layout and is exclusively ours (heap-1), and `T` is
        // `Copy`.
        unsafe { to.copy_from_nonoverlapping(items.as_ptr(), items.len()) };
        self.0 = Storage::Shared(allocation);
    }
}

impl<T> From<Vec<T>> for Buffer<T> {
    fn from(items: Vec<T>) -> Self {
        Self(Storage::Transient(items.into()))
    }
}

impl<T> Deref for Buffer<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        match &self.0 {
            Storage::Transient(items) => items,
            Storage::Shared(allocation) => {
                let count = allocation.len() / size_of::<T>();
                // SAFETY: `keep` initialised `count` items, and they are never written again.
                unsafe { NonNull::slice_from_raw_parts(allocation.start.cast(), count).as_ref() }
            }
        }
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    #[test]
    fn releasing_free_memory_preserves_live_buffers_heap_1() {
        #[derive(Clone, Copy, Debug, PartialEq)]
        #[repr(align(64))]
        struct Line(usize);

        let counts = [0, 1, 63, 64, 65, 1000, ALLOCATION_LEN_MAX / 64, 20_000];
        let lines = |count: usize| (count..2 * count).map(Line).collect::<Vec<_>>();
        let keep = |count| {
            let mut buffer = Buffer::from(lines(count));
            buffer.keep();
            buffer.keep();
            buffer
        };
        let pairs = counts.map(|count| (keep(count), keep(1500)));
        let buffers = pairs.map(|(buffer, _gap_behind_it)| buffer);
        release_memory();
        for (buffer, count) in buffers.iter().zip(counts) {
            assert!(buffer.as_ptr().is_aligned());
            assert!(**buffer == *lines(count), "{count}");
        }
    }

    #[test]
    #[cfg(not(miri))] // Regions are never freed, which Miri reports as a leak.
    fn memory_freed_by_one_thread_is_reused_by_another_heap_2() {
        let heap = Heap::new();
        let layout = Layout::new::<[u8; 4200]>();
        let fill_and_empty = || {
            let pieces: Vec<_> = (0..3000).map(|_| heap.take(layout)).collect();
            for allocation in pieces {
                // SAFETY: this heap allocated the block with the same size and alignment.
                unsafe { lock(&heap.0).free(allocation.unwrap().as_ptr(), 4200, 1) };
            }
            release_free_pages(&mut lock(&heap.0));
            lock(&heap.0).allocator().total_len.get()
        };
        let lens =
            [(); 3].map(|()| std::thread::scope(|s| s.spawn(fill_and_empty).join().unwrap()));
        assert_eq!(lens, [4 * REGION_LEN_MIN; 3]);
    }

    #[test]
    #[cfg(all(target_os = "linux", not(miri)))]
    fn free_pages_are_released_after_large_new_allocations() {
        const LEN: usize = 256 << 10;
        let heap = Heap::new();
        let start = heap.take(Layout::new::<[u8; LEN]>()).unwrap().as_ptr();
        // SAFETY: the address is in a block of this heap. Regions are never freed, and no other
        // thread uses the heap.
        let middle = || unsafe { start.add(LEN / 2).read_volatile() };
        // SAFETY: as above.
        unsafe {
            start.write_bytes(7, LEN);
            lock(&heap.0).free(start, LEN, 1);
        }
        heap.record_oversized(REGION_LEN_MIN - 1);
        assert_eq!(middle(), 7);
        heap.record_oversized(1);
        assert_eq!(middle(), 0);
        // SAFETY: as above. The heap stores no metadata in the middle of a free block.
        unsafe { start.add(LEN / 2).write(7) };
        heap.record_oversized(REGION_LEN_MIN - 1);
        assert_eq!(middle(), 7, "not before they have come to twice as much");
        heap.take(Layout::new::<[u8; REGION_LEN_MIN]>()).unwrap();
        assert_eq!(middle(), 0, "at once where it grows");
    }
}
