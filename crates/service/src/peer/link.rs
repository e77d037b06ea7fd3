//! An outgoing connection to one node, with a send queue, reconnection and keepalives.
//!
//! A background task connects when the first message is queued. If the connection breaks, the task
//! fails all outstanding requests and reconnects with exponential backoff. It never resends a
//! request (`peers-1`). It stops reconnecting when the link has been unused for a minute.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringwood_protocol::quorum::Failure;
use ringwood_types::NodeId;
use ringwood_wire::frame::{Frame, Head};
use ringwood_wire::handshake::{Handshake, Refusal};
use ringwood_wire::{Encoded, Kind};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, interval, sleep, timeout_at};

use super::calls::Calls;
use super::connection::{self, Connection, Incoming, Writer};
use super::error::ConnectionError;
use super::keepalive::Keepalive;
use super::queue_memory::{Permit, QueueMemory};
use super::reachability::{Outage, Reachability};
use super::withdrawal::Withdrawal;
use super::{IDLE_TIMEOUT, PeerConfig, WRITE_LEN};
use crate::threads::movable;

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// The sending end of a link. Messages are sent in order. Dropping it closes the connection.
#[derive(Debug)]
pub(super) struct Link {
    calls: Arc<Calls>,
    queue: mpsc::UnboundedSender<Outgoing>,
    /// Held from numbering a request until it is queued, so that numbers increase on the wire
    /// (`peers-6`).
    numbering: Mutex<()>,
    /// Limits the bytes in the queue.
    memory: QueueMemory,
    pub(super) reachability: Arc<Reachability>,
    task: AbortHandle,
}

/// The last queued message bypasses the write buffer if it has at least this many bytes.
const UNCOPIED_LEN: usize = 2 << 10;

/// A queued message.
#[derive(Debug)]
struct Outgoing {
    head: Head,
    payload: Vec<u8>,
    _permit: Permit,
}

impl Link {
    /// Starts the link's task, which connects when the first message is queued.
    pub(super) fn start(
        config: PeerConfig,
        node: NodeId,
        address: Arc<str>,
        replaced: watch::Sender<Option<u64>>,
        memory: QueueMemory,
    ) -> Self {
        let calls = Arc::new(Calls::default());
        let (queue, outgoing) = mpsc::unbounded_channel();
        let reachability = Arc::<Reachability>::default();
        let task = LinkTask {
            reachability: Arc::clone(&reachability),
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
            reachability,
            numbering: Mutex::default(),
            memory,
            task: tokio::spawn(movable(task.run())).abort_handle(),
        }
    }

    /// Sends a request and waits until `deadline` for the payload of the response.
    pub(super) async fn call(
        &self,
        kind: Kind,
        payload: Vec<u8>,
        deadline: Instant,
    ) -> Result<Vec<u8>, Failure> {
        if payload.len() > Frame::PAYLOAD_LEN_MAX {
            return Err(Failure::Refused);
        }
        let permit = self
            .memory
            .reserve(payload.len())
            .ok_or(Failure::Overloaded)?;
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
                _permit: permit,
            };
            if self.queue.send(outgoing).is_err() {
                return Err(Failure::Unreachable);
            }
            (caller, answered)
        };
        match timeout_at(deadline, &mut answered).await {
            Ok(answer) => answer.unwrap_or(Err(Failure::NoResponse)),
            Err(_) => match caller.cancel() {
                Some(failure) => Err(failure),
                // The response arrived just as the deadline passed.
                None => answered.await.unwrap_or(Err(Failure::NoResponse)),
            },
        }
    }

    /// Queues a one-way message, or drops it if the queue is full.
    pub(super) fn send_one_way(&self, kind: Kind, payload: Vec<u8>) {
        if payload.len() > Frame::PAYLOAD_LEN_MAX {
            tracing::error!(%kind, len = payload.len(), "dropping a peer message that exceeds the maximum frame size");
            return;
        }
        if let Some(permit) = self.memory.reserve(payload.len()) {
            let head = kind.head(0, false);
            let _ = self.queue.send(Outgoing {
                head,
                payload,
                _permit: permit,
            });
        }
    }

    /// Closes the connection and fails all outstanding requests.
    pub(super) fn close(&self) {
        self.task.abort();
        self.calls.fail();
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}

/// The task that opens, uses and reopens the connection.
struct LinkTask {
    config: PeerConfig,
    node: NodeId,
    address: Arc<str>,
    calls: Arc<Calls>,
    reachability: Arc<Reachability>,
    outgoing: mpsc::UnboundedReceiver<Outgoing>,
    /// The last time at which the link was connected or a message was queued.
    wanted_at: Instant,
    /// Receives the generation of a later process that runs with this node's id.
    replaced: watch::Sender<Option<u64>>,
}

impl LinkTask {
    async fn run(mut self) {
        // Messages wait in the queue during the first connection attempt.
        while let Some(first) = self.outgoing.recv().await {
            let mut first = Some(first);
            self.wanted_at = Instant::now();
            let mut pause = BACKOFF_MIN;
            let mut withdrawal = Withdrawal::from_now(&self.config);
            let mut dialled = self.dial().await;
            let mut last_logged = None;
            loop {
                let why = match dialled {
                    Ok(connection) => {
                        (pause, last_logged) = (BACKOFF_MIN, None);
                        let why = self
                            .run_connection(connection, first.take(), withdrawal)
                            .await;
                        self.wanted_at = Instant::now();
                        why
                    }
                    Err(why) => why,
                };
                if matches!(why, ConnectionError::Idle) {
                    break;
                }
                // INVARIANT peers-5: trust this notice only after the handshake. A refusal during
                // the handshake is unauthenticated.
                if let ConnectionError::Replaced(generation) = why {
                    self.replaced.send_replace(Some(generation));
                }
                self.reachability.set_down(Outage::from(&why));
                let (is_rejected, why) = (why.is_tls_rejection(), why.to_string());
                // Log each reason only once, because a node may be down for days.
                if last_logged.as_ref() != Some(&why) {
                    let (node, address) = (self.node, &self.address);
                    const MESSAGE: &str = "no connection to a peer; reconnecting";
                    match is_rejected {
                        true => tracing::warn!(%node, %address, why, "{MESSAGE}"),
                        false => tracing::info!(%node, %address, why, "{MESSAGE}"),
                    }
                    last_logged = Some(why);
                }
                // Also fail unsent requests, which the broken connection may have removed from the
                // queue.
                first = None;
                self.calls.fail();
                if self.wanted_at.elapsed() > IDLE_TIMEOUT {
                    break;
                }
                withdrawal = Withdrawal::from_now(&self.config);
                dialled = self.reconnect(pause, &mut first).await;
                pause = (pause * 2).min(BACKOFF_MAX);
            }
            self.reachability.set_unknown();
        }
    }

    async fn dial(&self) -> Result<Connection, ConnectionError> {
        dial(&self.config, self.node, &self.address).await
    }

    /// Reconnects after a pause. Requests that are queued in the meantime fail immediately.
    ///
    /// The latest snapshot of the topology waits in `first`. The other links to a restarted peer may
    /// already work, and Raft would repeat a lost snapshot only after several seconds.
    async fn reconnect(
        &mut self,
        pause: Duration,
        first: &mut Option<Outgoing>,
    ) -> Result<Connection, ConnectionError> {
        // Randomize half of the pause, so that nodes that were disconnected together do not
        // reconnect together.
        let half = pause / 2;
        let jitter =
            self.config.random.next_u64() % u64::try_from(half.as_micros()).unwrap_or(1).max(1);
        let dialling = async {
            sleep(half + Duration::from_micros(jitter)).await;
            dial(&self.config, self.node, &self.address).await
        };
        let failing_requests = async {
            while let Some(outgoing) = self.outgoing.recv().await {
                self.wanted_at = Instant::now();
                self.calls.fail_unsent(outgoing.head.request);
                if outgoing.head == Kind::ConsensusSnapshot.head(0, false) {
                    *first = Some(outgoing);
                }
            }
        };
        tokio::select! {
            dialled = dialling => dialled,
            () = failing_requests => Err(ConnectionError::Closed),
        }
    }

    /// Sends messages and receives responses until the connection ends.
    async fn run_connection(
        &mut self,
        connection: Connection,
        first: Option<Outgoing>,
        mut withdrawal: Withdrawal,
    ) -> ConnectionError {
        let Connection {
            mut incoming,
            mut write,
            peer,
        } = connection;
        self.reachability.set_up();
        let keepalive = Keepalive::new(
            Arc::clone(&incoming.received),
            Arc::clone(&self.reachability),
        );
        tokio::select! {
            why = receive_responses(&mut incoming, peer.version, &self.calls) => why,
            why = send(&mut write, first, &mut self.outgoing, &self.calls, keepalive) => why,
            why = withdrawal.due() => why,
        }
    }
}

async fn dial(
    config: &PeerConfig,
    node: NodeId,
    address: &str,
) -> Result<Connection, ConnectionError> {
    let (handshake, hello) = Handshake::dial(config.local(), Some(node), config.challenge());
    connection::dial(address, config.tls.as_ref(), handshake, hello).await
}

async fn send(
    write: &mut Writer,
    first: Option<Outgoing>,
    outgoing: &mut mpsc::UnboundedReceiver<Outgoing>,
    calls: &Calls,
    mut keepalive: Keepalive,
) -> ConnectionError {
    let mut bytes = Vec::new();
    let mut next = first;
    let mut ticker = interval(Keepalive::INTERVAL);
    loop {
        if let Some(first) = &next {
            connection::yield_for_batching(&first.head).await;
        }
        while let Some(one) = next {
            let Outgoing { head, payload, .. } = &one;
            keepalive.record_sent(head);
            // INVARIANT peers-1: a request counts as sent from here, unless its caller has left.
            if head.request == 0 || calls.mark_sent(head.request) {
                if payload.len() < UNCOPIED_LEN || payload.len() < WRITE_LEN && !outgoing.is_empty()
                {
                    head.write(payload, &mut bytes);
                } else if let Err(why) =
                    connection::write_with_frame(write, &mut bytes, head, payload).await
                {
                    return why;
                } else {
                    next = None;
                    break;
                }
            }
            next = match bytes.len() < WRITE_LEN {
                true => outgoing.try_recv().ok(),
                false => None,
            };
        }
        if let Err(why) = connection::write(write, &mut bytes).await {
            return why;
        }
        tokio::select! {
            one = outgoing.recv() => match one {
                Some(one) => next = Some(one),
                None => return ConnectionError::Closed,
            },
            _ = ticker.tick() => match keepalive.tick(!calls.is_empty()) {
                Ok(true) => Kind::Echo.head(1, false).write(&[], &mut bytes),
                Ok(false) => {}
                Err(why) => return why,
            },
        }
    }
}

async fn receive_responses(
    incoming: &mut Incoming,
    version: u16,
    calls: &Calls,
) -> ConnectionError {
    loop {
        let frame = match incoming.next().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return ConnectionError::Closed,
            Err(why) => return why,
        };
        let kind = match Kind::of(&frame.head, version) {
            Ok(kind) => kind,
            Err(why) => return why.into(),
        };
        let number = frame.head.request;
        let is_expected = frame.head.is_answer
            && match kind {
                Kind::Echoed => true,
                Kind::Refused => match Refusal::decode(&frame.payload) {
                    Ok(Refusal::Replaced { generation, .. }) => {
                        return ConnectionError::Replaced(generation);
                    }
                    _ => false,
                },
                // Transport-level errors, which may answer a request of any kind.
                Kind::NotUnderstood => calls.settle(number, None, Err(Failure::Refused)),
                Kind::Overloaded => calls.settle(number, None, Err(Failure::Overloaded)),
                Kind::AnswerDropped => calls.settle(number, None, Err(Failure::NoResponse)),
                kind => calls.settle(number, Some(kind), Ok(frame.payload)),
            };
        if !is_expected {
            return ConnectionError::Unexpected(kind);
        }
    }
}
