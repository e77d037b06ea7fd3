//! This node's member of the metadata Raft group, which commits the cluster's topology.
//!
//! `log` stores the Raft log in the engine. [`Metadata`], in `member`, combines the Raft state
//! machine of `ringwood_protocol` with that log and with the topology to which entries are applied.

mod log;
mod member;

pub use log::MetadataLog;
pub use member::{Effect, Input, Metadata, ProposalResult};
