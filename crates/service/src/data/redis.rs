//! The commands of the Redis protocol, between a client's connection and the namespaces.
//!
//! The adapter opens a [`Connection`] for each client and passes it the parsed requests.
//!
//! | Module | Subject |
//! |---|---|
//! | `connection` | Takes the steps of a session: pipelines, transactions, `SELECT`, `FLUSHALL` |
//! | `access` | The permission and the audit line of each command |
//! | `database` | Runs commands in one namespace, usually as one program on the leader of a shard |
//! | `eventual`, `sharded` | Commands in eventual namespaces, and commands that span shards |
//! | `blocking` | Commands that wait for an element |
//! | `reply_memory` | Reserves the memory for replies |
//! | `scan` | `SCAN` and its cursors |
//! | `slow_log` | `SLOWLOG` |
//! | `clients` | The open connections, and the metrics |
//! | `errors` | The Redis form of a [`ServiceError`](crate::ServiceError) |

mod access;
mod blocking;
mod clients;
mod connection;
mod database;
mod errors;
mod eventual;
mod reply_memory;
mod scan;
mod sharded;
mod slow_log;

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;

use crate::admission::{Budget, Waiters};
use crate::backend::Backend;
use crate::gate::Gate;
use crate::telemetry::Page;
use crate::telemetry::history::RequestCounts;

pub use blocking::Blocked;
pub use connection::{Connection, Flow};
pub use ringwood_redis::working_memory::WORKING_MEMORY;

/// The state that the Redis connections of a node share.
#[derive(Default)]
pub(crate) struct RedisState {
    clients: clients::Clients,
    cursors: scan::Cursors,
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
    /// Registers the connection of the client at `address`. A transaction may queue
    /// `transaction_len_max` bytes. Large replies are reserved from `replies`.
    #[must_use]
    pub fn connect(
        self,
        address: SocketAddr,
        transaction_len_max: usize,
        replies: &'a Budget,
    ) -> Connection<'a> {
        let client = self
            .state
            .clients
            .register(address.to_string(), self.backend.node.now());
        Connection::new(self, client, address.ip(), transaction_len_max, replies)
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
    }
}
