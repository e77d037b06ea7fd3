//! The commands that work on keys and on their leases.

mod batch;
mod delete;
mod display;
mod get;
mod lease;
mod metadata;
mod put;
mod scan;
mod txn;
mod watch;

pub(crate) use batch::Batch;
pub(crate) use delete::Delete;
pub(crate) use get::Get;
pub(crate) use lease::Lease;
pub(crate) use metadata::{Exists, Expire, TimeToLive};
pub(crate) use put::Put;
pub(crate) use scan::{Count, Keys, Scan};
pub(crate) use txn::Txn;
pub(crate) use watch::Watch;
