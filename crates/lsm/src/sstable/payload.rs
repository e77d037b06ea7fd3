//! The decompressed bytes of a block, before they are parsed as a particular kind.

use super::format::BLOCK_HEADER_LEN;
use crate::memory::budget::allocated_len;
use crate::memory::heap::Buffer;

/// A decompressed payload. An uncompressed block keeps its header in the buffer, which saves a
/// copy.
pub(crate) struct Payload {
    bytes: Buffer<u8>,
    start: usize,
}

impl Payload {
    pub(super) fn behind_header(block: Vec<u8>) -> Self {
        debug_assert!(block.len() >= BLOCK_HEADER_LEN);
        Self {
            bytes: block.into(),
            start: BLOCK_HEADER_LEN,
        }
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    pub(super) fn memory_used(&self) -> usize {
        allocated_len(self.bytes.len())
    }

    pub(super) fn keep(&mut self) {
        self.bytes.keep();
    }
}

impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Self {
        Self {
            bytes: bytes.into(),
            start: 0,
        }
    }
}
