//! Handlers for the routes that only strong namespaces have: transactions, watches, leases, locks,
//! collections and past versions.

pub(super) mod collections;
pub(super) mod leases;
pub(super) mod past;
pub(crate) mod txn;
pub(super) mod watch;
