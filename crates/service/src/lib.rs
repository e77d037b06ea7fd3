//! The protocol-neutral service layer: one implementation of each operation on data and namespaces.
//!
//! A protocol adapter, such as the HTTP server, only decodes requests and encodes responses. For
//! each request it does the following:
//!
//! 1. It calls [`Service::authenticate`] to turn the client's credentials into a principal.
//! 2. It calls [`Service::admit`] and holds the permit until the request ends.
//! 3. It builds a [`RequestContext`] and calls an operation, such as one of [`Service::keys`]. The
//!    operation passes the [gate](Guarded), which authorizes it and writes its line of the audit log.
//! 4. It encodes the result, or the [`ServiceError`]. It reports an error that came before the
//!    operation with [`Service::log_failure`].
//!
//! | Module | Subject |
//! |---|---|
//! | [`operations`] | The public face of each operation: its target, and what a tenant may see of its result |
//! | [`data`] | Get, put, delete, scan, batch, counters and sets; transactions, watches, leases and locks |
//! | [`admin`] | Namespaces, and the snapshot and the commit with which the cluster is changed |
//! | [`backup`] | The ledger of backup jobs |
//! | [`internals`] | The state on which `ringwood-admin` builds the other administrative operations |
//! | [`auth`] | Tokens, principals and permissions |
//! | [`audit`] | The audit log and its verification |
//! | [`network`] | Allow-lists of addresses, and trusted proxies |
//! | [`admission`] | Deadlines, memory budgets, the in-flight limit and write backpressure |
//! | [`runtime`] | Runs the node's sans-I/O state machines on Tokio |
//! | [`threads`] | The threads that serve requests, and the choice between one and all of them |
//! | [`peer`] | RPC between nodes |
//! | [`tls`] | Certificates, TLS for clients, and mutual TLS between nodes |
//! | [`trace`], [`waits`] | The slow log, the export of spans, and the waits that they show |
//! | [`telemetry`] | Metrics, health state and log rate limiting |

pub mod admin;
pub mod admission;
pub mod audit;
pub mod auth;
mod backend;
pub mod backup;
mod context;
pub mod data;
pub mod encryption;
mod error;
mod gate;
mod guard;
mod housekeeping;
pub mod internals;
mod mode_change;
pub mod network;
pub mod operations;
pub mod peer;
pub mod runtime;
mod service;
mod task;
pub mod telemetry;
pub mod threads;
pub mod tls;
pub mod trace;
pub mod trash;
pub mod waits;

pub use admin::ETCD_NAMESPACE;
pub use admission::Stage;
pub use context::{Caller, Protocol, RequestContext};
pub use error::{Result, ServiceError};
pub use gate::Guarded;
pub use mode_change::ModePlan;
pub use service::Service;

// The crates below the API have their own definitions of these values, which clients rely on.
const _: () = {
    use ringwood_api::well_known::{DEFAULT_NAMESPACE, LEASE_SECONDS_MAX, UNLIMITED_RATE};
    assert!(matches!(
        ringwood_node::DEFAULT_NAMESPACE.as_bytes(),
        b"default"
    ));
    assert!(matches!(DEFAULT_NAMESPACE.as_bytes(), b"default"));
    assert!(UNLIMITED_RATE == ringwood_node::UNLIMITED_RATE);
    assert!(LEASE_SECONDS_MAX == ringwood_strong::model::limits::LEASE_SECONDS_MAX);
};
