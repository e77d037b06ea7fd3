//! The commands of the Redis protocol, between a client's connection and the namespaces.
//!
//! The adapter opens a [`Connection`] for each client and passes it the parsed requests.
//!
//! | Module | Subject |
//! |---|---|
//! | `connection` | Takes the steps of a session: pipelines, transactions, `SELECT` |
//! | `access` | The permission and the audit line of each command |
//! | `database` | Runs commands in one namespace, usually as one program on the leader of a shard |
//! | `combine` | Runs the concurrent additions to one collection, or calls of one script, as one program |
//! | `eventual`, `sharded` | Commands in eventual namespaces, and commands that span shards |
//! | `cross_shard` | Scripts that span shards |
//! | `blocking`, `stream_wait` | Commands that wait for an element, or for an entry of a stream |
//! | `notify` | The messages of scripts, keyspace notifications, and the feeds of `CLIENT TRACKING` |
//! | `control` | `CLIENT KILL` and `CLIENT UNBLOCK` |
//! | `flush` | `FLUSHDB` and `FLUSHALL` |
//! | `reply_memory` | Reserves the memory for replies |
//! | `scan` | `SCAN` |
//! | `scripts` | The sources of scripts and functions, `SCRIPT` and `FUNCTION` |
//! | `discovery` | `SENTINEL`, `CLUSTER`, and the decision to send clients to other nodes |
//! | `snapshot` | `SYNC`, which sends an RDB file |
//! | `info`, `latency`, `slow_log` | The commands with these names |
//! | `clients` | The open connections, and the metrics |
//! | `errors` | The Redis form of a [`ServiceError`](crate::ServiceError) |

mod access;
mod blocking;
mod clients;
mod combine;
mod connection;
mod control;
mod cross_shard;
mod database;
mod discovery;
mod errors;
mod eventual;
mod flush;
mod info;
mod latency;
mod notify;
mod reply_memory;
mod scan;
mod scripts;
mod sharded;
mod slow_log;
mod snapshot;
mod stream_wait;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use crate::admission::{Budget, Waiters};
use crate::backend::Backend;
use crate::gate::Gate;
use crate::runtime::Hub;
use crate::telemetry::Page;
use crate::telemetry::history::RequestCounts;

pub use blocking::Blocked;
pub use connection::{Connection, Flow, Relay};
pub use control::Control;
pub use discovery::{RespOptions, RoleListener};
pub use ringwood_redis::discovery::Mode as RespMode;
pub use ringwood_redis::working_memory::WORKING_MEMORY;
pub use snapshot::Snapshot;

/// The state that the Redis connections of a node share.
#[derive(Default)]
pub(crate) struct RedisState {
    combiner: combine::Combiner,
    cross_shard: cross_shard::State,
    stream_lines: stream_wait::Lines,
    clients: clients::Clients,
    scripts: scripts::Cache,
    /// The serial number of the first entry of the slow log that `LATENCY` shows.
    latency_from: AtomicU64,
    clients_max: AtomicUsize,
    controls: control::Controls,
    discovery: discovery::Discovery,
    expiries: notify::expiry::Expiries,
    feeds: notify::feeds::Feeds,
}

impl RedisState {
    /// Adds the Redis commands and their errors to `counts`.
    pub(crate) fn add_to(&self, counts: &mut RequestCounts) {
        self.clients.add_to(counts);
    }
}

/// The entry point of the Redis listener.
#[derive(Clone, Copy)]
pub struct Redis<'a> {
    pub(crate) backend: &'a Backend,
    pub(crate) waiters: &'a Waiters,
    pub(crate) gate: &'a Gate,
    pub(crate) state: &'a RedisState,
}

impl<'a> Redis<'a> {
    /// Registers the connection from `address` to `local_address`. A transaction may queue
    /// `transaction_len_max` bytes. Large replies are reserved from `replies`.
    #[must_use]
    pub fn connect(
        self,
        address: SocketAddr,
        local_address: SocketAddr,
        transaction_len_max: usize,
        replies: &'a Budget,
    ) -> Connection<'a> {
        let mode = self.options().mode_at(local_address);
        let client = self
            .state
            .clients
            .register(address, local_address, mode, &self.backend.node);
        Connection::new(
            self,
            client,
            address.ip(),
            local_address,
            transaction_len_max,
            replies,
        )
    }

    /// Records the address of the listener, its connection limit and its options. Call it once.
    pub fn set_listener(self, address: SocketAddr, clients_max: usize, options: RespOptions) {
        self.state.discovery.configure(options);
        self.state.clients_max.store(clients_max, Relaxed);
        let _ = self.backend.replication.redis.address.set(address);
    }

    /// Counts `len` bytes of requests.
    #[inline]
    pub fn count_input(self, len: usize) {
        self.state.clients.count_input(len);
    }

    /// Counts `len` bytes of replies and messages.
    #[inline]
    pub fn count_output(self, len: usize) {
        self.state.clients.count_output(len);
    }

    /// Counts a connection that the connection limit kept out.
    pub fn count_refused_connection(self) {
        self.state.clients.refused.fetch_add(1, Relaxed);
    }

    /// Counts a connection that was closed for breaking the protocol or a limit.
    pub fn count_dropped_connection(self) {
        self.state.clients.dropped.fetch_add(1, Relaxed);
    }

    /// Appends the metrics of the Redis listener to `page`.
    pub fn render_metrics(self, page: &mut Page) {
        self.state.clients.render(page);
        self.state.cross_shard.render(page);
        page.single(
            "ringwood_keys_evicted_total",
            "counter",
            "Keys that this node has deleted to keep a cache within its quota.",
            self.backend.evicted_keys.load(Relaxed),
        );
        self.hub().render(page);
    }

    /// Sends the keyspace event `expired` to this node's subscribers. The future never completes.
    pub(crate) async fn announce_expiries(self) {
        Box::pin(notify::expiry::run(self)).await;
    }

    /// Reports changed keys to the clients that track them. The future never completes.
    pub(crate) async fn run_feeds(self) {
        Box::pin(notify::feeds::run(self)).await;
    }

    /// Tracks the listeners of the other nodes. The future completes if there is nothing to track.
    pub(crate) async fn follow_peers(self) {
        Box::pin(discovery::follow_peers(self)).await;
    }

    /// Measures the rates for `INFO`. The future completes only if the listener is off.
    pub(crate) async fn sample_traffic(self) {
        if self.backend.resp_address().is_some() {
            self.state.clients.sample_traffic().await;
        }
    }

    fn options(self) -> &'a RespOptions {
        self.state.discovery.options()
    }

    fn hub(self) -> &'a Arc<Hub> {
        &self.backend.replication.hub
    }
}
