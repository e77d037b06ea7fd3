//! A TCP connection between nodes: the handshake, reading frames, and writing with a stall timeout.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringwood_wire::frame::{Decoder, Frame, FrameError, Head};
use ringwood_wire::handshake::{
    self, Failure, Handshake, Identity, Message, PAYLOAD_LEN_MAX, Peer, Progress, Refusal,
};
use ringwood_wire::kind::NotUnderstood;
use ringwood_wire::{Kind, Malformed, Versions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

const CHUNK_LEN: usize = 64 << 10;

/// The reason why a peer connection ended or could not be established.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectionError {
    /// A socket operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The received bytes are not valid frames.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer closed the connection.
    #[error("the peer closed the connection")]
    Closed,
    /// The peer closed the connection in the middle of a message.
    #[error("the peer closed the connection in the middle of a message")]
    Truncated,
    /// One side refused the handshake.
    #[error(transparent)]
    Handshake(#[from] Failure),
    /// Connecting or the handshake timed out.
    #[error("the peer did not complete the handshake within {} s", handshake::TIMEOUT.as_secs())]
    HandshakeTimeout,
    /// The peer sent a message of an unknown kind.
    #[error(transparent)]
    NotUnderstood(#[from] NotUnderstood),
    /// The peer sent a message that is not valid at this point.
    #[error("the peer sent an unexpected message of kind {0}")]
    Unexpected(Kind),
    /// A request number was not greater than the previous one.
    #[error("the peer repeated a request number")]
    Replayed,
    /// A response could not be decoded.
    #[error("cannot decode a message of kind {kind}: {cause}")]
    Malformed {
        /// The kind of the response.
        kind: Kind,
        /// The position at which decoding failed.
        cause: Malformed,
    },
    /// The peer does not support the request.
    #[error("the peer does not support this request")]
    Unsupported,
    /// The response did not arrive before the deadline.
    #[error("the peer did not respond in time")]
    TimedOut,
    /// The peer sent nothing while a response was due.
    #[error("the peer has sent nothing for {} s", super::STALL_TIMEOUT.as_secs())]
    Silent,
    /// The peer stopped reading.
    #[error("the peer has read nothing for {} s", super::STALL_TIMEOUT.as_secs())]
    WriteStalled,
    /// The connection was idle for too long.
    #[error("the connection was idle")]
    Idle,
    /// The peer knows a later process with this node's id. Holds the generation of that process.
    #[error("another process is running with this node's id")]
    Replaced(u64),
    /// This node closed the connection because it has no further use for it.
    #[error("the connection is no longer needed")]
    Dropped,
}

/// The read half of a connection, decoded into frames.
pub(super) struct Incoming {
    read: OwnedReadHalf,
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
        loop {
            let mut rest = &self.chunk[self.left.clone()];
            let found = self.decoder.feed(&mut rest);
            self.left.start = self.left.end - rest.len();
            if let Some(frame) = found? {
                return Ok(Some(frame));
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
    pub(super) write: OwnedWriteHalf,
    pub(super) peer: Peer,
}

/// Decides whether to accept an authenticated peer.
pub(super) type Admit<'a> = &'a (dyn Fn(&Identity) -> Result<(), Refusal> + Send + Sync);

/// Connects to `address` (`host:port`) and performs the handshake.
pub(super) async fn dial(
    address: &str,
    handshake: Handshake,
    hello: Message,
) -> Result<Connection, ConnectionError> {
    let stream = timeout(handshake::TIMEOUT, TcpStream::connect(address))
        .await
        .map_err(|_| ConnectionError::HandshakeTimeout)??;
    perform_handshake(stream, handshake, Some(hello), &|_| Ok(())).await
}

/// Performs the handshake within its timeout. `first` is the hello of the connecting side.
pub(super) async fn perform_handshake(
    stream: TcpStream,
    handshake: Handshake,
    first: Option<Message>,
    admit: Admit<'_>,
) -> Result<Connection, ConnectionError> {
    // Disable Nagle's algorithm, which would make responses wait for delayed TCP acknowledgements.
    stream.set_nodelay(true)?;
    let exchange_handshake = exchange_handshake(stream, handshake, first, admit);
    timeout(handshake::TIMEOUT, exchange_handshake)
        .await
        .unwrap_or(Err(ConnectionError::HandshakeTimeout))
}

/// Yields before a write, so that other ready tasks can add their messages to it.
///
/// Tokio runs a newly woken task next. Without the yield, the requests that one log sync completes
/// would each be sent with a separate system call. A message that is a batch already does not wait.
pub(super) async fn yield_for_batching(first: &Head) {
    let batches = [
        Kind::ReplicaBatch,
        Kind::TimedReplicaBatch,
        Kind::ReplicaBatchReply,
        Kind::Strong,
    ];
    if !batches.map(Kind::number).contains(&first.kind) {
        tokio::task::yield_now().await;
    }
}

/// Writes and clears `bytes`. Times out only if the peer stops reading, not if it reads slowly.
pub(super) async fn write(
    to: &mut OwnedWriteHalf,
    bytes: &mut Vec<u8>,
) -> Result<(), ConnectionError> {
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        let written = timeout(super::STALL_TIMEOUT, to.write(rest)).await;
        match written.map_err(|_| ConnectionError::WriteStalled)?? {
            0 => return Err(ConnectionError::Closed),
            len => rest = &rest[len..],
        }
    }
    bytes.clear();
    bytes.shrink_to(2 * super::WRITE_LEN);
    Ok(())
}

async fn exchange_handshake(
    stream: TcpStream,
    mut handshake: Handshake,
    first: Option<Message>,
    admit: Admit<'_>,
) -> Result<Connection, ConnectionError> {
    let (read, mut write) = stream.into_split();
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
async fn send_refusal(write: &mut OwnedWriteHalf, failure: Failure) -> ConnectionError {
    if let Some(message) = failure.message_to_send() {
        let _ = send_message(write, &message).await;
    }
    failure.into()
}

async fn send_message(write: &mut OwnedWriteHalf, message: &Message) -> io::Result<()> {
    let mut bytes = Vec::new();
    message.kind().frame(message.payload()).write(&mut bytes);
    write.write_all(&bytes).await
}
