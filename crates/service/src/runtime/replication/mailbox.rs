//! The mailbox through which responses from other nodes reach a coordinator.
//!
//! A request carries a [`ReturnAddress`] instead of a future of its own. It therefore costs no
//! allocation, channel or timer, and several responses to one coordinator cost one wake-up.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker};

use ringwood_node::PeerReply;
use tokio::time::Instant;

/// The responses that a coordinator has not handled yet.
#[derive(Debug, Default)]
pub(super) struct Mailbox(Mutex<Contents>);

#[derive(Debug, Default)]
struct Contents {
    /// Each response with the number of its request.
    replies: VecDeque<(usize, PeerReply)>,
    waker: Option<Waker>,
}

/// The destination of the response to one request.
#[derive(Debug)]
pub(super) struct ReturnAddress {
    mailbox: Weak<Mailbox>,
    number: usize,
    /// The coordinator waits no longer than this.
    pub(super) until: Instant,
    /// The number of the coordinator, by which it can cancel its reads.
    pub(super) coordinator: u64,
}

impl Mailbox {
    /// Returns the address for the response to request `number` of `coordinator`.
    pub(super) fn address(
        self: &Arc<Self>,
        coordinator: u64,
        number: usize,
        until: Instant,
    ) -> ReturnAddress {
        ReturnAddress {
            mailbox: Arc::downgrade(self),
            number,
            until,
            coordinator,
        }
    }

    /// Takes the oldest response, with the number of its request.
    pub(super) fn poll_next(&self, context: &Context<'_>) -> Poll<(usize, PeerReply)> {
        let mut contents = self.lock();
        let next = contents.replies.pop_front();
        let is_known = |waker: &Waker| waker.will_wake(context.waker());
        if next.is_none() && !contents.waker.as_ref().is_some_and(is_known) {
            contents.waker = Some(context.waker().clone());
        }
        next.map_or(Poll::Pending, Poll::Ready)
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReturnAddress {
    /// Returns whether the coordinator still runs.
    pub(super) fn is_waiting(&self) -> bool {
        self.mailbox.strong_count() > 0
    }

    /// Passes the response to the coordinator, if it still runs.
    pub(super) fn deliver(self, reply: PeerReply) {
        let Some(mailbox) = self.mailbox.upgrade() else {
            return;
        };
        let mut contents = mailbox.lock();
        contents.replies.push_back((self.number, reply));
        let waker = contents.waker.take();
        drop(contents);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
