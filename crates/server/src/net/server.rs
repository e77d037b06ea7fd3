//! The server: listens, bounds the connections, and stops without losing what is in flight.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringwood_env::SystemClock;
use ringwood_node::Node;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{MissedTickBehavior, timeout};

use crate::config::{Limits, ServerConfig};
use crate::http::app::App;
use crate::http::request::allowed_hosts::Hosts;
use crate::http::response::problem::{Code, Problem};
use crate::http::router::Handler;
use crate::http::transport::connection::{self, Stage};
use crate::http::transport::response_budget::Answers;
use ringwood_service::admission::Counted;
use ringwood_service::auth::OpenPort;
use ringwood_service::runtime::Member;
use ringwood_service::runtime::Ring;

/// Connections that the system holds for us between two calls of accept.
const BACKLOG: u32 = 4096;
/// Descriptors for everything but connections: tables, log, listener.
const OTHER_FILES: u64 = 8192;
/// How long to leave a failing accept alone; it fails for want of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Why a server does not listen. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// Everybody who reaches the address could read and write everything.
    #[error(transparent)]
    OpenPort(#[from] OpenPort),

    /// What requests may be sent to is a name or an address, without a port.
    #[error(
        "http.allowed_hosts has {0:?}, which is neither a name nor an address; leave out scheme and port"
    )]
    InvalidHost(String),

    /// With none of these, every request would be refused.
    #[error("limits.{0} must be at least 1")]
    NothingAllowed(&'static str),

    /// The system does not give the address.
    #[error("cannot listen on {address}: {source}")]
    Io {
        /// Where.
        address: SocketAddr,
        /// The system's answer.
        source: io::Error,
    },
}

/// A server that has its address, and serves once [`Server::serve`] runs.
pub struct Server {
    listener: TcpListener,
    app: Arc<App>,
    stage: watch::Sender<Stage>,
    address: SocketAddr,
    grace: Duration,
}

/// An address that is taken, before there is a node to serve: whoever cannot have it has joined no cluster yet.
pub struct Door {
    socket: TcpSocket,
    address: SocketAddr,
    hosts: Hosts,
    config: ServerConfig,
}

impl Door {
    /// Takes the address. Connections are refused until there is a node.
    ///
    /// # Errors
    /// [`BindError`].
    pub fn open(mut config: ServerConfig) -> Result<Self, BindError> {
        let listen = config.listen;
        let mut hosts = check(&config)?;
        OpenPort::Clients(listen).warn(config.tokens.is_some());
        if listen.ip().is_unspecified() && config.allowed_hosts.is_empty() {
            tracing::warn!(
                "requests from other machines are refused: http.allowed_hosts lists none of this machine's names and \
                 addresses"
            );
        }
        let connections = &mut config.limits.connections;
        *connections = room_for_connections(*connections);
        let taken = take(listen).and_then(|socket| Ok((socket.local_addr()?, socket)));
        let (address, socket) = taken.map_err(|source| BindError::Io {
            address: listen,
            source,
        })?;
        hosts.expect(address);
        Ok(Self {
            socket,
            address,
            hosts,
            config,
        })
    }

    /// Connections wait in the system's queue from now on, until [`Server::serve`] runs.
    ///
    /// # Errors
    /// [`BindError::Io`], where another has begun to listen there meanwhile.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn lead_to(self, node: Node) -> Result<Server, BindError> {
        let address = self.address;
        let reusable = self.socket.set_reuseaddr(true);
        let listener = reusable.and_then(|()| self.socket.listen(BACKLOG));
        let listener = listener.map_err(|source| BindError::Io { address, source })?;
        let ServerConfig {
            limits,
            tokens,
            grace,
            ..
        } = self.config;
        let answers = Arc::new(Answers::new(limits.answer_bytes));
        let (stage, watched) = watch::channel(Stage::Serving);
        let app = App::new(
            node,
            limits,
            self.hosts,
            tokens,
            answers,
            &SystemClock,
            watched,
        );
        Ok(Server {
            listener,
            app: Arc::new(app),
            stage,
            address,
            grace,
        })
    }
}

/// The hosts of a configuration that can be served.
fn check(config: &ServerConfig) -> Result<Hosts, BindError> {
    let Limits {
        connections,
        requests,
        batch_len,
        body_bytes,
        answer_bytes,
        ..
    } = config.limits;
    for (name, limit) in [
        ("connections", connections),
        ("requests", requests),
        ("batch_len", batch_len),
        ("body_bytes", body_bytes),
        ("answer_bytes", answer_bytes),
    ] {
        if limit == 0 {
            return Err(BindError::NothingAllowed(name));
        }
    }
    hosts_of(config)
}

fn hosts_of(config: &ServerConfig) -> Result<Hosts, BindError> {
    OpenPort::Clients(config.listen).check(config.tokens.is_some(), config.insecure)?;
    Hosts::new(config.listen.ip(), &config.allowed_hosts).map_err(BindError::InvalidHost)
}

impl Server {
    /// Checks what [`Server::bind`] refuses whatever the system says.
    ///
    /// # Errors
    /// [`BindError::OpenPort`], [`BindError::InvalidHost`], [`BindError::NothingAllowed`].
    pub fn check(config: &ServerConfig) -> Result<(), BindError> {
        check(config).map(drop)
    }

    /// Takes the address for a node that is open: see [`Door`].
    ///
    /// # Errors
    /// As [`Door::open`].
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn bind(config: ServerConfig, node: Node) -> Result<Self, BindError> {
        Door::open(config)?.lead_to(node)
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// This node among the replicas of its keys: [`Ring::connect`] it with the others, and have it
    /// [`serve`](Ring::serve) what they ask.
    #[must_use]
    pub fn ring(&self) -> &Arc<Ring> {
        &self.app.ring
    }

    /// Says which cluster this node is in, so that people can look at it and change it here. Once; the first counts.
    pub fn enter(&self, member: Member) {
        let _ = self.app.member.set(member);
    }

    /// Serves until `shutdown` completes, then takes no more connections, answers what was asked and
    /// closes. Returns how many connections had to be cut off after the grace period.
    pub async fn serve(self, shutdown: impl Future<Output = ()>) -> usize {
        let most = self.app.limits.connections.min(Semaphore::MAX_PERMITS);
        let places = Arc::new(Semaphore::new(most));
        tokio::select! {
            () = shutdown => {}
            () = self.accept(&places) => {}
            () = self.sweep() => {}
            () = self.share_quotas() => {}
        }
        drop(self.listener);
        let open = most - places.available_permits();
        tracing::info!(open, grace = ?self.grace, "stopping");
        self.stage.send_replace(Stage::Draining);
        let all = u32::try_from(most).unwrap_or(u32::MAX);
        if timeout(self.grace, places.acquire_many(all)).await.is_ok() {
            return 0;
        }
        let cut = most - places.available_permits();
        tracing::warn!(cut, "connections did not finish in time");
        self.stage.send_replace(Stage::Closed);
        // Each of them sees that at once.
        let _ = timeout(ACCEPT_PAUSE * 20, places.acquire_many(all)).await;
        cut
    }

    async fn accept(&self, places: &Arc<Semaphore>) {
        loop {
            let stream = match self.listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            match Arc::clone(places).try_acquire_owned() {
                Ok(place) => self.spawn(stream, place),
                Err(_) => self.turn_away(&stream),
            }
        }
    }

    fn spawn(&self, stream: TcpStream, place: OwnedSemaphorePermit) {
        // Without this a pipelined answer waits for the client's delayed acknowledgement.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "a connection broke before it began");
            return;
        }
        let (app, stage) = (Arc::clone(&self.app), self.stage.subscribe());
        tokio::spawn(async move {
            let _place = place;
            let _counted = Counted::below(&app.metrics.connections, usize::MAX);
            connection::serve(
                stream,
                Handler(Arc::clone(&app)),
                &app.limits,
                &app.answers,
                stage,
            )
            .await;
        });
    }

    fn turn_away(&self, stream: &TcpStream) {
        self.app.metrics.connections_refused.fetch_add(1, Relaxed);
        // A new connection's buffer has room for this; if not, closing must say it.
        let _ = stream.try_write(&farewell(self.app.limits.connections));
    }

    /// A node that is alone has its quotas to itself.
    async fn share_quotas(&self) {
        match self.app.member.get() {
            Some(member) => member.share_quotas().await,
            None => std::future::pending().await,
        }
    }

    /// Lets the node forget, once a second, what clients did not come back for, and looks how it is.
    async fn sweep(&self) {
        let mut second = tokio::time::interval(Duration::from_secs(1));
        second.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut making_room: Option<JoinHandle<()>> = None;
        loop {
            second.tick().await;
            self.app.state();
            let node = self.app.node.clone();
            // It may wait for the disk. What panics there has told so.
            let sweep = move || {
                node.engine().check_directory();
                node.sweep(node.now());
            };
            let _ = spawn_blocking(sweep).await;
            if making_room.as_ref().is_none_or(JoinHandle::is_finished) {
                let node = self.app.node.clone();
                making_room = Some(spawn_blocking(move || node.make_room()));
            }
        }
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

/// What one connection too many is told, without waiting for its request.
fn farewell(limit: usize) -> Vec<u8> {
    let problem = Problem::new(
        Code::Overloaded,
        format!("{limit} connections are open already"),
    );
    let body = problem.to_json("");
    let mut bytes = format!(
        "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/problem+json\r\n\
         Retry-After: 1\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        body.len()
    )
    .into_bytes();
    bytes.extend_from_slice(&body);
    bytes
}

fn take(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // Restarting must not wait for the last run's connections to be forgotten. But that is asked for only where it is needed:
    // while nobody listens, Linux gives the address to all that do.
    if socket.bind(address).is_err() {
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
    }
    Ok(socket)
}

/// How many of the connections wanted there are descriptors for, after asking the system for more.
/// Tables and logs have theirs for sure: without, a store would fail where a client can be refused.
fn room_for_connections(wanted: usize) -> usize {
    let needed = (wanted as u64).saturating_add(OTHER_FILES);
    let allowed = raise_file_limit(needed);
    let room = connections_within(allowed, wanted);
    if room < wanted {
        tracing::warn!(
            allowed,
            room,
            wanted,
            "the system allows few open files, so there will be fewer connections (see ulimit -n)"
        );
    }
    room
}

fn connections_within(files: u64, wanted: usize) -> usize {
    let rest = files - OTHER_FILES.min(files / 2);
    usize::try_from(rest).unwrap_or(usize::MAX).min(wanted)
}

/// Asks the system for so many descriptors; gives how many it allows.
fn raise_file_limit(needed: u64) -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let Some(now) = current.filter(|&now| now < needed) else {
        return needed;
    };
    let raised = maximum.map_or(needed, |most| most.min(needed)).max(now);
    let limit = Rlimit {
        current: Some(raised),
        maximum,
    };
    match setrlimit(Resource::Nofile, limit) {
        Ok(()) => raised,
        Err(error) => {
            tracing::warn!(%error, "cannot raise the limit of open files");
            now
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_taken_before_anybody_listens_there() {
        let first = take(([127, 0, 0, 1], 0).into()).unwrap();
        let second = take(first.local_addr().unwrap());
        assert_eq!(second.unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn tables_have_descriptors_whatever_connections_want() {
        for (files, wanted, room) in [
            (1 << 20, 20_000, 20_000),
            (20_000, 20_000, 11_808),
            (20_000, 1000, 1000),
            (1024, 1000, 512),
            (OTHER_FILES + 5, 10, 10),
            (0, 10, 0),
        ] {
            assert_eq!(
                connections_within(files, wanted),
                room,
                "{wanted} of {files}"
            );
        }
    }
}
