//! CPU prefetch hints, which let several cache misses overlap.
#![allow(unsafe_code)]

const LINE_LEN: usize = 64;
/// Beyond this many bytes the hardware prefetcher has detected the access pattern.
const LEN_MAX: usize = 1024;

/// Prefetches the cache line at `address`, which need not be valid. Does nothing except on x86-64.
#[inline]
pub(crate) fn prefetch<T>(address: *const T) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: every x86-64 processor has this instruction. It changes no state and cannot fault.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    let _ = address;
}

/// Prefetches the start of `items`.
#[inline]
pub(crate) fn prefetch_all<T>(items: &[T]) {
    let start = items.as_ptr().cast::<u8>();
    for offset in (0..size_of_val(items).min(LEN_MAX)).step_by(LINE_LEN) {
        prefetch(start.wrapping_add(offset));
    }
}
