//! Strong namespaces: shards that Raft groups replicate, and transactions across them.
//!
//! This crate opens no socket, starts no thread and reads no clock, so the simulator runs the same
//! code as a server. A request passes through the modules in this order:
//!
//! | Module | Contents |
//! |---|---|
//! | [`driver`] | Divides a node's groups and requests among lanes, routes calls, and batches writes and frames |
//! | [`client`] | Turns a request into calls to shards: batches, merged scans, watches, lock waits |
//! | [`message`] | The frames between the drivers of two nodes |
//! | [`group`] | One Raft group on one node: elections, reads, resting, changes of members |
//! | [`shard`] | Evaluates requests and applies log entries |
//! | [`program`] | The interface between a shard and the interpreter of programs |
//! | [`commit`] | Two-phase commit across shards, and its locks |
//! | [`cache`] | Chooses the keys that a cache evicts |
//! | [`boundary`] | Chooses the key at which a range shard splits |
//! | [`manifests`] | Shows that no copy of a shard refers to the chunks of a large value |
//! | [`log`], `snapshot` | The Raft logs in the engine, and the transfer of whole copies |
//! | `load` | Takes the keys of a split or a restore to all copies of a shard, outside its log |
//!
//! [`model`] is the vocabulary that all of them share, and [`mod@format`] defines the stored rows and
//! the log entries.

#[doc(hidden)]
pub mod injected_bugs;

pub mod boundary;
pub mod cache;
pub mod client;
pub mod commit;
pub mod driver;
pub mod format;
pub mod group;
mod id_map;
mod load;
pub mod log;
pub mod manifests;
pub mod message;
pub mod model;
pub mod program;
pub mod salvage;
pub mod shard;
mod snapshot;
