//! Strong namespaces: shards that Raft groups replicate, and transactions across them.

#[doc(hidden)]
pub mod injected_bugs;

pub mod client;
pub mod commit;
pub mod format;
pub mod group;
pub mod log;
pub mod model;
pub mod shard;
mod snapshot;
