//! Selects the global allocator, and returns free memory to the operating system when the node is
//! idle (decision 7).
#![allow(unsafe_code)]

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Releases free memory. Takes a few milliseconds, during which allocations may block.
pub(crate) fn release() {
    ringwood_lsm::release_memory();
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
    fn release_keeps_live_allocations() {
        let held: Vec<Vec<u8>> = (0..1000).map(|n| vec![7; n]).collect();
        release();
        assert!(held.iter().flatten().all(|byte| *byte == 7));
    }
}
