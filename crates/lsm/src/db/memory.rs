//! Lets the application share the memory budget with the store.

use super::Db;

impl Db {
    /// Counts `bytes` of the application's own caches towards [`crate::Options::memory_budget`], in place
    /// of the previous figure. The block cache shrinks by that much, up to a quarter of the budget.
    pub fn set_application_memory(&self, bytes: usize) {
        self.inner.store.limits.budget.set_application(bytes);
    }

    /// Makes the block cache leave `bytes` of [`crate::Options::memory_budget`] unused, in place of the
    /// previous figure. This makes room for memory that nothing counts, such as code and fragmentation.
    ///
    /// The cache keeps a sixteenth of the budget. The headroom never causes a flush or delays a write.
    pub fn set_memory_headroom(&self, bytes: usize) {
        self.inner.store.limits.budget.set_headroom(bytes);
    }
}
