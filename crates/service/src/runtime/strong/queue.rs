//! The queues from which the tasks of the lanes take their requests.
//!
//! Senders never wait, and a task can be held up by a slow disk. Clients that time out send new
//! requests meanwhile. The queues therefore refuse messages once they reach their shared limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};

use ringwood_node::Strong;
use ringwood_strong::client::Outcome;
use ringwood_strong::driver::{ClientId, ClientRequest, Input};
use tokio::sync::{mpsc, oneshot};

use super::sampler::Arrival;

/// The estimated memory of a message without its payload, in bytes.
const MESSAGE_OVERHEAD: usize = 1 << 10;
/// The maximum number of messages in one turn, so that timers and heartbeats are never starved.
const TURN_MESSAGES_MAX: usize = 1024;

/// A message to the task. The boxes keep it cheap to move through the channels.
pub(super) enum Message {
    /// The last field is the size of the request.
    Request(
        Box<ClientRequest>,
        oneshot::Sender<Box<Outcome>>,
        Arrival,
        usize,
    ),
    Cancel(ClientId),
    Drain,
    /// The result of a write or a job of the task itself.
    Input(Box<Input>),
    Inspect(Box<dyn FnOnce(&Strong) + Send>),
    /// Only wakes the task.
    Refresh,
}

impl Message {
    #[inline]
    pub(super) fn request(
        request: Box<ClientRequest>,
        reply: oneshot::Sender<Box<Outcome>>,
        arrival: Arrival,
    ) -> Self {
        let size = request.size();
        Self::Request(request, reply, arrival, size)
    }

    /// Returns the bytes that the message counts as. A message that must not be lost counts as none.
    fn size(&self) -> usize {
        match self {
            Self::Request(.., size) => MESSAGE_OVERHEAD + size,
            Self::Cancel(_) | Self::Drain => 0,
            _ => MESSAGE_OVERHEAD,
        }
    }
}

pub(super) struct Sender {
    messages: mpsc::UnboundedSender<Message>,
    len: Arc<AtomicUsize>,
    /// The size at which the queues are full, in bytes.
    len_max: usize,
    is_idle: Arc<AtomicBool>,
}

pub(super) struct Receiver {
    messages: mpsc::UnboundedReceiver<Message>,
    len: Arc<AtomicUsize>,
    is_idle: Arc<AtomicBool>,
}

pub(super) fn queues(count: usize, len_max: usize) -> (Vec<Sender>, Vec<Receiver>) {
    let len = Arc::default();
    let queue = |_| {
        let ((sender, messages), is_idle) = (mpsc::unbounded_channel(), Arc::default());
        let sender = Sender {
            messages: sender,
            len: Arc::clone(&len),
            len_max,
            is_idle: Arc::clone(&is_idle),
        };
        let len = Arc::clone(&len);
        (
            sender,
            Receiver {
                messages,
                len,
                is_idle,
            },
        )
    };
    (0..count).map(queue).unzip()
}

impl Sender {
    /// Returns whether the task waits for its next event.
    pub(super) fn is_idle(&self) -> bool {
        self.is_idle.load(Relaxed)
    }

    /// Queues a message. Returns `false` if the queue is full, or the program is shutting down.
    pub(super) fn send(&self, message: Message) -> bool {
        let size = message.size();
        if self.len.fetch_add(size, Relaxed) >= self.len_max && size > 0 {
            self.len.fetch_sub(size, Relaxed);
            return false;
        }
        self.messages.send(message).is_ok()
    }
}

impl Receiver {
    pub(super) fn set_idle(&self, is_idle: bool) {
        self.is_idle.store(is_idle, Relaxed);
    }

    /// Adds queued messages to `turn`. Yields `false` if the sender is gone.
    pub(super) fn poll_take(
        &mut self,
        context: &mut Context<'_>,
        turn: &mut Vec<Message>,
    ) -> Poll<bool> {
        let before = turn.len();
        let taken = (self.messages).poll_recv_many(context, turn, TURN_MESSAGES_MAX);
        if turn.len() > before {
            let size = turn[before..].iter().map(Message::size).sum();
            self.len.fetch_sub(size, Relaxed);
        }
        taken.map(|count| count > 0)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn full_queues_take_only_cancellations() {
        const LEN_MAX: usize = 4 << 20;
        let (senders, mut receivers) = queues(2, LEN_MAX);
        assert!((0..LEN_MAX / MESSAGE_OVERHEAD).all(|_| senders[0].send(Message::Refresh)));
        assert!(!senders[1].send(Message::Refresh));
        assert!(senders[1].send(Message::Cancel(1)));

        let (mut context, mut turn) = (Context::from_waker(Waker::noop()), Vec::new());
        while receivers[0].poll_take(&mut context, &mut turn).is_ready() {
            assert_eq!(turn.drain(..).count(), TURN_MESSAGES_MAX);
        }
        assert_eq!(receivers[1].len.load(Relaxed), 0);
    }
}
