//! Asks the processor for memory that is read soon, so that several waits for it become one.
#![allow(unsafe_code)]

const LINE_LEN: usize = 64;
/// Behind this the processor has noticed by itself where a reader goes.
const LEN_MAX: usize = 1024;

/// Asks for the cache line at `address`, which may be any. A hint: on other processors than x86-64 it does nothing.
#[inline]
pub(crate) fn prefetch<T>(address: *const T) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: every x86-64 has the instruction; it changes nothing, and no address makes it fault.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    let _ = address;
}

/// Asks for the beginning of `items`.
#[inline]
pub(crate) fn prefetch_all<T>(items: &[T]) {
    let start = items.as_ptr().cast::<u8>();
    for offset in (0..size_of_val(items).min(LEN_MAX)).step_by(LINE_LEN) {
        prefetch(start.wrapping_add(offset));
    }
}
