//! The RPC server: accepts connections from other nodes and passes their messages to an
//! [`RpcHandler`].
//!
//! Requests run concurrently, so a slow one does not delay the others. The number of
//! connections and the memory per connection are bounded (`peers-3`). A request that exceeds the
//! budget gets an `Overloaded` response. A connection whose messages have waited through a pause of this
//! process is closed, because their senders may have turned to another node.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::future::{Future, ready};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::BoxFuture;
use ringwood_control::protections::DemandsReport;
use ringwood_types::{NodeId, PartitionCount};
use ringwood_wire::frame::{Frame, Head};
use ringwood_wire::handshake::{Failure, Handshake, Identity, Peer, Refusal, Refused, TIMEOUT};
use ringwood_wire::{Encoded, Kind};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep, timeout};

use super::connection::{self, Connection, Incoming};
use super::error::ConnectionError;
use super::generations::Generations;
use super::inline::InlineSlot;
use super::responses::{
    PendingResponse, empty_response, not_understood, reserve_response, response, send_responses,
};
use super::withdrawal::Withdrawal;
use super::{BYTES_MAX, IDLE_TIMEOUT, PeerConfig, cost, socket};
use crate::network::AllowList;
use crate::telemetry::LogLimiter;
use crate::threads::{Arrivals, movable, spawn_nearby};
use crate::tls::HandshakeError;

/// Maximum open connections, including unauthenticated ones.
const CONNECTIONS_MAX: usize = 4096;
/// Maximum connections that have not completed the handshake. The oldest is closed to admit a new
/// one, so that unauthenticated clients cannot lock members out.
pub(super) const UNAUTHENTICATED_MAX: usize = 256;
/// The pause after a failed `accept`, which usually means a lack of file descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Maximum size of a join request in bytes.
const JOIN_REQUEST_LEN_MAX: usize = 16 << 10;
/// Maximum responses that wait to be written on one connection.
const PENDING_RESPONSES_MAX: usize = 1024;

/// A batch of up to this many bytes may run on the task of its connection. Larger ones would delay
/// other messages, and gain from running on several cores.
const INLINE_BATCH_LEN_MAX: usize = 4 << 10;

/// Handles the messages that a [`PeerListener`] receives.
pub trait RpcHandler: Send + Sync + 'static {
    /// Decides whether to accept an authenticated peer. A peer without a node id or cluster id is a
    /// new node, which may send only one request: to join, to poll, or for the partition count.
    ///
    /// # Errors
    /// The reason for the refusal, which is sent to the peer.
    fn admit(&self, peer: &Identity) -> Result<(), Refusal>;

    /// Handles the identity that a connecting peer claims. It is not authenticated. Must not block.
    fn handle_hello(&self, peer: &Identity) {
        let _ = peer;
    }

    /// Handles a request and returns the payload of its response. Returns `None`, without having
    /// done anything, if the kind is unsupported or the payload is malformed. The future runs to
    /// completion even if the connection breaks.
    ///
    /// A response larger than a few KiB is dropped if the peer reads too slowly, and the peer is
    /// notified. Only read-only requests should have responses of that size.
    fn handle_request(
        &self,
        from: NodeId,
        kind: Kind,
        payload: Vec<u8>,
    ) -> impl Future<Output = Option<Vec<u8>>> + Send;

    /// Handles a one-way message, and ignores kinds that it does not use. Must not block, because
    /// the connection reads nothing else meanwhile.
    fn handle_message(&self, from: NodeId, kind: Kind, payload: Vec<u8>) {
        let _ = (from, kind, payload);
    }

    /// Like [`handle_message`](Self::handle_message), for a payload that is still in the read buffer.
    fn handle_borrowed_message(&self, from: NodeId, kind: Kind, payload: &[u8]) {
        self.handle_message(from, kind, payload.to_vec());
    }

    /// Handles the end of a connection from the member `from`. Must not block.
    fn handle_disconnect(&self, from: NodeId) {
        let _ = from;
    }

    /// Like [`Self::handle_request`], for the [`Kind::Join`] request of a new node.
    fn handle_join(
        &self,
        newcomer: &Identity,
        payload: Vec<u8>,
    ) -> impl Future<Output = Option<Vec<u8>>> + Send {
        let _ = (newcomer, payload);
        ready(None)
    }

    /// Like [`Self::handle_request`], for the [`Kind::RebuildRequest`] of a node without an open store.
    fn handle_rebuild_request(
        &self,
        payload: Vec<u8>,
    ) -> impl Future<Output = Option<Vec<u8>>> + Send {
        let _ = payload;
        ready(None)
    }

    /// Like [`Self::handle_request`], for the [`Kind::BootstrapPoll`] of a new node. Must not block.
    fn handle_bootstrap_poll(&self, payload: &[u8]) -> Option<Vec<u8>> {
        let _ = payload;
        None
    }

    /// Returns the protections that the cluster demands, if this node is a cluster member.
    fn demands(&self) -> Option<DemandsReport> {
        None
    }

    /// Like [`Self::handle_request`], for the [`Kind::AddressRequest`] of a starting member. Must not block.
    fn handle_address_request(&self, payload: &[u8]) -> Option<Vec<u8>> {
        let _ = payload;
        None
    }

    /// Returns the number of partitions, if this node is a cluster member.
    fn partitions(&self) -> Option<PartitionCount> {
        None
    }
}

/// The bound peer port.
#[derive(Debug)]
pub struct PeerListener {
    listener: TcpListener,
    allow_from: AllowList,
}

impl PeerListener {
    /// Binds the address. Connections wait in the kernel's backlog until [`PeerListener::serve`]
    /// runs.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        Ok(Self {
            listener,
            allow_from: AllowList::default(),
        })
    }

    /// Accepts connections only from the addresses in `allow_from`.
    #[must_use]
    pub fn with_allow_list(self, allow_from: AllowList) -> Self {
        Self { allow_from, ..self }
    }

    pub(crate) fn allow_list(&self) -> &AllowList {
        &self.allow_from
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// Fails if the operating system cannot report it.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Accepts connections and passes their messages to `handler`. Dropping the future closes all
    /// connections.
    pub async fn serve<O: RpcHandler>(self, config: PeerConfig, handler: Arc<O>) {
        match self.serve_until_dropped(config, handler).await {}
    }

    /// Like [`Self::serve`], but keeps the port bound when the future is dropped.
    pub(crate) async fn serve_until_dropped<O: RpcHandler>(
        &self,
        config: PeerConfig,
        handler: Arc<O>,
    ) -> ! {
        let mut connections = JoinSet::new();
        let generations = Arc::new(Generations::default());
        let rejections = Arc::new(LogLimiter::new());
        let mut unauthenticated = VecDeque::<oneshot::Sender<()>>::new();
        loop {
            while connections.try_join_next().is_some() {}
            let (stream, from) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a peer connection");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            if !self.allow_from.admits(from.ip()) {
                continue;
            }
            if connections.len() >= CONNECTIONS_MAX {
                tracing::warn!(%from, "too many peer connections; closing the new one");
                continue;
            }
            unauthenticated.retain(|evict| !evict.is_closed());
            if unauthenticated.len() >= UNAUTHENTICATED_MAX {
                unauthenticated.pop_front();
            }
            let (evict, evicted) = oneshot::channel();
            unauthenticated.push_back(evict);
            let (config, handler) = (config.clone(), Arc::clone(&handler));
            let (generations, rejections) = (Arc::clone(&generations), Arc::clone(&rejections));
            connections.spawn(movable(async move {
                let why = serve_connection(stream, evicted, &config, &handler, &generations).await;
                log_ending(from, &why, &rejections);
            }));
        }
    }
}

/// Logs why the connection from `from` has ended. `rejections` limits the warnings about TLS.
fn log_ending(from: SocketAddr, why: &ConnectionError, rejections: &LogLimiter) {
    match why {
        // These endings are routine, and membership changes are logged elsewhere.
        ConnectionError::Closed
        | ConnectionError::Dropped
        | ConnectionError::Idle
        | ConnectionError::Tls(HandshakeError::Unused)
        | ConnectionError::Handshake(Failure {
            why: Refused::ByPeer(Refusal::NoCluster),
        }) => tracing::debug!(%from, %why, "peer connection closed"),
        _ if why.is_tls_rejection() => {
            if let Some(more) = rejections.allow(Instant::now()) {
                tracing::warn!(%from, %why, more, "peer connection failed");
            }
        }
        _ => tracing::info!(%from, %why, "peer connection failed"),
    }
}

/// Serves one connection from the handshake to its end, and returns the reason for the end.
async fn serve_connection<O: RpcHandler>(
    stream: TcpStream,
    evicted: oneshot::Receiver<()>,
    config: &PeerConfig,
    handler: &Arc<O>,
    generations: &Generations,
) -> ConnectionError {
    let mut withdrawal = Withdrawal::from_now(config);
    let handshake = Handshake::accept(config.local(), config.challenge());
    let admit = |peer: &Identity| {
        if let Some(node) = member(peer) {
            generations.record(node, peer.generation);
            // Complete the handshake with a superseded process without involving the handler. It is
            // notified afterwards, over the authenticated connection.
            if generations.check(node, peer.generation).is_err() {
                return Ok(());
            }
        }
        handler.admit(peer)
    };
    // A member sends its requests only after the handshake, so none waits in the accept queue.
    let arrivals = Arrivals::from_now();
    let establish = async {
        let mut stream = socket::accept(stream, config.tls.as_ref()).await?;
        stream.observe(&arrivals);
        let on_hello = |peer: &Identity| handler.handle_hello(peer);
        connection::perform_observed_handshake(stream, handshake, None, &admit, &on_hello).await
    };
    let established = tokio::select! {
        established = establish => established,
        _ = evicted => Err(ConnectionError::Dropped),
    };
    let connection = match established {
        Ok(connection) => connection,
        Err(why) => return why,
    };
    let Some(node) = member(&connection.peer.identity) else {
        return serve_join(connection, &**handler)
            .await
            .unwrap_or_else(|why| why);
    };
    let Connection {
        mut incoming,
        mut write,
        peer,
    } = connection;
    let received = Arc::clone(&incoming.received);
    // Memory is bounded by the permits that responses hold, and by the channel's capacity for those
    // without one.
    let (responses, pending) = mpsc::channel(PENDING_RESPONSES_MAX);
    let inline = InlineSlot::new();
    // ORDER: `inline` needs this order. The second and third branch do only work that the first has
    // created, and must proceed even if it has used up the task's budget.
    let why = tokio::select! {
        biased;
        why = receive((&mut incoming, &arrivals), (node, &peer), (handler, generations), &inline, &responses) => why,
        never = unconstrained(inline.drive()) => never,
        why = unconstrained(send_responses(&mut write, &inline, pending)) => why,
        why = watch_idle(&received) => why,
        why = withdrawal.due() => why,
    };
    handler.handle_disconnect(node);
    why
}

/// Returns the node id of a cluster member, or `None` for a new node.
fn member(peer: &Identity) -> Option<NodeId> {
    peer.cluster.and(peer.node)
}

/// Serves the single request of a new node.
async fn serve_join<O: RpcHandler>(
    connection: Connection,
    handler: &O,
) -> Result<ConnectionError, ConnectionError> {
    let Connection {
        mut incoming,
        mut write,
        peer,
    } = connection;
    incoming.set_payload_len_max(JOIN_REQUEST_LEN_MAX);
    let request = timeout(TIMEOUT, incoming.next()).await;
    let request = request.map_err(|_| ConnectionError::HandshakeTimeout)??;
    let Frame { head, payload } = request.ok_or(ConnectionError::Closed)?;
    let kind = Kind::of(&head, peer.version)?;
    let is_request = !head.is_answer && head.request != 0;
    let answer = match kind {
        Kind::Join if is_request => handler.handle_join(&peer.identity, payload).await,
        Kind::RebuildRequest if is_request => handler.handle_rebuild_request(payload).await,
        Kind::BootstrapPoll if is_request => handler.handle_bootstrap_poll(&payload),
        Kind::DemandsRequest if is_request => handler.demands().map(|report| report.to_vec()),
        Kind::AddressRequest if is_request => handler.handle_address_request(&payload),
        Kind::AskPartitions if is_request => handler.partitions().map(|count| count.to_vec()),
        _ => return Err(ConnectionError::Unexpected(kind)),
    };
    let mut bytes = Vec::new();
    response(head.request, kind, answer).write(&mut bytes);
    connection::write(&mut write, &mut bytes).await?;
    Ok(ConnectionError::Dropped)
}

/// Reads and dispatches messages until the connection ends.
async fn receive<O: RpcHandler>(
    (incoming, arrivals): (&mut Incoming, &Arrivals),
    (node, peer): (NodeId, &Peer),
    (handler, generations): (&Arc<O>, &Generations),
    inline: &InlineSlot<PendingResponse>,
    responses: &mpsc::Sender<PendingResponse>,
) -> ConnectionError {
    let budget = Arc::new(Semaphore::new(BYTES_MAX));
    let mut last = 0;
    loop {
        let (head, payload) = match incoming.next_in_place().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return ConnectionError::Closed,
            Err(why) => return why,
        };
        if !arrivals.admit(Instant::now(), false) {
            return ConnectionError::Paused;
        }
        let number = head.request;
        // INVARIANT peers-6
        let is_request = number != 0 && head.kind != Kind::Echo.number();
        if is_request && std::mem::replace(&mut last, number) >= number {
            return ConnectionError::Replayed;
        }
        let immediate = match Kind::of(&head, peer.version) {
            // INVARIANT peers-5: let the peer close the connection. Closing it here could discard
            // the refusal before the peer reads it.
            _ if let Err(why) = generations.check(node, peer.identity.generation) => Frame {
                head: Kind::Refused.head(number, true),
                payload: why.to_vec(),
            },
            // A one-way message gets no error response.
            Err(_) if number == 0 => continue,
            Err(why) => not_understood(number, &why),
            Ok(kind) if !is_valid_from_client(kind, &head) => {
                return ConnectionError::Unexpected(kind);
            }
            Ok(kind) if number == 0 => {
                match payload {
                    Cow::Borrowed(payload) => handler.handle_borrowed_message(node, kind, payload),
                    Cow::Owned(payload) => handler.handle_message(node, kind, payload),
                }
                continue;
            }
            Ok(Kind::Echo) => response(number, Kind::Echo, Some(payload.into_owned())),
            Ok(kind) => match Arc::clone(&budget).try_acquire_many_owned(cost(payload.len())) {
                Ok(permit) => {
                    let (handler, payload) = (Arc::clone(handler), payload.into_owned());
                    let is_small =
                        kind == Kind::TimedReplicaBatch && payload.len() <= INLINE_BATCH_LEN_MAX;
                    let request: BoxFuture<'static, _> = Box::pin(async move {
                        let answer = handler.handle_request(node, kind, payload).await;
                        reserve_response(number, kind, answer, permit)
                    });
                    let for_task = match is_small {
                        true => inline.try_start(request).err(),
                        false => Some(request),
                    };
                    // The task continues if the connection breaks. The handler runs to completion,
                    // and the caller treats the outcome as unknown.
                    if let Some(request) = for_task {
                        let responses = responses.clone();
                        let task: BoxFuture<'static, ()> =
                            Box::pin(async move { drop(responses.send(request.await).await) });
                        match kind {
                            Kind::TimedReplicaBatch => spawn_nearby(task),
                            _ => drop(tokio::spawn(task)),
                        }
                    }
                    continue;
                }
                Err(_) => empty_response(Kind::Overloaded, number),
            },
        };
        if responses.send(immediate.into()).await.is_err() {
            return ConnectionError::Closed;
        }
    }
}

/// Returns whether a client may send this frame: a request with a number, or a one-way message
/// without one.
fn is_valid_from_client(kind: Kind, head: &Head) -> bool {
    let is_request = kind.answer().is_some();
    !head.is_answer && is_request == (head.request != 0) && (is_request || !kind.is_of_connection())
}

/// Completes when nothing has arrived for much longer than a client keeps an idle connection. The
/// peer has then vanished without closing it.
async fn watch_idle(received: &AtomicU64) -> ConnectionError {
    let mut before = received.load(Relaxed);
    loop {
        sleep(5 * IDLE_TIMEOUT).await;
        let now = received.load(Relaxed);
        if now == before {
            return ConnectionError::Idle;
        }
        before = now;
    }
}
