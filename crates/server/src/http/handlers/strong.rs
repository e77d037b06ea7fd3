//! Handlers for the routes that only strong namespaces have: transactions, watches, leases, locks
//! and collections.

pub(super) mod collections;
pub(super) mod leases;
pub(crate) mod txn;
pub(super) mod watch;
