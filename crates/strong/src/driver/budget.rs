//! [`Budget`]: the count behind a limit that applies to all lanes of a node together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// One lane's handle to a shared count. A lane publishes its part once per turn, so lanes that run at
/// the same time can exceed a limit by the work of one turn each.
#[derive(Debug, Default)]
pub(super) struct Budget {
    total: Arc<AtomicUsize>,
    published: usize,
}

impl Budget {
    /// Returns a handle for another lane.
    pub(super) fn share(&self) -> Self {
        Self {
            total: Arc::clone(&self.total),
            published: 0,
        }
    }

    pub(super) fn used_by_others(&self) -> usize {
        self.total.load(Relaxed) - self.published
    }

    /// Sets the part of this lane.
    pub(super) fn publish(&mut self, used: usize) {
        if used != self.published {
            (self.total).fetch_add(used.wrapping_sub(self.published), Relaxed);
            self.published = used;
        }
    }
}
