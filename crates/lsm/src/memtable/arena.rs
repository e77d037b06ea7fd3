//! Memory that is handed out piece by piece, and given back all at once when the arena is dropped.
//!
//! Short pieces are cut from chunks; a long one is a chunk of its own. A cache that gives way to a memtable leaves gaps as long as
//! its blocks, all over the [heap](crate::memory::heap); so chunks are no longer than those.
//!
//! # Invariants
//! - arena-1: no byte belongs to two pieces.
//! - arena-2: a piece stays in place, writable through its pointer, until the arena is dropped.

use std::alloc::Layout;
use std::ptr::{self, NonNull};

use crate::memory::heap::Allocation;

/// What every piece's address and length is a multiple of.
pub(super) const ALIGN: usize = size_of::<u64>();

const CHUNK_LEN_MAX: usize = 4096;
/// No more than this is left unused at the end of a chunk.
const SHORT_LEN_MAX: usize = CHUNK_LEN_MAX / 4;
/// What the heap and the list of chunks take for each.
const CHUNK_OVERHEAD: usize = 16 + size_of::<Allocation>();
/// So that an idle keyspace costs little.
const FIRST_STEP: usize = 8 << 10;
const LAST_STEP: usize = 1 << 20;

pub(super) struct Arena {
    chunks: Vec<Allocation>,
    /// Where the next piece begins, and how many bytes are left there.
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

    /// A piece of `len` bytes, at least one; not initialised.
    pub(super) fn allocate(&mut self, len: usize) -> NonNull<u8> {
        let len = len.next_multiple_of(ALIGN);
        if len > self.unused {
            if len > SHORT_LEN_MAX {
                return self.add_chunk(len);
            }
            // The next pieces are likely to be as long as this one.
            self.unused = CHUNK_LEN_MAX - CHUNK_LEN_MAX % len;
            self.next = self.add_chunk(self.unused).as_ptr();
        }
        let piece = self.next;
        self.next = piece.wrapping_add(len);
        self.unused -= len;
        NonNull::new(piece).expect("it lies in a chunk")
    }

    /// Bytes to be reserved for it. They grow in steps, ahead of the chunks, so that the cache is seldom asked to give way.
    pub(super) fn allocated(&self) -> usize {
        match self.taken {
            0 => 0,
            1..LAST_STEP => self.taken.next_power_of_two().max(FIRST_STEP),
            _ => self.taken.next_multiple_of(LAST_STEP),
        }
    }

    /// Bytes of them that no piece will be cut from any more.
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
    fn pieces_lie_apart_and_within_chunks_arena_1_arena_2() {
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
    fn counts_everything_and_reserves_ahead_in_steps() {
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
