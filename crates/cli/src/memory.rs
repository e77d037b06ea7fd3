//! Returns free memory of the engine and the allocator to the operating system when the node is
//! idle (decision 7).
#![allow(unsafe_code)]

/// Releases free memory. Takes a few milliseconds, during which allocations may block.
pub(crate) fn release() {
    ringwood_lsm::release_memory();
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
