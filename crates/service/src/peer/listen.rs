//! Being asked and told by other nodes.

use std::collections::VecDeque;
use std::future::{Future, ready};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ringwood_types::NodeId;
use ringwood_wire::frame::{Frame, Head};
use ringwood_wire::handshake::{Handshake, Identity, Peer, Refusal, TIMEOUT};
use ringwood_wire::kind::NotUnderstood;
use ringwood_wire::{Encoded, Kind};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::generations::Generations;
use super::stream::{self, Broken, Incoming, Standing};
use super::{BYTES_MAX, CALL_LEN, IDLE_MAX, PeerConfig, WRITE_LEN, cost};

/// Connections of other nodes at once, strangers before their handshake among them.
const CONNECTIONS_MAX: usize = 4096;
/// Of them, those whose handshake is not through. The oldest makes room, so that strangers keep no member out.
pub(super) const STRANGERS_MAX: usize = 256;
/// How long to leave a failing accept alone; it fails for want of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Longest request to join.
const NEWCOMER_LEN_MAX: usize = 16 << 10;
/// Answers to what was not even looked at, and others, that wait to be written on one connection.
const OWED_MAX: usize = 1024;

/// The node that a listener listens for.
pub trait Owner: Send + Sync + 'static {
    /// Whether this peer may come in. Without an id or without a cluster it is a newcomer, who may do nothing but
    /// ask to join, once.
    ///
    /// # Errors
    /// Why not: the peer is told.
    fn admit(&self, peer: &Identity) -> Result<(), Refusal>;

    /// Answers a question: the payload of what answers its kind. `None` where no such questions are answered here, or
    /// none that read so: nothing was done. It goes on where the connection breaks.
    ///
    /// An answer longer than a few KiB is dropped where the peer takes its answers too slowly, and the peer told that
    /// nothing was done: only questions that change nothing may have such.
    fn answer(
        &self,
        from: NodeId,
        kind: Kind,
        payload: Vec<u8>,
    ) -> impl Future<Output = Option<Vec<u8>>> + Send;

    /// Takes what is not answered, and ignores what it has no use for. All else on that connection waits for it.
    fn hear(&self, from: NodeId, kind: Kind, payload: Vec<u8>) {
        let _ = (from, kind, payload);
    }

    /// As `answer`, for a newcomer's [`Kind::Join`].
    fn join(
        &self,
        newcomer: &Identity,
        payload: Vec<u8>,
    ) -> impl Future<Output = Option<Vec<u8>>> + Send {
        let _ = (newcomer, payload);
        ready(None)
    }
}

/// Listens to other nodes.
#[derive(Debug)]
pub struct PeerListener {
    listener: TcpListener,
}

/// An answer that is owed.
struct Owed {
    frame: Frame,
    /// None for what takes no memory worth the name.
    _room: Option<OwnedSemaphorePermit>,
}

impl PeerListener {
    /// Takes the address. Connections wait in the system's queue until [`PeerListener::serve`] runs.
    ///
    /// # Errors
    /// The system does not give it.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        Ok(Self { listener })
    }

    /// Where it listens.
    ///
    /// # Errors
    /// The system does not say.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Hands what other nodes ask and tell to `owner`, each question on a task of its own, until this is dropped; all
    /// connections close then.
    pub async fn serve<O: Owner>(self, config: PeerConfig, owner: Arc<O>) {
        let mut connections = JoinSet::new();
        let generations = Arc::new(Generations::default());
        let mut strangers = VecDeque::<oneshot::Sender<()>>::new();
        loop {
            while connections.try_join_next().is_some() {}
            let (stream, from) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection of a node");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            if connections.len() >= CONNECTIONS_MAX {
                tracing::warn!(%from, "too many connections of nodes: one is closed");
                continue;
            }
            strangers.retain(|place| !place.is_closed());
            if strangers.len() >= STRANGERS_MAX {
                strangers.pop_front();
            }
            let (place, ousted) = oneshot::channel();
            strangers.push_back(place);
            let (config, owner) = (config.clone(), Arc::clone(&owner));
            let generations = Arc::clone(&generations);
            connections.spawn(async move {
                match attend(stream, ousted, &config, &owner, &generations).await {
                    // Nodes come and go, and are told of when they do.
                    why @ (Broken::Closed | Broken::Dropped | Broken::Idle) => {
                        tracing::debug!(%from, %why, "a connection of a node is over");
                    }
                    why => tracing::info!(%from, %why, "a connection of a node was broken off"),
                }
            });
        }
    }
}

async fn attend<O: Owner>(
    stream: TcpStream,
    ousted: oneshot::Receiver<()>,
    config: &PeerConfig,
    owner: &Arc<O>,
    generations: &Generations,
) -> Broken {
    let machine = Handshake::accept(config.local.clone(), config.challenge());
    let admit = |peer: &Identity| {
        if let Some(node) = member(peer) {
            generations.meet(node, peer.generation);
            // It is told once the connection stands, and the owner hears nothing of it.
            if generations.check(node, peer.generation).is_err() {
                return Ok(());
            }
        }
        owner.admit(peer)
    };
    let shaken = tokio::select! {
        shaken = stream::shake(stream, machine, None, &admit) => shaken,
        _ = ousted => Err(Broken::Dropped),
    };
    let standing = match shaken {
        Ok(standing) => standing,
        Err(why) => return why,
    };
    let Some(node) = member(&standing.peer.identity) else {
        return welcome(standing, &**owner).await.unwrap_or_else(|why| why);
    };
    let Standing {
        mut incoming,
        mut write,
        peer,
    } = standing;
    let received = Arc::clone(&incoming.received);
    // Bounded by the room that its items hold, and by the answers to what is not even looked at.
    let (owe, owed) = mpsc::channel(OWED_MAX);
    tokio::select! {
        why = take(&mut incoming, (node, &peer), (owner, generations), &owe) => why,
        why = send_answers(&mut write, owed) => why,
        why = watch(&received) => why,
    }
}

/// Which node of this cluster a peer is; none for a newcomer.
fn member(peer: &Identity) -> Option<NodeId> {
    peer.cluster.and(peer.node)
}

/// Lets a newcomer ask its one question.
async fn welcome<O: Owner>(standing: Standing, owner: &O) -> Result<Broken, Broken> {
    let Standing {
        mut incoming,
        mut write,
        peer,
    } = standing;
    incoming.set_payload_len_max(NEWCOMER_LEN_MAX);
    let asked = timeout(TIMEOUT, incoming.next()).await;
    let asked = asked.map_err(|_| Broken::TooSlow)??;
    let Frame { head, payload } = asked.ok_or(Broken::Closed)?;
    let kind = Kind::of(&head, peer.version)?;
    if kind != Kind::Join || head.is_answer || head.request == 0 {
        return Err(Broken::Unexpected(kind));
    }
    let answer = owner.join(&peer.identity, payload).await;
    let mut bytes = Vec::new();
    answered(head.request, kind, answer).write(&mut bytes);
    stream::write(&mut write, &mut bytes).await?;
    Ok(Broken::Dropped)
}

/// Takes what comes until the connection breaks.
async fn take<O: Owner>(
    incoming: &mut Incoming,
    (node, peer): (NodeId, &Peer),
    (owner, generations): (&Arc<O>, &Generations),
    owe: &mpsc::Sender<Owed>,
) -> Broken {
    let all = Arc::new(Semaphore::new(BYTES_MAX));
    let mut last = 0;
    loop {
        let Frame { head, payload } = match incoming.next().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Broken::Closed,
            Err(why) => return why,
        };
        let number = head.request;
        // INVARIANT peers-6
        let is_question = number != 0 && head.kind != Kind::Echo.number();
        if is_question && std::mem::replace(&mut last, number) >= number {
            return Broken::Replayed;
        }
        let at_once = match Kind::of(&head, peer.version) {
            // INVARIANT peers-5: it ends the connection itself; an end from here could overtake the reason.
            _ if let Err(why) = generations.check(node, peer.identity.generation) => Frame {
                head: Kind::Refused.head(number, true),
                payload: why.to_vec(),
            },
            // Nobody waits to hear that it was not understood.
            Err(_) if number == 0 => continue,
            Err(why) => not_understood(number, &why),
            Ok(kind) if !may_come(kind, &head) => return Broken::Unexpected(kind),
            Ok(kind) if number == 0 => {
                owner.hear(node, kind, payload);
                continue;
            }
            Ok(Kind::Echo) => answered(number, Kind::Echo, Some(payload)),
            Ok(kind) => match Arc::clone(&all).try_acquire_many_owned(cost(payload.len())) {
                Ok(room) => {
                    let (owner, owe) = (Arc::clone(owner), owe.clone());
                    // It goes on where the connection breaks: what was begun has an end, and whoever asked knows of
                    // no answer.
                    tokio::spawn(async move {
                        let answer = owner.answer(node, kind, payload).await;
                        let _ = owe.send(owed(number, kind, answer, room)).await;
                    });
                    continue;
                }
                Err(_) => bare(Kind::Overloaded, number),
            },
        };
        let owed = Owed {
            frame: at_once,
            _room: None,
        };
        if owe.send(owed).await.is_err() {
            return Broken::Closed;
        }
    }
}

/// Questions have a number, and what is told has none; answers go the other way.
fn may_come(kind: Kind, head: &Head) -> bool {
    let is_question = kind.answer().is_some();
    !head.is_answer
        && is_question == (head.request != 0)
        && (is_question || !kind.is_of_connection())
}

/// An answer with the room that it takes until it is written. Where there is none, it is dropped.
fn owed(number: u64, kind: Kind, answer: Option<Vec<u8>>, mut room: OwnedSemaphorePermit) -> Owed {
    // What is short counts as if it took no room.
    let len = answer.as_ref().map_or(0, Vec::len).saturating_sub(CALL_LEN);
    let held = u32::try_from(room.num_permits()).unwrap_or(u32::MAX);
    let more = cost(len).saturating_sub(held);
    let frame = match Arc::clone(room.semaphore()).try_acquire_many_owned(more) {
        Ok(more) => {
            room.merge(more);
            answered(number, kind, answer)
        }
        Err(_) => bare(Kind::AnswerDropped, number),
    };
    Owed {
        frame,
        _room: Some(room),
    }
}

fn answered(number: u64, kind: Kind, answer: Option<Vec<u8>>) -> Frame {
    match (kind.answer(), answer) {
        (_, Some(payload)) if payload.len() > Frame::PAYLOAD_LEN_MAX => {
            bare(Kind::AnswerDropped, number)
        }
        (Some(kind), Some(payload)) => Frame {
            head: kind.head(number, true),
            payload,
        },
        _ => {
            let kind = kind.number();
            not_understood(number, &NotUnderstood::NotAnswered { kind })
        }
    }
}

fn not_understood(number: u64, why: &NotUnderstood) -> Frame {
    Frame {
        head: Kind::NotUnderstood.head(number, true),
        payload: why.to_vec(),
    }
}

/// An answer whose kind says it all.
fn bare(kind: Kind, number: u64) -> Frame {
    Frame {
        head: kind.head(number, true),
        payload: Vec::new(),
    }
}

async fn send_answers(write: &mut OwnedWriteHalf, mut owed: mpsc::Receiver<Owed>) -> Broken {
    let mut bytes = Vec::new();
    while let Some(first) = owed.recv().await {
        first.frame.write(&mut bytes);
        stream::let_others_queue().await;
        while bytes.len() < WRITE_LEN
            && let Ok(next) = owed.try_recv()
        {
            next.frame.write(&mut bytes);
        }
        // Whoever does not take its answers holds memory here.
        if let Err(why) = stream::write(write, &mut bytes).await {
            return why;
        }
    }
    Broken::Closed
}

/// Ends when nothing came for much longer than whoever dials keeps a connection that it does not use: it is gone
/// without a word.
async fn watch(received: &AtomicU64) -> Broken {
    let mut before = received.load(Relaxed);
    loop {
        sleep(5 * IDLE_MAX).await;
        let now = received.load(Relaxed);
        if now == before {
            return Broken::Idle;
        }
        before = now;
    }
}
