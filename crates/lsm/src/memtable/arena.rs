//! A bump allocator for a memtable. All of its memory is freed when the arena is dropped.
//!
//! Small pieces are cut from shared chunks, and a large piece gets its own chunk. Chunks are no
//! larger than cached blocks, so that they fit in the gaps that the block cache leaves in the
//! [heap](crate::memory::heap) when it shrinks.
//!
//! # Invariants
//! - arena-1: no byte belongs to two pieces.
//! - arena-2: a piece does not move, and is writable through its pointer, until the arena is
//!   dropped.

use std::alloc::Layout;
use std::ptr::{self, NonNull};

use crate::memory::heap::Allocation;

/// The alignment of every piece's address and size.
pub(super) const ALIGN: usize = size_of::<u64>();

const CHUNK_LEN_MAX: usize = 4096;
/// Larger pieces get their own chunk, so at most this much of a chunk is wasted.
const SHORT_LEN_MAX: usize = CHUNK_LEN_MAX / 4;
/// The memory per chunk that the heap and the chunk list use.
const CHUNK_OVERHEAD: usize = 16 + size_of::<Allocation>();
/// The first reservation is small, so that an idle keyspace costs little.
const FIRST_STEP: usize = 8 << 10;
const LAST_STEP: usize = 1 << 20;

pub(super) struct Arena {
    chunks: Vec<Allocation>,
    /// The start of the next piece. `unused` bytes remain there.
    next: *mut u8,
    unused: usize,
    taken: usize,
}

impl Arena {
    pub(super) fn new() -> Self {
        Self {
            chunks: Vec::new(),
            next: ptr::null_mut(),
            unused: 0,
            taken: 0,
        }
    }

    /// Allocates `len` uninitialised bytes. `len` must not be 0.
    #[inline]
    pub(super) fn allocate(&mut self, len: usize) -> NonNull<u8> {
        let len = len.next_multiple_of(ALIGN);
        if len > self.unused {
            if len > SHORT_LEN_MAX {
                return self.add_chunk(len);
            }
            // Size the chunk as a multiple of `len`, because the next pieces probably have the same
            // size.
            self.unused = CHUNK_LEN_MAX - CHUNK_LEN_MAX % len;
            self.next = self.add_chunk(self.unused).as_ptr();
        }
        let piece = self.next;
        self.next = piece.wrapping_add(len);
        self.unused -= len;
        NonNull::new(piece).expect("it lies in a chunk")
    }

    /// The bytes to reserve in the budget. This grows in steps ahead of the chunks, so that the
    /// cache is rarely resized.
    pub(super) fn allocated(&self) -> usize {
        match self.taken {
            0 => 0,
            1..LAST_STEP => self.taken.next_power_of_two().max(FIRST_STEP),
            _ => self.taken.next_multiple_of(LAST_STEP),
        }
    }

    /// The bytes that are used or wasted.
    pub(super) fn filled(&self) -> usize {
        self.taken - self.unused
    }

    fn add_chunk(&mut self, len: usize) -> NonNull<u8> {
        let layout = Layout::from_size_align(len, ALIGN).expect("it is to hold what is in memory");
        let chunk = Allocation::new(layout);
        let start = chunk.start();
        self.chunks.push(chunk);
        self.taken += len + CHUNK_OVERHEAD;
        start
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    #[test]
    fn allocations_are_disjoint_aligned_and_within_chunks_arena_1_arena_2() {
        let mut arena = Arena::new();
        let lens = [1, 8, 100, 1000, 1024, 1025, 70_000, 3, 1 << 21].repeat(40);
        let mut pieces: Vec<_> = lens
            .iter()
            .map(|&len| (arena.allocate(len).addr().get(), len))
            .collect();
        pieces.sort_unstable();
        assert!(pieces.is_sorted_by(|(start, len), (next, _)| start + len <= *next));
        for (start, len) in pieces {
            assert!(start.is_multiple_of(ALIGN));
            assert!(arena.chunks.iter().any(|chunk| {
                let first = chunk.start().addr().get();
                first <= start && start + len <= first + chunk.len()
            }));
        }
    }

    #[test]
    fn arena_counts_all_bytes_and_reserves_memory_in_steps() {
        let mut arena = Arena::new();
        assert_eq!(arena.allocated(), 0);
        arena.allocate(100);
        let filled = 104 + CHUNK_OVERHEAD;
        assert_eq!((arena.filled(), arena.allocated()), (filled, 8 << 10));
        arena.allocate(100_000);
        let filled = filled + 100_000 + CHUNK_OVERHEAD;
        assert_eq!((arena.filled(), arena.allocated()), (filled, 128 << 10));
        for _ in 0..3000 {
            arena.allocate(1000);
        }
        assert!((3_000_000..3_050_000).contains(&(arena.filled() - filled)));
        assert_eq!(arena.allocated(), 3 << 20);
    }
}
