//! Lets the application make a store notice a change of the free disk space.

use super::Db;

impl Db {
    /// Measures the free disk space now. If it is low, compactions free deleted data without their usual delay.
    ///
    /// The store does this by itself as its log grows. An idle store therefore does not notice that
    /// another program fills the disk.
    pub fn check_space(&self) {
        self.inner.store.check_space();
    }
}
