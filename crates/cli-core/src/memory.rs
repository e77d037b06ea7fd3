//! Selects the global allocator, and returns free memory to the operating system when the node is
//! idle (decision 46).
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Like [`MiMalloc`], but avoids its path for aligned blocks, which takes twice the instructions.
struct Allocator;

/// Every block of mimalloc has the alignment of a word, and a longer block has twice that.
const WORD: usize = size_of::<usize>();

// SAFETY: all blocks come from mimalloc, which can resize and free a block of either path.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller passes a valid layout, and each call accepts its size and alignment.
        unsafe {
            match layout.align() <= WORD || layout.align() <= layout.size().min(2 * WORD) {
                true if layout.size() <= libmimalloc_sys::MI_SMALL_SIZE_MAX => {
                    libmimalloc_sys::mi_malloc_small(layout.size()).cast()
                }
                true => libmimalloc_sys::mi_malloc(layout.size()).cast(),
                false => MiMalloc.alloc(layout),
            }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller meets the same contract.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller meets the same contract.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller meets the same contract.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

/// Makes a node with a small `memory_budget` return free pages at once, at the cost of page faults.
/// By default, mimalloc can keep more than such a budget after a burst of large requests.
///
/// Call it before the node starts its threads. `MIMALLOC_*` variables override it.
pub fn configure(memory_budget: usize) {
    if memory_budget < 128 << 20 {
        for (option, value) in [
            (libmimalloc_sys::mi_option_purge_delay, 0),
            (libmimalloc_sys::mi_option_generic_collect, 100),
            (libmimalloc_sys::mi_option_page_full_retain, 0),
        ] {
            // SAFETY: the call takes no pointers, and no other thread is allocating yet.
            unsafe { libmimalloc_sys::mi_option_set_default(option, value) };
        }
    }
}

/// Returns the part of `memory_budget` that a node's block cache leaves to the rest of the process:
/// its code, the requests in flight and fragmentation. See decision 46.
#[must_use]
pub fn headroom(memory_budget: usize) -> usize {
    (memory_budget / 6).min(512 << 20)
}

/// Releases free memory. Takes a few milliseconds, during which allocations may block.
pub fn release() {
    // SAFETY: `mi_collect` takes no pointers, is thread-safe, and touches only free memory.
    unsafe { libmimalloc_sys::mi_collect(true) };
    // C libraries such as zstd use the system allocator.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: `malloc_trim` takes no pointers, is thread-safe, and touches only free memory.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_of_wide_elements_are_aligned() {
        let held: Vec<Vec<u128>> = (0..2000).map(|n| vec![7; n / 4]).collect();
        let address = |block: &Vec<u128>| std::hint::black_box(block.as_ptr());
        assert!(held.iter().all(|block| address(block).is_aligned()));
    }

    #[test]
    fn release_keeps_live_allocations() {
        let held: Vec<Vec<u8>> = (0..1000).map(|n| vec![7; n]).collect();
        release();
        assert!(held.iter().flatten().all(|byte| *byte == 7));
    }
}
