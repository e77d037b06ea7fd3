//! One connection to a node: dialled when something is to be sent, and again when it breaks.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringwood_protocol::coordinator::Failure;
use ringwood_types::NodeId;
use ringwood_wire::frame::{Frame, Head};
use ringwood_wire::handshake::{Handshake, Refusal};
use ringwood_wire::{Encoded, Kind};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, interval, sleep, timeout_at};

use super::calls::Calls;
use super::stream::{self, Broken, Incoming, Standing};
use super::{BYTES_MAX, IDLE_MAX, PeerConfig, SILENCE_MAX, WRITE_LEN, cost};

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// The owner's end: what goes in here is sent in its order. Once it is dropped, the connection ends.
#[derive(Debug)]
pub(super) struct Link {
    calls: Arc<Calls>,
    queue: mpsc::UnboundedSender<Outgoing>,
    /// Held from when a question gets its number until it is queued (`peers-6`).
    numbering: Mutex<()>,
    /// Bounds the queue, in bytes.
    room: Arc<Semaphore>,
    task: AbortHandle,
}

/// A message on its way to the connection.
#[derive(Debug)]
struct Outgoing {
    head: Head,
    payload: Vec<u8>,
    _room: OwnedSemaphorePermit,
}

impl Link {
    /// Nothing is dialled yet.
    pub(super) fn start(
        config: PeerConfig,
        node: NodeId,
        address: Arc<str>,
        replaced: watch::Sender<Option<u64>>,
    ) -> Self {
        let calls = Arc::new(Calls::default());
        let (queue, outgoing) = mpsc::unbounded_channel();
        let dialler = Dialler {
            config,
            node,
            address,
            calls: Arc::clone(&calls),
            outgoing,
            wanted_at: Instant::now(),
            replaced,
        };
        Self {
            calls,
            queue,
            numbering: Mutex::default(),
            room: Arc::new(Semaphore::new(BYTES_MAX)),
            task: tokio::spawn(dialler.run()).abort_handle(),
        }
    }

    /// Asks, and waits until `deadline` for the payload of the answer.
    pub(super) async fn ask(
        &self,
        kind: Kind,
        payload: Vec<u8>,
        deadline: Instant,
    ) -> Result<Vec<u8>, Failure> {
        if payload.len() > Frame::PAYLOAD_LEN_MAX {
            return Err(Failure::Refused);
        }
        let room = self.room(payload.len()).ok_or(Failure::Overloaded)?;
        let answer = kind.answer().ok_or(Failure::Refused)?;
        let (caller, mut answered) = {
            let _numbering = self
                .numbering
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            let (caller, answered) = self.calls.open(answer);
            let outgoing = Outgoing {
                head: kind.head(caller.number, false),
                payload,
                _room: room,
            };
            if self.queue.send(outgoing).is_err() {
                return Err(Failure::Unreachable);
            }
            (caller, answered)
        };
        match timeout_at(deadline, &mut answered).await {
            Ok(answer) => answer.unwrap_or(Err(Failure::Silent)),
            Err(_) => match caller.give_up() {
                Some(failure) => Err(failure),
                // It came at the last moment.
                None => answered.await.unwrap_or(Err(Failure::Silent)),
            },
        }
    }

    /// Sends what is not answered, if there is room.
    pub(super) fn tell(&self, kind: Kind, payload: Vec<u8>) {
        if payload.len() > Frame::PAYLOAD_LEN_MAX {
            tracing::error!(%kind, len = payload.len(), "a message is too long to be sent");
            return;
        }
        if let Some(room) = self.room(payload.len()) {
            let head = kind.head(0, false);
            let _ = self.queue.send(Outgoing {
                head,
                payload,
                _room: room,
            });
        }
    }

    /// Ends the connection. Who waits hears so.
    pub(super) fn close(&self) {
        self.task.abort();
        self.calls.fail();
    }

    fn room(&self, len: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.room)
            .try_acquire_many_owned(cost(len))
            .ok()
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}

/// Keeps the connection.
struct Dialler {
    config: PeerConfig,
    node: NodeId,
    address: Arc<str>,
    calls: Arc<Calls>,
    outgoing: mpsc::UnboundedReceiver<Outgoing>,
    /// When it last had a connection, or was given something without one.
    wanted_at: Instant,
    /// Hears of a later process that runs as this node.
    replaced: watch::Sender<Option<u64>>,
}

impl Dialler {
    async fn run(mut self) {
        // What comes first, and behind it until there is a connection, waits for that.
        while let Some(first) = self.outgoing.recv().await {
            let mut first = Some(first);
            self.wanted_at = Instant::now();
            let mut pause = BACKOFF_MIN;
            let mut dialled = self.dial().await;
            let mut told = None;
            loop {
                let why = match dialled {
                    Ok(standing) => {
                        (pause, told) = (BACKOFF_MIN, None);
                        let why = self.carry(standing, first.take()).await;
                        self.wanted_at = Instant::now();
                        why
                    }
                    Err(why) => why,
                };
                if matches!(why, Broken::Idle) {
                    break;
                }
                // INVARIANT peers-5: a refusal inside of the handshake may be anybody's.
                if let Broken::Replaced(generation) = why {
                    self.replaced.send_replace(Some(generation));
                }
                let why = why.to_string();
                // It is dialled twice a second, and may be gone for days.
                if told.as_ref() != Some(&why) {
                    let (node, address) = (self.node, &self.address);
                    tracing::info!(%node, %address, why, "no connection to a node; it is dialled again");
                    told = Some(why);
                }
                // Also what is not sent yet: the connection may have taken it from the queue.
                first = None;
                self.calls.fail();
                if self.wanted_at.elapsed() > IDLE_MAX {
                    break;
                }
                dialled = self.dial_again(pause).await;
                pause = (pause * 2).min(BACKOFF_MAX);
            }
        }
    }

    async fn dial(&self) -> Result<Standing, Broken> {
        dial(&self.config, self.node, &self.address).await
    }

    /// Dials after a pause. Whoever has something for the node meanwhile is turned away at once.
    async fn dial_again(&mut self, pause: Duration) -> Result<Standing, Broken> {
        // Half of it at random: nodes that lost one another together do not come back together.
        let half = pause / 2;
        let jitter =
            self.config.random.next_u64() % u64::try_from(half.as_micros()).unwrap_or(1).max(1);
        let dialling = async {
            sleep(half + Duration::from_micros(jitter)).await;
            dial(&self.config, self.node, &self.address).await
        };
        let turning_away = async {
            while let Some(outgoing) = self.outgoing.recv().await {
                self.wanted_at = Instant::now();
                self.calls.turn_away(outgoing.head.request);
            }
        };
        tokio::select! {
            dialled = dialling => dialled,
            () = turning_away => Err(Broken::Closed),
        }
    }

    /// Sends what is to be sent and takes answers until the connection breaks.
    async fn carry(&mut self, standing: Standing, first: Option<Outgoing>) -> Broken {
        let Standing {
            mut incoming,
            mut write,
            peer,
        } = standing;
        let pulse = Pulse::new(Arc::clone(&incoming.received));
        tokio::select! {
            why = take_answers(&mut incoming, peer.version, &self.calls) => why,
            why = send(&mut write, first, &mut self.outgoing, &self.calls, pulse) => why,
        }
    }
}

async fn dial(config: &PeerConfig, node: NodeId, address: &str) -> Result<Standing, Broken> {
    let (machine, hello) = Handshake::dial(config.local.clone(), Some(node), config.challenge());
    stream::dial(address, machine, hello).await
}

async fn send(
    write: &mut OwnedWriteHalf,
    first: Option<Outgoing>,
    outgoing: &mut mpsc::UnboundedReceiver<Outgoing>,
    calls: &Calls,
    mut pulse: Pulse,
) -> Broken {
    let mut bytes = Vec::new();
    let mut next = first;
    let mut beat = interval(Pulse::BEAT);
    loop {
        stream::let_others_queue().await;
        while let Some(one) = next {
            put(&one, calls, &mut bytes);
            next = match bytes.len() < WRITE_LEN {
                true => outgoing.try_recv().ok(),
                false => None,
            };
        }
        if let Err(why) = stream::write(write, &mut bytes).await {
            return why;
        }
        tokio::select! {
            one = outgoing.recv() => match one {
                Some(one) => (next, pulse.is_used) = (Some(one), true),
                None => return Broken::Closed,
            },
            _ = beat.tick() => match pulse.beat(!calls.are_none()) {
                Ok(true) => Kind::Echo.head(1, false).write(&[], &mut bytes),
                Ok(false) => {}
                Err(why) => return why,
            },
        }
    }
}

/// INVARIANT peers-1: from here on a question counts as sent. Nobody sends what nobody waits for.
fn put(outgoing: &Outgoing, calls: &Calls, bytes: &mut Vec<u8>) {
    let Outgoing { head, payload, .. } = outgoing;
    if head.request == 0 || calls.is_sent_now(head.request) {
        head.write(payload, bytes);
    }
}

async fn take_answers(incoming: &mut Incoming, version: u16, calls: &Calls) -> Broken {
    loop {
        let frame = match incoming.next().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Broken::Closed,
            Err(why) => return why,
        };
        let kind = match Kind::of(&frame.head, version) {
            Ok(kind) => kind,
            Err(why) => return why.into(),
        };
        let number = frame.head.request;
        let is_asked_for = frame.head.is_answer
            && match kind {
                Kind::Echoed => true,
                Kind::Refused => match Refusal::decode(&frame.payload) {
                    Ok(Refusal::Replaced { generation, .. }) => {
                        return Broken::Replaced(generation);
                    }
                    _ => false,
                },
                // Neither was looked at.
                Kind::NotUnderstood => calls.settle(number, None, Err(Failure::Refused)),
                Kind::Overloaded => calls.settle(number, None, Err(Failure::Overloaded)),
                Kind::AnswerDropped => calls.settle(number, None, Err(Failure::Silent)),
                kind => calls.settle(number, Some(kind), Ok(frame.payload)),
            };
        if !is_asked_for {
            return Broken::Unexpected(kind);
        }
    }
}

/// Whether the other side is still there, and whether anybody cares.
struct Pulse {
    /// Bytes that came so far.
    received: Arc<AtomicU64>,
    received_before: u64,
    /// Since when it owes a sign of life.
    silent_since: Option<Instant>,
    /// Something was sent since the last beat.
    is_used: bool,
    used_at: Instant,
}

impl Pulse {
    const BEAT: Duration = Duration::from_secs(1);

    fn new(received: Arc<AtomicU64>) -> Self {
        Self {
            received,
            received_before: 0,
            silent_since: None,
            is_used: true,
            used_at: Instant::now(),
        }
    }

    /// Whether to ask for a sign of life now.
    fn beat(&mut self, is_awaited: bool) -> Result<bool, Broken> {
        let (now, received) = (Instant::now(), self.received.load(Relaxed));
        if received != self.received_before {
            (self.received_before, self.silent_since) = (received, None);
        }
        if self
            .silent_since
            .is_some_and(|since| now - since > SILENCE_MAX)
        {
            return Err(Broken::Silent);
        }
        if std::mem::take(&mut self.is_used) || is_awaited {
            self.used_at = now;
            self.silent_since.get_or_insert(now);
            return Ok(true);
        }
        match now - self.used_at > IDLE_MAX {
            true => Err(Broken::Idle),
            false => Ok(false),
        }
    }
}
