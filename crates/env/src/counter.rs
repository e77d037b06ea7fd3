//! Striped counters for statistics that many threads update.
//!
//! A single atomic would move its cache line between cores on every request. Each thread therefore
//! updates one of a few stripes, and a read sums them.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

const STRIPES: usize = 8;

/// Several instances of `T` on separate cache lines, so that threads rarely share one.
#[derive(Debug, Default)]
pub struct Striped<T>(Box<[Stripe<T>; STRIPES]>);

/// Aligned to two cache lines, because processors fetch lines in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe<T>(T);

impl<T> Striped<T> {
    /// Returns the calling thread's stripe. A thread always gets the same one.
    #[inline]
    #[must_use]
    pub fn own(&self) -> &T {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static THREAD: usize = THREADS.fetch_add(1, Relaxed);
        }
        &self.0[THREAD.with(|thread| thread % STRIPES)].0
    }

    /// Returns all stripes.
    #[must_use]
    pub fn all(&self) -> [&T; STRIPES] {
        self.0.each_ref().map(|stripe| &stripe.0)
    }
}

/// A counter that many threads increment and that is rarely read. It occupies 1 KiB.
#[derive(Debug, Default)]
pub struct Counter(Striped<AtomicU64>);

impl Counter {
    /// Adds `n` to the counter.
    #[inline]
    pub fn add(&self, n: u64) {
        self.0.own().fetch_add(n, Relaxed);
    }

    /// Returns the current total.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.all().iter().map(|count| count.load(Relaxed)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_threads_than_stripes_lose_no_count() {
        let counter = Counter::default();
        std::thread::scope(|scope| {
            for _ in 0..20 {
                scope.spawn(|| (0..1000).for_each(|_| counter.add(3)));
            }
        });
        assert_eq!(counter.get(), 60_000);
    }
}
