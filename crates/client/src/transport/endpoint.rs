//! An address with its pool of connections and its health.
//!
//! A discovered node advertises an address that may lead elsewhere from the client's network, such
//! as `127.0.0.1` behind a port mapping. Each new connection to such an address therefore starts
//! with `GET /livez`, which needs no token and names the node that responds.
//!
//! An address without a scheme means plain text, although its port may need TLS. The refusal of a
//! request would come too late for its token. A new connection that would carry the token in plain
//! text therefore starts with the same request.
//!
//! # Invariants
//! - `endpoint-1`: a connection to a discovered address carries the token or data only after the
//!   expected node has identified itself on that connection.
//! - `endpoint-2`: the token travels in plain text only after the server has accepted a request in plain text.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::HOST;
use ringwood_api::error::Code;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use super::address::Address;
use super::connection::{Body, Connection};
use crate::config::{ClientCert, Config, Trust};
use crate::error::{Error, ErrorKind, Result};
use crate::time::backoff;

/// Below the idle timeout of the server and of common load balancers.
const IDLE_MAX: Duration = Duration::from_secs(50);
/// After this idle time, the runtime may not have noticed yet that a connection has closed.
const IDLE_UNOBSERVED: Duration = Duration::from_millis(5);
const PROBE_PAUSE_FIRST: Duration = Duration::from_millis(100);
const PROBE_PAUSE_MAX: Duration = Duration::from_secs(5);
/// For an address that has never worked, which is probably in another network.
const PROBE_PAUSE_MAX_UNSEEN: Duration = Duration::from_secs(60);
const PROBE_BODY_LEN_MAX: usize = 64 << 10;
/// For this long after a response, a node counts as running without a ping.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(3);
const AVOIDANCE: Duration = Duration::from_secs(10);
/// The statuses with which servers and proxies refuse plain text, or redirect it to TLS.
const TLS_STATUSES: [u16; 7] = [301, 302, 303, 307, 308, 400, 426];

pub(crate) struct Endpoint {
    pub(crate) address: Address,
    /// The `Ringwood-Node` header of a discovered node. A configured address has none.
    pub(crate) identity: Option<String>,
    /// Whether requests carry a token without TLS.
    has_plain_token: bool,
    trust: Trust,
    client_cert: Option<ClientCert>,
    connect_timeout: Duration,
    slots: Semaphore,
    in_flight: AtomicUsize,
    is_up: AtomicBool,
    state: Mutex<State>,
}

struct State {
    /// The most recently used connection is last.
    idle: VecDeque<(Connection, Instant)>,
    /// The failures since the last successful request.
    failures: u32,
    /// Whether the endpoint has failed since it last worked. Being slow is no failure.
    is_broken: bool,
    has_been_up: bool,
    next_probe: Instant,
    avoided_until: Option<Instant>,
    /// The time of the latest successful request or answered ping.
    responded: Option<Instant>,
    /// The start of the latest ping in the background, unless the node has responded since.
    pinged: Option<Instant>,
}

/// Counts a request towards the load of its endpoint, including its wait for a connection.
pub(crate) struct InFlight<'a>(&'a Endpoint);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Relaxed);
    }
}

impl Endpoint {
    /// Creates an endpoint. A discovered one is down until a probe has verified it.
    pub(crate) fn new(address: Address, identity: Option<String>, config: &Config) -> Arc<Self> {
        let is_up = identity.is_none();
        Arc::new(Self {
            has_plain_token: config.authorization.is_some() && address.tls_name.is_none(),
            address,
            identity,
            trust: config.trust.clone(),
            client_cert: config.client_cert.clone(),
            connect_timeout: config.connect_timeout,
            slots: Semaphore::new(config.connections_per_node.clamp(1, Semaphore::MAX_PERMITS)),
            in_flight: AtomicUsize::new(0),
            is_up: AtomicBool::new(is_up),
            state: Mutex::new(State {
                idle: VecDeque::new(),
                failures: 0,
                is_broken: false,
                has_been_up: is_up,
                next_probe: Instant::now(),
                avoided_until: None,
                responded: None,
                pinged: None,
            }),
        })
    }

    pub(crate) fn is_up(&self) -> bool {
        self.is_up.load(Relaxed)
    }

    /// Returns whether the endpoint is down after a failed request or probe.
    pub(crate) fn has_failed(&self) -> bool {
        !self.is_up() && self.state().is_broken
    }

    /// Makes requests prefer other endpoints for some seconds. This one stays usable.
    pub(crate) fn avoid(&self) {
        self.state().avoided_until = Some(Instant::now() + AVOIDANCE);
    }

    pub(crate) fn is_avoided(&self) -> bool {
        (self.state().avoided_until).is_some_and(|until| Instant::now() < until)
    }

    pub(crate) fn load(&self) -> usize {
        self.in_flight.load(Relaxed)
    }

    pub(crate) fn begin_request(&self) -> InFlight<'_> {
        self.in_flight.fetch_add(1, Relaxed);
        InFlight(self)
    }

    /// Waits until the endpoint has fewer busy connections than its limit.
    pub(crate) async fn slot(&self) -> Option<SemaphorePermit<'_>> {
        self.slots.acquire().await.ok()
    }

    /// Returns an idle connection, or else opens one. An error is `Unreachable`, `Tls` or
    /// `TLS_REQUIRED`.
    pub(crate) async fn connection(&self) -> Result<Connection> {
        loop {
            let idle = self.state().idle.pop_back();
            let Some((mut connection, since)) = idle else {
                return Box::pin(self.open(self.identity.is_some())).await;
            };
            let idle_for = since.elapsed();
            if idle_for > IDLE_UNOBSERVED {
                // A write on a closed connection would have an unknown outcome.
                tokio::task::yield_now().await;
            }
            if idle_for < IDLE_MAX && connection.is_reusable() {
                return Ok(connection);
            }
        }
    }

    /// Returns the connection of a body that was read to its end to the pool.
    pub(crate) fn recycle(&self, body: Body) {
        self.add_idle(body.connection);
    }

    /// Records that the node has served a request.
    pub(crate) fn mark_up(&self) {
        let mut state = self.state();
        (state.failures, state.is_broken) = (0, false);
        state.note_response();
        self.is_up.store(true, Relaxed);
    }

    pub(crate) fn has_responded_since(&self, time: Instant) -> bool {
        self.state().responded >= Some(time)
    }

    /// Returns when the latest response stops showing that the node runs, unless that has passed.
    pub(crate) fn next_ping(&self) -> Option<Instant> {
        Some(self.state().responded? + PING_INTERVAL).filter(|&due| Instant::now() < due)
    }

    /// Waits until the node reacts to `GET /livez` in any way. Fails only if no connection opens.
    pub(crate) async fn ping(&self) -> Result<()> {
        let connection = self.connection().await?;
        if let Ok((_, mut body)) = connection.send(self.liveness_request()).await {
            self.state().note_response();
            if body.read_all(PROBE_BODY_LEN_MAX).await.is_ok() {
                self.recycle(body);
            }
        }
        Ok(())
    }

    /// Starts a ping in the background, unless a recent one is still unanswered.
    pub(crate) fn start_ping(self: &Arc<Self>) {
        let (mut state, now) = (self.state(), Instant::now());
        if state.pinged.is_none_or(|time| now - time >= PING_INTERVAL) {
            state.pinged = Some(now);
            let endpoint = Arc::clone(self);
            tokio::spawn(async move { timeout(PING_TIMEOUT, endpoint.ping()).await });
        }
    }

    /// Takes the endpoint out of rotation until a probe or a request succeeds.
    pub(crate) fn mark_down(&self) {
        let mut state = self.state();
        state.idle.clear();
        state.is_broken = true;
        drop(state);
        self.suspend();
    }

    /// Like [`Endpoint::mark_down`] for a node that may only be slow. It keeps the connections.
    pub(crate) fn suspend(&self) {
        let mut state = self.state();
        // The requests that were in flight together count as one failure.
        if self.is_up.swap(false, Relaxed) {
            state.postpone_probe();
        }
    }

    /// Starts a background check of an endpoint that is down, unless the last one was too recent.
    pub(crate) fn probe_if_due(self: &Arc<Self>) {
        let (mut state, now) = (self.state(), Instant::now());
        if self.is_up() || now < state.next_probe {
            return;
        }
        // This also ends the exclusion if the runtime drops the task.
        state.next_probe = crate::time::after(now, self.connect_timeout);
        drop(state);
        let endpoint = Arc::clone(self);
        tokio::spawn(async move {
            let Ok(connection) = endpoint.open(true).await else {
                let mut state = endpoint.state();
                state.is_broken = true;
                return state.postpone_probe();
            };
            endpoint.add_idle(connection);
            let mut state = endpoint.state();
            (state.has_been_up, state.is_broken) = (true, false);
            endpoint.is_up.store(true, Relaxed);
        });
    }

    fn add_idle(&self, connection: Connection) {
        let (mut state, now) = (self.state(), Instant::now());
        while (state.idle.front()).is_some_and(|(_, since)| now - *since > IDLE_MAX) {
            state.idle.pop_front();
        }
        state.idle.push_back((connection, now));
    }

    async fn open(&self, with_check: bool) -> Result<Connection> {
        let connection = self.connect(with_check).await?;
        if with_check || !self.has_plain_token {
            return Ok(connection);
        }
        // This request has the time limit of the caller, because a slow server is not unreachable.
        let response = connection.send(self.liveness_request()).await;
        let (head, mut body) = response.map_err(|error| unreachable(error.detail()))?;
        self.check_plain_text(head.status)?;
        let is_complete = body.read_all(PROBE_BODY_LEN_MAX).await.is_ok();
        match is_complete && body.connection.is_reusable() {
            true => Ok(body.connection),
            // A proxy may close each connection after one response.
            false => self.connect(false).await,
        }
    }

    async fn connect(&self, with_check: bool) -> Result<Connection> {
        let opening = async {
            let connection =
                Connection::open(&self.address, &self.trust, self.client_cert.as_ref()).await?;
            match with_check {
                true => self.check(connection).await,
                false => Ok(connection),
            }
        };
        match timeout(self.connect_timeout, opening).await {
            // The client has not chosen a discovered address, so it just avoids an unusable one.
            Ok(Err(error)) if error.kind() == ErrorKind::Tls && self.identity.is_none() => {
                Err(error)
            }
            Ok(opened) => opened.map_err(|error| unreachable(error.detail())),
            Err(_) => Err(unreachable("timed out")),
        }
    }

    /// Checks that a server responds, and that a discovered address leads to the expected node.
    async fn check(&self, connection: Connection) -> Result<Connection> {
        let (head, mut body) = connection.send(self.liveness_request()).await?;
        // INVARIANT endpoint-1
        if let Some(expected) = &self.identity
            && (head.headers.get("ringwood-node")).is_none_or(|found| found != expected)
        {
            return Err(unreachable("another node or program has this address"));
        }
        self.check_plain_text(head.status)?;
        if head.status.is_server_error() {
            return Err(unreachable("the health check failed"));
        }
        body.read_all(PROBE_BODY_LEN_MAX).await?;
        let mut connection = body.connection;
        // A proxy at a configured address may close each connection after one response.
        match connection.is_reusable() || self.identity.is_none() {
            true => Ok(connection),
            false => Err(unreachable("the node closed the connection")),
        }
    }

    /// INVARIANT endpoint-2: checks the status of the first response on a connection.
    fn check_plain_text(&self, status: StatusCode) -> Result<()> {
        let status = status.as_u16();
        if self.has_plain_token && TLS_STATUSES.contains(&status) {
            let detail = format!(
                "this port does not serve plain text (status {status}), so the token was not sent; \
                 use https://, or enable TLS in the client"
            );
            return Err(Error::new(Code::TlsRequired, &detail));
        }
        Ok(())
    }

    fn liveness_request(&self) -> hyper::Request<Bytes> {
        hyper::Request::get(format!("{}/livez", self.address.base_path))
            .header(HOST, &self.address.host_header)
            .body(Bytes::new())
            .expect("the address was validated")
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn note_response(&mut self) {
        (self.responded, self.pinged) = (Some(Instant::now()), None);
    }

    fn postpone_probe(&mut self) {
        let most = match self.has_been_up {
            true => PROBE_PAUSE_MAX,
            false => PROBE_PAUSE_MAX_UNSEEN,
        };
        self.next_probe = Instant::now() + backoff(PROBE_PAUSE_FIRST, most, self.failures);
        self.failures = self.failures.saturating_add(1);
    }
}

fn unreachable(why: &str) -> Error {
    Error::of_kind(ErrorKind::Unreachable, why)
}
