//! A connection between nodes: the handshake, reading frames, and writing with a stall timeout.

use std::borrow::Cow;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;

use ringwood_wire::frame::{Decoder, Frame, FrameParts, Head};
use ringwood_wire::handshake::{
    self, Failure, Handshake, Identity, Message, PAYLOAD_LEN_MAX, Peer, Progress, Refusal,
};
use ringwood_wire::{Kind, Versions};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::timeout;

use super::error::ConnectionError;
use super::socket;
use crate::tls::{PeerTls, Stream};

const CHUNK_LEN: usize = 64 << 10;

/// The write half of a connection. One task uses both halves, so their lock is never contended.
pub(super) type Writer = WriteHalf<Stream>;

/// The read half of a connection, decoded into frames.
pub(super) struct Incoming {
    read: ReadHalf<Stream>,
    decoder: Decoder,
    /// Total bytes received, which the liveness checks watch.
    pub(super) received: Arc<AtomicU64>,
    chunk: Box<[u8]>,
    /// The part of `chunk` that has not been decoded yet.
    left: std::ops::Range<usize>,
}

impl Incoming {
    /// Sets the maximum payload size, starting with the next frame.
    pub(super) fn set_payload_len_max(&mut self, len: usize) {
        self.decoder.set_payload_len_max(len);
    }

    /// Returns the next frame, or `None` if the peer closed the connection between frames.
    /// Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Option<Frame>, ConnectionError> {
        let found = self.next_in_place().await?;
        Ok(found.map(|(head, payload)| Frame {
            head,
            payload: payload.into_owned(),
        }))
    }

    /// Like [`next`](Self::next), but does not copy a payload that has arrived in one read.
    pub(super) async fn next_in_place(
        &mut self,
    ) -> Result<Option<FrameParts<'_>>, ConnectionError> {
        loop {
            let mut rest = &self.chunk[self.left.clone()];
            let found = self.decoder.feed_in_place(&mut rest);
            self.left.start = self.left.end - rest.len();
            match found? {
                Some((head, Cow::Owned(payload))) => return Ok(Some((head, Cow::Owned(payload)))),
                Some((head, Cow::Borrowed(payload))) => {
                    // Returning `payload` itself would keep `chunk` borrowed during the read below.
                    let end = self.left.start - Frame::TRAILER_LEN;
                    return Ok(Some((
                        head,
                        Cow::Borrowed(&self.chunk[end - payload.len()..end]),
                    )));
                }
                None => {}
            }
            self.left = 0..self.read.read(&mut self.chunk).await?;
            self.received.fetch_add(self.left.len() as u64, Relaxed);
            if self.left.is_empty() {
                return match self.decoder.is_between_frames() {
                    true => Ok(None),
                    false => Err(ConnectionError::Truncated),
                };
            }
        }
    }
}

/// A connection whose handshake has completed.
pub(super) struct Connection {
    pub(super) incoming: Incoming,
    pub(super) write: Writer,
    pub(super) peer: Peer,
}

/// Decides whether to accept an authenticated peer.
pub(super) type Admit<'a> = &'a (dyn Fn(&Identity) -> Result<(), Refusal> + Send + Sync);

/// Receives the unauthenticated identity of a peer.
pub(super) type OnHello<'a> = &'a (dyn Fn(&Identity) + Send + Sync);

/// Connects to `address` (`host:port`) and performs the handshake.
pub(super) async fn dial(
    address: &str,
    tls: Option<&PeerTls>,
    handshake: Handshake,
    hello: Message,
) -> Result<Connection, ConnectionError> {
    let stream = socket::connect(address, tls).await?;
    perform_handshake(stream, handshake, Some(hello), &|_| Ok(())).await
}

/// Performs the handshake within its timeout. `first` is the hello of the connecting side.
pub(super) async fn perform_handshake(
    stream: Stream,
    handshake: Handshake,
    first: Option<Message>,
    admit: Admit<'_>,
) -> Result<Connection, ConnectionError> {
    perform_observed_handshake(stream, handshake, first, admit, &|_| ()).await
}

/// Like [`perform_handshake`]. `on_hello` gets the identity that the peer claims, before any proof.
pub(super) async fn perform_observed_handshake(
    stream: Stream,
    handshake: Handshake,
    first: Option<Message>,
    admit: Admit<'_>,
    on_hello: OnHello<'_>,
) -> Result<Connection, ConnectionError> {
    let exchange_handshake = exchange_handshake(stream, handshake, first, admit, on_hello);
    timeout(handshake::TIMEOUT, exchange_handshake)
        .await
        .unwrap_or(Err(ConnectionError::HandshakeTimeout))
}

/// Yields before a write, so that other ready tasks can add their messages to it.
///
/// Tokio runs a newly woken task next. Without the yield, the requests that one log sync completes
/// would each be sent with a separate system call. A message that is a batch already does not wait.
pub(super) async fn yield_for_batching(first: &Head) {
    const BATCHES: [Kind; 3] = [
        Kind::TimedReplicaBatch,
        Kind::ReplicaBatchReply,
        Kind::Strong,
    ];
    if !BATCHES.iter().any(|kind| kind.number() == first.kind) {
        tokio::task::yield_now().await;
    }
}

/// Writes and clears `bytes`. Times out only if the peer stops reading, not if it reads slowly.
pub(super) async fn write(to: &mut Writer, bytes: &mut Vec<u8>) -> Result<(), ConnectionError> {
    write_parts(to, &mut [IoSlice::new(bytes)]).await?;
    bytes.clear();
    bytes.shrink_to(2 * super::WRITE_LEN);
    Ok(())
}

/// Writes and clears `bytes`, and then writes a frame without copying its payload.
pub(super) async fn write_with_frame(
    to: &mut Writer,
    bytes: &mut Vec<u8>,
    head: &Head,
    payload: &[u8],
) -> Result<(), ConnectionError> {
    let (head, trailer) = head.seal(payload);
    bytes.extend_from_slice(&head);
    write_parts(to, &mut [&bytes[..], payload, &trailer].map(IoSlice::new)).await?;
    bytes.clear();
    Ok(())
}

async fn write_parts(to: &mut Writer, mut rest: &mut [IoSlice<'_>]) -> Result<(), ConnectionError> {
    while rest.iter().any(|part| !part.is_empty()) {
        match unless_stalled(to.write_vectored(rest)).await? {
            0 => return Err(ConnectionError::Closed),
            len => IoSlice::advance_slices(&mut rest, len),
        }
    }
    unless_stalled(to.flush()).await
}

/// Waits for a write. Most writes complete at once, and need no timer.
async fn unless_stalled<T>(
    write: impl Future<Output = io::Result<T>>,
) -> Result<T, ConnectionError> {
    let mut write = pin!(write);
    if let Poll::Ready(result) = poll_fn(|cx| Poll::Ready(write.as_mut().poll(cx))).await {
        return Ok(result?);
    }
    let result = timeout(super::STALL_TIMEOUT, write).await;
    Ok(result.map_err(|_| ConnectionError::WriteStalled)??)
}

async fn exchange_handshake(
    stream: Stream,
    mut handshake: Handshake,
    first: Option<Message>,
    admit: Admit<'_>,
    on_hello: OnHello<'_>,
) -> Result<Connection, ConnectionError> {
    let (read, mut write) = tokio::io::split(stream);
    let mut incoming = Incoming {
        read,
        decoder: Decoder::new(PAYLOAD_LEN_MAX),
        received: Arc::default(),
        chunk: vec![0; CHUNK_LEN].into(),
        left: 0..0,
    };
    if let Some(first) = first {
        send_message(&mut write, &first).await?;
    }
    let peer = loop {
        let frame = incoming.next().await?.ok_or(ConnectionError::Closed)?;
        let kind = Kind::of(&frame.head, Versions::OURS.newest())?;
        if let Some(Message::Hello(hello)) = Message::read(kind, &frame.payload) {
            on_hello(&hello.identity);
        }
        let progress = handshake.handle(kind, &frame.payload);
        match progress {
            Ok(Progress::Send(message)) => send_message(&mut write, &message).await?,
            Ok(Progress::Established(peer)) => break peer,
            Ok(Progress::Admit(peer)) => match admit(&peer.identity) {
                Ok(()) => {
                    send_message(&mut write, &handshake.admit()).await?;
                    break peer;
                }
                Err(refusal) => {
                    return Err(send_refusal(&mut write, handshake.refuse(refusal)).await);
                }
            },
            Err(failure) => return Err(send_refusal(&mut write, failure).await),
        }
    };
    incoming.decoder.set_payload_len_max(Frame::PAYLOAD_LEN_MAX);
    Ok(Connection {
        incoming,
        write,
        peer,
    })
}

/// Sends the reason for a refusal, on a best-effort basis.
async fn send_refusal(write: &mut Writer, failure: Failure) -> ConnectionError {
    if let Some(message) = failure.message_to_send() {
        let _ = send_message(write, &message).await;
    }
    failure.into()
}

async fn send_message(write: &mut Writer, message: &Message) -> io::Result<()> {
    let mut bytes = Vec::new();
    message.kind().frame(message.payload()).write(&mut bytes);
    write.write_all(&bytes).await?;
    write.flush().await
}
