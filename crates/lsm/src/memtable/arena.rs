//! Memory that is handed out piece by piece, and given back all at once when the arena is dropped.
//!
//! Chunks double from 64 KiB to 1 MiB, so that an idle keyspace costs little; a piece that would fill a good
//! part of one gets its own.
//!
//! # Invariants
//! - arena-1: no byte belongs to two pieces.
//! - arena-2: a piece stays in place, writable through its pointer, until the arena is dropped.

use std::ptr::{self, NonNull};

/// What every piece's address and length is a multiple of.
pub(super) const ALIGN: usize = size_of::<u64>();

const FIRST_CHUNK_LEN: usize = 64 << 10;
const LAST_CHUNK_LEN: usize = 1 << 20;
/// Left free at the end of what we ask for, so that the allocator's own header fits the size class too.
const ALLOCATOR_HEADER_LEN: usize = 32;

pub(super) struct Arena {
    /// Each is empty, and is never touched again: pieces are cut from its capacity.
    chunks: Vec<Vec<u64>>,
    /// Where the next piece begins, and how many bytes are left there.
    next: *mut u8,
    unused: usize,
    next_chunk_len: usize,
    allocated: usize,
}

impl Arena {
    pub(super) fn new() -> Self {
        Self {
            chunks: Vec::new(),
            next: ptr::null_mut(),
            unused: 0,
            next_chunk_len: FIRST_CHUNK_LEN,
            allocated: 0,
        }
    }

    /// A piece of `len` bytes, at least one; not initialised.
    pub(super) fn allocate(&mut self, len: usize) -> NonNull<u8> {
        let len = len.next_multiple_of(ALIGN);
        if len > self.unused {
            if len > self.next_chunk_len / 4 {
                return self.add_chunk(len);
            }
            self.unused = self.next_chunk_len - ALLOCATOR_HEADER_LEN;
            self.next = self.add_chunk(self.unused).as_ptr();
            self.next_chunk_len = (2 * self.next_chunk_len).min(LAST_CHUNK_LEN);
        }
        let piece = self.next;
        self.next = piece.wrapping_add(len);
        self.unused -= len;
        NonNull::new(piece).expect("it lies in a chunk")
    }

    /// Bytes taken from the allocator, used or not.
    pub(super) fn allocated(&self) -> usize {
        self.allocated
    }

    /// Bytes of them that no piece will be cut from any more.
    pub(super) fn filled(&self) -> usize {
        self.allocated - self.unused
    }

    #[cold]
    fn add_chunk(&mut self, len: usize) -> NonNull<u8> {
        let mut chunk = Vec::<u64>::with_capacity(len / ALIGN);
        let start = chunk.as_mut_ptr();
        self.chunks.push(chunk);
        self.allocated += len + ALLOCATOR_HEADER_LEN;
        NonNull::new(start.cast()).expect("a vector has an address")
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    #[test]
    fn pieces_lie_apart_and_within_chunks_arena_1_arena_2() {
        let mut arena = Arena::new();
        let lens = [1, 8, 100, 5000, 20_000, 70_000, 300_000, 3, 1 << 21].repeat(20);
        let mut pieces: Vec<_> = lens
            .iter()
            .map(|&len| (arena.allocate(len).addr().get(), len))
            .collect();
        pieces.sort_unstable();
        assert!(pieces.is_sorted_by(|(start, len), (next, _)| start + len <= *next));
        for (start, len) in pieces {
            assert!(start.is_multiple_of(ALIGN));
            assert!(arena.chunks.iter().any(|chunk| {
                let first = chunk.as_ptr().addr();
                first <= start && start + len <= first + ALIGN * chunk.capacity()
            }));
        }
    }

    #[test]
    fn takes_little_at_first_and_counts_everything() {
        let mut arena = Arena::new();
        assert_eq!(arena.allocated(), 0);
        arena.allocate(100);
        assert_eq!(arena.allocated(), FIRST_CHUNK_LEN);
        let taken = arena.filled();
        assert!((100..200).contains(&taken), "a piece and a header");
        arena.allocate(100_000);
        let large = arena.allocated() - FIRST_CHUNK_LEN;
        assert!((100_000..100_100).contains(&large), "a chunk of its own");
        for _ in 0..3000 {
            arena.allocate(1000);
        }
        assert!(arena.allocated() - large >= 3_000_000);
        assert!(arena.allocated() - large < 3_000_000 + 2 * LAST_CHUNK_LEN);
    }
}
