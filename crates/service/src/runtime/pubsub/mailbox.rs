//! [`Mailbox`]: the messages that wait for one connection, and the signal that closes it.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use ringwood_redis::pubsub::push_marker;
use ringwood_redis::resp::{Output, Protocol, Reply};
use tokio::sync::Notify;

/// Messages of up to this many bytes are joined into one reply. Subscribers share the larger ones.
const COPIED_LEN_MAX: usize = 512;
/// The most bytes that are allocated in advance for the joined messages.
const JOINED_LEN: usize = 16 << 10;

/// A queue with many senders and one receiver.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    pub(crate) client_id: u64,
    queue: Mutex<Queue>,
    arrived: Notify,
    closed: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    /// The encoded messages. Each lacks its first byte, which depends on the protocol version.
    /// The lines of `MONITOR` are complete.
    frames: VecDeque<Bytes>,
    len: usize,
    /// The size of the messages that the connection has taken and may still be writing.
    taken_len: usize,
    is_closed: bool,
}

impl Mailbox {
    pub(crate) fn new(client_id: u64) -> Self {
        Self {
            client_id,
            ..Self::default()
        }
    }

    /// Moves messages to `output` until they reach `len_max` bytes.
    pub(crate) fn take(&self, len_max: usize, protocol: Protocol, output: &mut Output) {
        let mut queue = self.lock();
        let (mut len, marker) = (0, push_marker(protocol)[0]);
        let mut joined = Vec::new();
        // `CLIENT REPLY` does not apply to messages.
        let was_muted = std::mem::take(&mut output.is_muted);
        if queue
            .frames
            .front()
            .is_some_and(|frame| frame.len() <= COPIED_LEN_MAX)
        {
            joined.reserve(JOINED_LEN.min(queue.len + queue.frames.len()));
        }
        while len < len_max
            && let Some(frame) = queue.frames.pop_front()
        {
            len += frame.len();
            joined.extend((!frame.starts_with(b"+")).then_some(marker));
            if frame.len() <= COPIED_LEN_MAX {
                joined.extend_from_slice(&frame);
            } else {
                output.push(Reply::Encoded(std::mem::take(&mut joined).into()), protocol);
                output.push(Reply::Encoded(frame), protocol);
            }
        }
        output.push(Reply::Encoded(joined.into()), protocol);
        output.is_muted = was_muted;
        queue.len -= len;
        queue.taken_len = len;
        if queue.frames.is_empty() {
            queue.frames.shrink_to(64);
        }
    }

    /// Waits for a message. The connection has written all earlier ones.
    pub(crate) async fn ready(&self) {
        self.lock().taken_len = 0;
        while self.backlog() == 0 {
            self.arrived.notified().await;
        }
    }

    /// Drops the messages and makes the connection close. Returns `false` if that has happened before.
    pub(crate) fn close(&self) -> bool {
        let mut queue = self.lock();
        (queue.frames, queue.len) = Default::default();
        self.closed.notify_one();
        !std::mem::replace(&mut queue.is_closed, true)
    }

    /// Waits for [`Mailbox::close`].
    pub(crate) async fn closed(&self) {
        self.closed.notified().await;
    }

    /// Queues a message, and returns the size of the messages ahead of it.
    pub(crate) fn push(&self, frame: &Bytes) -> usize {
        let mut queue = self.lock();
        let ahead = queue.len;
        if !queue.is_closed {
            queue.len += frame.len();
            queue.frames.push_back(frame.clone());
        }
        drop(queue);
        if ahead == 0 {
            self.arrived.notify_one();
        }
        ahead
    }

    /// Returns the size of the messages that the connection has not written yet.
    pub(super) fn backlog(&self) -> usize {
        let queue = self.lock();
        queue.len + queue.taken_len
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
