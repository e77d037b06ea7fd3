//! The queue from which the driver's task takes its messages.
//!
//! Senders never wait, and the task can be held up by a slow disk. Peers keep sending frames
//! meanwhile, and clients that time out send new requests. The queue therefore refuses messages
//! once it holds [`LEN_MAX`] bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};

use ringwood_node::Strong;
use ringwood_strong::client::Outcome;
use ringwood_strong::driver::{ClientRequest, Input};
use tokio::sync::{mpsc, oneshot};

/// The size at which the queue is full, in bytes.
const LEN_MAX: usize = 128 << 20;
/// The estimated memory of a message without its payload, in bytes.
const MESSAGE_OVERHEAD: usize = 1 << 10;
/// The maximum number of messages in one turn, so that timers and heartbeats are never starved.
const TURN_MESSAGES_MAX: usize = 1024;

/// A message to the task.
pub(super) enum Message {
    Request(ClientRequest, oneshot::Sender<Outcome>),
    Input(Input),
    Inspect(Box<dyn FnOnce(&Strong) + Send>),
    /// Only wakes the task.
    Refresh,
}

impl Message {
    /// Returns the bytes that the message counts as. A message that must not be lost counts as none.
    fn size(&self) -> usize {
        match self {
            Self::Request(request, _) => MESSAGE_OVERHEAD + request.size(),
            Self::Input(Input::Frame { payload, .. }) => MESSAGE_OVERHEAD + payload.len(),
            Self::Input(Input::Cancel(_) | Input::Drain) => 0,
            _ => MESSAGE_OVERHEAD,
        }
    }
}

pub(super) struct Sender {
    messages: mpsc::UnboundedSender<Message>,
    len: Arc<AtomicUsize>,
}

pub(super) struct Receiver {
    messages: mpsc::UnboundedReceiver<Message>,
    len: Arc<AtomicUsize>,
}

pub(super) fn queue() -> (Sender, Receiver) {
    let ((sender, receiver), len) = (mpsc::unbounded_channel(), Arc::default());
    let sender = Sender {
        messages: sender,
        len: Arc::clone(&len),
    };
    let messages = receiver;
    (sender, Receiver { messages, len })
}

impl Sender {
    /// Queues a message. Returns `false` if the queue is full, or the program is shutting down.
    pub(super) fn send(&self, message: Message) -> bool {
        let size = message.size();
        if self.len.fetch_add(size, Relaxed) >= LEN_MAX && size > 0 {
            self.len.fetch_sub(size, Relaxed);
            return false;
        }
        self.messages.send(message).is_ok()
    }
}

impl Receiver {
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

    use ringwood_types::NodeId;
    use ringwood_wire::Kind;

    use super::*;

    #[test]
    fn full_queue_refuses_frames_but_takes_cancellations() {
        let frame = || {
            Message::Input(Input::Frame {
                from: NodeId::new(1),
                kind: Kind::Strong,
                payload: vec![0; LEN_MAX / 2],
            })
        };
        let (sender, mut receiver) = queue();
        assert_eq!([(); 3].map(|()| sender.send(frame())), [true, true, false]);
        assert!(sender.send(Message::Input(Input::Cancel(1))));

        let (mut context, mut turn) = (Context::from_waker(Waker::noop()), Vec::new());
        let taken = receiver.poll_take(&mut context, &mut turn);
        assert_eq!((taken, turn.len()), (Poll::Ready(true), 3));
        assert_eq!(receiver.len.load(Relaxed), 0);
    }
}
