//! [`MovableDescriptor`]: waits for a file descriptor on the runtime of the thread that uses it.

use std::io;
use std::os::fd::OwnedFd;
use std::task::{Context, Poll, ready};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::Solo;

/// Like a [`MovableSocket`](super::MovableSocket), for a descriptor that only signals events.
pub(crate) struct MovableDescriptor {
    /// `None` after a failed move.
    registered: Option<AsyncFd<OwnedFd>>,
    is_on_solo: bool,
}

impl MovableDescriptor {
    #[allow(unsafe_code)]
    pub(crate) fn new(descriptor: OwnedFd) -> io::Result<Self> {
        let solo = Solo::current();
        let _entered = solo.map(|solo| solo.thread.enter());
        // SAFETY: the registration owns the descriptor, and nothing replaces or closes it meanwhile.
        let registered = unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) };
        Ok(Self {
            registered: Some(registered?),
            is_on_solo: solo.is_some(),
        })
    }

    /// Is ready once each time the descriptor becomes readable. The caller must then take all events.
    pub(crate) fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let has_moved = self.is_on_solo != Solo::is_current();
        if let Some(registered) = self.registered.take_if(|_| has_moved) {
            *self = Self::new(registered.into_inner())?;
        }
        let registered = self.registered.as_ref();
        let registered = registered.ok_or(io::ErrorKind::NotConnected)?;
        ready!(registered.poll_read_ready(context))?.clear_ready();
        Poll::Ready(Ok(()))
    }
}
