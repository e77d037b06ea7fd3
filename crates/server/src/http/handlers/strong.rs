//! Handlers for the routes that only strong namespaces have: transactions, watches, leases, locks,
//! collections and their patches, past versions and the import from etcd.

pub(super) mod collections;
pub(super) mod etcd_import;
pub(super) mod leases;
pub(super) mod past;
pub(super) mod patches;
pub(crate) mod txn;
pub(super) mod watch;
