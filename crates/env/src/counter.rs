//! Counting from many threads. Each counts in one of a few stripes: a number that all of them wrote to would
//! travel from core to core with every request.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

const STRIPES: usize = 8;

/// Several of a thing, so that threads seldom share one.
#[derive(Debug, Default)]
pub struct Striped<T>(Box<[Stripe<T>; STRIPES]>);

/// Processors fetch cache lines in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe<T>(T);

impl<T> Striped<T> {
    /// The one that this thread always uses.
    #[inline]
    #[must_use]
    pub fn own(&self) -> &T {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static THREAD: usize = THREADS.fetch_add(1, Relaxed);
        }
        &self.0[THREAD.with(|thread| thread % STRIPES)].0
    }

    /// Those of all threads.
    #[must_use]
    pub fn all(&self) -> [&T; STRIPES] {
        self.0.each_ref().map(|stripe| &stripe.0)
    }
}

/// A count that many threads add to, and that is seldom read. It takes 1 KiB.
#[derive(Debug, Default)]
pub struct Counter(Striped<AtomicU64>);

impl Counter {
    /// Counts `n` more.
    #[inline]
    pub fn add(&self, n: u64) {
        self.0.own().fetch_add(n, Relaxed);
    }

    /// What was counted so far.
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
