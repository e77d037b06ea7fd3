//! Frames over a socket, and the handshake that comes first.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringwood_wire::frame::{Decoder, Frame, FrameError};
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

/// Why a connection between nodes is over.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Broken {
    /// The system says so.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// What came is no stream of frames.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The other side closed it.
    #[error("the other node closed the connection")]
    Closed,
    /// The other side closed it inside of a message.
    #[error("the other node closed the connection inside of a message")]
    CutOff,
    /// There is no connection.
    #[error(transparent)]
    Handshake(#[from] Failure),
    /// The handshake took too long.
    #[error("the other node did not finish the handshake within {} s", handshake::TIMEOUT.as_secs())]
    TooSlow,
    /// A message of the handshake is none that is known.
    #[error(transparent)]
    NotUnderstood(#[from] NotUnderstood),
    /// A message that has no place here.
    #[error("a message of kind {0} came, which was not asked for")]
    Unexpected(Kind),
    /// A question has a number that is not above that of the one before.
    #[error("a question came again")]
    Replayed,
    /// An answer is not what its kind is.
    #[error("a message of kind {kind} is {cause}")]
    Malformed {
        /// Its kind.
        kind: Kind,
        /// Where.
        cause: Malformed,
    },
    /// The other side does not answer such questions.
    #[error("the other node does not answer this")]
    NotAnswered,
    /// There was no answer in time.
    #[error("the other node did not answer in time")]
    TooLate,
    /// Something is awaited, and nothing comes.
    #[error("the other node has not said anything for {} s", super::SILENCE_MAX.as_secs())]
    Silent,
    /// It takes nothing any more.
    #[error("the other node has not taken anything for {} s", super::SILENCE_MAX.as_secs())]
    Jammed,
    /// Nobody had anything to say.
    #[error("the connection was not used")]
    Idle,
    /// The other node knows a later start of this one, of that generation.
    #[error("another process runs as this node")]
    Replaced(u64),
    /// This node has no use for it any more.
    #[error("the connection is not needed any more")]
    Dropped,
}

/// The frames that come.
pub(super) struct Incoming {
    read: OwnedReadHalf,
    decoder: Decoder,
    /// Bytes that came.
    pub(super) received: Arc<AtomicU64>,
    chunk: Box<[u8]>,
    /// What of the chunk is not decoded yet.
    left: std::ops::Range<usize>,
}

impl Incoming {
    /// From the next message on, payloads are at most so long.
    pub(super) fn set_payload_len_max(&mut self, len: usize) {
        self.decoder.set_payload_len_max(len);
    }

    /// The next frame, `None` where the other side ended in order. May be dropped and called again.
    pub(super) async fn next(&mut self) -> Result<Option<Frame>, Broken> {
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
                    false => Err(Broken::CutOff),
                };
            }
        }
    }
}

/// A connection that stands.
pub(super) struct Standing {
    pub(super) incoming: Incoming,
    pub(super) write: OwnedWriteHalf,
    pub(super) peer: Peer,
}

/// Says whether a peer is welcome.
pub(super) type Admit<'a> = &'a (dyn Fn(&Identity) -> Result<(), Refusal> + Send + Sync);

/// Dials a host's name or address and port, and goes through the handshake.
pub(super) async fn dial(
    address: &str,
    machine: Handshake,
    hello: Message,
) -> Result<Standing, Broken> {
    let stream = timeout(handshake::TIMEOUT, TcpStream::connect(address))
        .await
        .map_err(|_| Broken::TooSlow)??;
    shake(stream, machine, Some(hello), &|_| Ok(())).await
}

/// Goes through the handshake, within its time. `admit` says who may come in.
pub(super) async fn shake(
    stream: TcpStream,
    machine: Handshake,
    first: Option<Message>,
    admit: Admit<'_>,
) -> Result<Standing, Broken> {
    // Without this an answer waits for the other side's delayed acknowledgement.
    stream.set_nodelay(true)?;
    let talk = talk(stream, machine, first, admit);
    timeout(handshake::TIMEOUT, talk)
        .await
        .unwrap_or(Err(Broken::TooSlow))
}

/// Lets the tasks run that are ready, before a write. The runtime runs a task next that was just woken: without this, of
/// requests that one sync has completed each would be sent by a call of its own.
pub(super) async fn let_others_queue() {
    tokio::task::yield_now().await;
}

/// Writes and clears `bytes`, however long that takes: as long as the other side takes some of them now and then.
pub(super) async fn write(to: &mut OwnedWriteHalf, bytes: &mut Vec<u8>) -> Result<(), Broken> {
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        let written = timeout(super::SILENCE_MAX, to.write(rest)).await;
        match written.map_err(|_| Broken::Jammed)?? {
            0 => return Err(Broken::Closed),
            len => rest = &rest[len..],
        }
    }
    bytes.clear();
    bytes.shrink_to(2 * super::WRITE_LEN);
    Ok(())
}

async fn talk(
    stream: TcpStream,
    mut machine: Handshake,
    first: Option<Message>,
    admit: Admit<'_>,
) -> Result<Standing, Broken> {
    let (read, mut write) = stream.into_split();
    let mut incoming = Incoming {
        read,
        decoder: Decoder::new(PAYLOAD_LEN_MAX),
        received: Arc::default(),
        chunk: vec![0; CHUNK_LEN].into(),
        left: 0..0,
    };
    if let Some(first) = first {
        say(&mut write, &first).await?;
    }
    let peer = loop {
        let frame = incoming.next().await?.ok_or(Broken::Closed)?;
        let kind = Kind::of(&frame.head, Versions::OURS.newest())?;
        let progress = machine.handle(kind, &frame.payload);
        match progress {
            Ok(Progress::Send(message)) => say(&mut write, &message).await?,
            Ok(Progress::Established(peer)) => break peer,
            Ok(Progress::Admit(peer)) => match admit(&peer.identity) {
                Ok(()) => {
                    say(&mut write, &machine.admit()).await?;
                    break peer;
                }
                Err(refusal) => return Err(part(&mut write, machine.refuse(refusal)).await),
            },
            Err(failure) => return Err(part(&mut write, failure).await),
        }
    };
    incoming.decoder.set_payload_len_max(Frame::PAYLOAD_LEN_MAX);
    Ok(Standing {
        incoming,
        write,
        peer,
    })
}

/// Says why there is no connection; whether that arrives is no matter.
async fn part(write: &mut OwnedWriteHalf, failure: Failure) -> Broken {
    if let Some(message) = failure.tell() {
        let _ = say(write, &message).await;
    }
    failure.into()
}

async fn say(write: &mut OwnedWriteHalf, message: &Message) -> io::Result<()> {
    let mut bytes = Vec::new();
    message.kind().frame(message.payload()).write(&mut bytes);
    write.write_all(&bytes).await
}
