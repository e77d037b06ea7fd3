//! Memory management: the per-store budget, the process-wide heap, and zero-copy slices.

pub(crate) mod budget;
pub(crate) mod heap;
pub(crate) mod slice;
