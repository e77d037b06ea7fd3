//! A guard that increments a gauge and decrements it again when dropped.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Adds one to a gauge for as long as it exists.
pub struct GaugeGuard<'a>(&'a AtomicUsize);

impl<'a> GaugeGuard<'a> {
    /// Increments `gauge`. Returns `None`, and undoes the increment, if it had reached `limit`.
    pub fn below(gauge: &'a AtomicUsize, limit: usize) -> Option<Self> {
        let guard = Self(gauge);
        (gauge.fetch_add(1, Relaxed) < limit).then_some(guard)
    }
}

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
