//! A TCP proxy that simulates network partitions between nodes, for demonstrations and tests.
//!
//! Each node advertises the address of its own [`FaultProxy`] instead of its peer address. All
//! proxies share one [`BlockedRoutes`], in which each direction can be blocked separately. A proxy
//! identifies the connecting node by the name in its handshake, so nodes need no support for it.
//!
//! A blocked route behaves like a network that drops every packet: connections stay open and data
//! waits. When the route is unblocked, all data arrives in order.
//!
//! A connection between two regions also passes the [`Wan`], which delays it and counts its bytes.
//!
//! # Invariants
//! - `between-1`: after [`BlockedRoutes::set`] returns, no newly received byte passes a blocked
//!   route until it is unblocked.
//! - `between-2`: whichever routes are blocked and unblocked, the bytes of a connection arrive once
//!   and in order.
//! - `between-3`: waiting data uses bounded memory: one chunk per direction of each connection, or
//!   a fixed number of chunks between regions.

mod wan;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use ringwood_wire::frame::Decoder;
use ringwood_wire::handshake::{self, Message, PAYLOAD_LEN_MAX};
use ringwood_wire::{Kind, Versions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::task::TaskSet;

pub use self::wan::Wan;

/// Maximum bytes buffered per direction.
const CHUNK_LEN: usize = 64 << 10;

/// The direction from one node to another, by node name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The sending node.
    pub from: String,
    /// The receiving node.
    pub to: String,
}

/// The set of blocked routes. Clones share the set.
#[derive(Clone, Debug)]
pub struct BlockedRoutes(watch::Sender<Arc<BTreeSet<Route>>>);

impl Default for BlockedRoutes {
    fn default() -> Self {
        Self(watch::Sender::new(Arc::default()))
    }
}

impl BlockedRoutes {
    /// Blocks exactly these routes and unblocks all others.
    pub fn set(&self, ways: impl IntoIterator<Item = Route>) {
        self.0.send_replace(Arc::new(ways.into_iter().collect()));
    }

    /// Returns the blocked routes.
    #[must_use]
    pub fn get(&self) -> Arc<BTreeSet<Route>> {
        Arc::clone(&self.0.borrow())
    }

    fn gate(&self, way: Route) -> Gate {
        let cuts = self.0.subscribe();
        Gate { cuts, way }
    }
}

/// Holds back one direction of a connection while its route is blocked.
struct Gate {
    cuts: watch::Receiver<Arc<BTreeSet<Route>>>,
    way: Route,
}

impl Gate {
    /// Waits until the route is not blocked.
    async fn open(&mut self) {
        let way = &self.way;
        let is_lost = {
            let unblocked = self.cuts.wait_for(|cuts| !cuts.contains(way)).await;
            unblocked.is_err()
        };
        if is_lost {
            // The set has been dropped, so the route can never be unblocked.
            std::future::pending().await
        }
    }
}

/// The proxy in front of one node's peer port.
#[derive(Debug)]
pub struct FaultProxy {
    listener: TcpListener,
    name: String,
    node: SocketAddr,
    cuts: BlockedRoutes,
    wan: Wan,
}

impl FaultProxy {
    /// Binds `address` as the proxy for the node called `name`, which listens on `node`.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn bind(
        address: SocketAddr,
        name: impl Into<String>,
        node: SocketAddr,
        cuts: BlockedRoutes,
    ) -> io::Result<Self> {
        Ok(Self {
            listener: TcpListener::bind(address).await?,
            name: name.into(),
            node,
            cuts,
            wan: Wan::default(),
        })
    }

    /// Sends the connections from nodes of other regions through `wan`.
    #[must_use]
    pub fn with_wan(self, wan: Wan) -> Self {
        Self { wan, ..self }
    }

    /// Returns the proxy's address, which the node should advertise.
    ///
    /// # Errors
    /// Fails if the operating system cannot report it.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Forwards connections. Dropping the future closes all of them.
    pub fn serve(self) -> BoxFuture<'static, ()> {
        // The box keeps this code out of the unoptimised binary crate (decision 152).
        Box::pin(self.accept())
    }

    async fn accept(self) {
        let mut connections = TaskSet::new();
        loop {
            tokio::select! {
                dialled = self.listener.accept() => match dialled {
                    Ok((stream, _)) => {
                        let (name, cuts) = (self.name.clone(), self.cuts.clone());
                        let wan = self.wan.clone();
                        connections.spawn(proxy_connection(stream, name, self.node, cuts, wan));
                    }
                    // Probably too many open files. Other connections may close soon.
                    Err(_) => tokio::time::sleep(std::time::Duration::from_millis(50)).await,
                },
                Some(_) = connections.join_next() => {}
            }
        }
    }
}

/// Forwards one connection. When either direction ends, both are closed, as nodes do.
async fn proxy_connection(
    dials: TcpStream,
    to: String,
    node: SocketAddr,
    cuts: BlockedRoutes,
    wan: Wan,
) {
    let (mut from_dialler, to_dialler) = split(dials);
    let hello = timeout(handshake::TIMEOUT, read_hello(&mut from_dialler)).await;
    let Ok(Some((from, received))) = hello else {
        return;
    };
    let is_remote = wan.separates(&from, &to);
    let mut there = cuts.gate(Route {
        from: from.clone(),
        to: to.clone(),
    });
    let back = cuts.gate(Route { from: to, to: from });
    // The node has given up by then. Without a limit, its attempts would pile up during a long cut.
    if timeout(handshake::TIMEOUT, there.open()).await.is_err() {
        return;
    }
    let Ok(stream) = TcpStream::connect(node).await else {
        return;
    };
    let (from_node, to_node) = split(stream);
    let carry = async |first, from, to, gate| match is_remote {
        true => wan.forward(first, from, to, gate).await,
        false => forward(first, from, to, gate).await,
    };
    tokio::select! {
        () = carry(received, from_dialler, to_node, there) => {}
        () = carry(Vec::new(), from_node, to_dialler, back) => {}
    }
}

fn split(stream: TcpStream) -> (OwnedReadHalf, OwnedWriteHalf) {
    // Disable Nagle's algorithm, as the nodes do, so that the proxy adds no delay.
    let _ = stream.set_nodelay(true);
    stream.into_split()
}

/// Reads the hello, and returns the node's name and all bytes read. Returns `None` if the client is
/// not a node.
async fn read_hello(from: &mut OwnedReadHalf) -> Option<(String, Vec<u8>)> {
    let mut decoder = Decoder::new(PAYLOAD_LEN_MAX);
    let mut received = Vec::new();
    loop {
        let begin = received.len();
        if from.read_buf(&mut received).await.ok()? == 0 {
            return None;
        }
        let Some(frame) = decoder.feed(&mut &received[begin..]).ok()? else {
            continue;
        };
        let kind = Kind::of(&frame.head, Versions::OURS.newest()).ok()?;
        return match Message::read(kind, &frame.payload)? {
            Message::Hello(hello) => Some((hello.identity.name, received)),
            _ => None,
        };
    }
}

/// Forwards `first` and then all further bytes of one direction, pausing while the route is
/// blocked.
async fn forward(first: Vec<u8>, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, mut gate: Gate) {
    let mut chunk = first;
    chunk.reserve(CHUNK_LEN);
    loop {
        gate.open().await;
        if to.write_all(&chunk).await.is_err() {
            return;
        }
        chunk.clear();
        if !matches!(from.read_buf(&mut chunk).await, Ok(1..)) {
            // The end of a connection does not pass a blocked route either.
            gate.open().await;
            return;
        }
    }
}

#[cfg(test)]
mod tests;
