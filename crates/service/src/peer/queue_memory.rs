//! [`QueueMemory`]: limits the send queue of one link, and the long queues of all links together.
//!
//! A stalled peer fills its queue until the connection times out. A long queue therefore also reserves
//! from a budget of the node. A short queue does not, so stalled peers cannot block healthy ones.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{BYTES_MAX, cost};
use crate::admission::{Budget, Reservation};

/// A queue with more bytes than this is long.
const SHORT_LEN_MAX: usize = 8 << 20;
/// Messages up to this size, such as heartbeats, never need the shared budget.
const SMALL_LEN_MAX: usize = 1 << 10;

/// The memory for the queued messages of one link.
#[derive(Debug)]
pub(super) struct QueueMemory {
    own: Arc<Semaphore>,
    shared: Arc<Budget>,
}

/// The memory of one queued message.
pub(super) type Permit = (OwnedSemaphorePermit, Option<Reservation>);

impl QueueMemory {
    pub(super) fn new(shared: Arc<Budget>) -> Self {
        Self {
            own: Arc::new(Semaphore::new(BYTES_MAX)),
            shared,
        }
    }

    /// Reserves the memory for a message of `len` bytes. Returns `None` if the queue is full.
    #[inline]
    pub(super) fn reserve(&self, len: usize) -> Option<Permit> {
        let shared =
            match len > SMALL_LEN_MAX && self.own.available_permits() < BYTES_MAX - SHORT_LEN_MAX {
                true => Some(self.shared.try_take(len)?),
                false => None,
            };
        let own = Arc::clone(&self.own).try_acquire_many_owned(cost(len));
        Some((own.ok()?, shared))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_queues_share_a_budget_that_short_queues_and_heartbeats_do_not_need() {
        let shared = Arc::new(Budget::new(4 << 20));
        let [first, second] = [(); 2].map(|()| QueueMemory::new(Arc::clone(&shared)));
        let fill =
            |queue: &QueueMemory| Vec::from_iter(std::iter::from_fn(|| queue.reserve(1 << 20)));
        let stalled = fill(&first);
        assert_eq!((stalled.len(), fill(&second).len()), (12, 8));
        assert!(first.reserve(SMALL_LEN_MAX).is_some() && second.reserve(20 << 20).is_some());
        drop(stalled);
        assert_eq!(fill(&second).len(), 12);
    }
}
