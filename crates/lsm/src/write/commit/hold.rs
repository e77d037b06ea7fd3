//! Lets a thread queue several batches before the log thread is woken, so that they share a group.
//!
//! A hold applies only to the submits of its own thread. Another thread therefore never waits for
//! it, not even while that thread has a lock that the holding thread needs.

use std::cell::Cell;

use super::CommitQueue;
use crate::util::sync::thread_local;

thread_local! {
    /// The address of the queue that this thread holds, or 0.
    #[allow(clippy::missing_const_for_thread_local)] // the model checker's macro takes no `const`
    static HELD: Cell<usize> = Cell::new(0);
}

/// Ends a hold when it is dropped.
#[derive(Debug)]
pub(crate) struct Hold<'a> {
    queue: &'a CommitQueue,
    /// The hold that this one is nested in.
    outer: usize,
}

impl CommitQueue {
    /// Keeps the submits of this thread from waking the log thread.
    pub(crate) fn hold(&self) -> Hold<'_> {
        let outer = HELD.with(|held| held.replace(self.address()));
        Hold { queue: self, outer }
    }

    pub(super) fn is_held(&self) -> bool {
        HELD.with(Cell::get) == self.address()
    }

    /// Wakes the log thread if a group waits for a leader.
    pub(super) fn start_commit(&self) {
        let queue = self.lock();
        if !queue.has_leader && !queue.groups.is_empty() {
            self.wake(queue);
        }
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        HELD.with(|held| held.set(self.outer));
        if !self.queue.is_held() {
            self.queue.start_commit();
        }
    }
}
