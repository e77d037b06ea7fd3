//! The commands that work on keys and on their leases.

mod batch;
mod changes;
mod delete;
mod display;
mod get;
mod lease;
mod metadata;
mod past;
mod pipe;
mod put;
mod scan;
mod txn;
mod watch;

pub use batch::Batch;
pub use changes::Changes;
pub use delete::Delete;
pub use get::Get;
pub use lease::Lease;
pub use metadata::{Exists, Expire, TimeToLive};
pub use past::{Revert, Versions};
pub use put::{Put, Ttl};
pub use scan::{Count, Keys, Scan};
pub use txn::Txn;
pub use watch::Watch;
