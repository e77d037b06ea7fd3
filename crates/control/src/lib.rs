//! The state and the rules of Ringwood's control plane, as sans-I/O state machines.
//!
//! | Module | Subject |
//! |---|---|
//! | [`topology`] | The cluster metadata, the commands that change it, and replica placement |
//! | [`proposals`] | The commands that a node has proposed, and their retries |
//! | [`protections`] | The security measures that a cluster demands of its members |
//! | [`bootstrap`] | The election of the node that founds a cluster |
//! | [`region`] | The id of a region |
//! | [`tuning`] | The timing of the failure detector, which is a cluster setting |
//!
//! This crate knows nothing of client requests, storage or the network. `ringwood-protocol` derives
//! the routing table for requests from the topology. `ringwood-node` commits the commands through
//! Raft, and decides when to propose them.
//!
//! The crate is `no_std`, so it cannot read a clock, open a socket or iterate a map in random order.
//! "Rule N" refers to `docs/internals/causality.md`, and "invariant N" to `docs/internals/invariants.md`.
#![no_std]

extern crate alloc;

pub mod bootstrap;
#[doc(hidden)]
pub mod injection;
mod node_info;
pub mod proposals;
pub mod protections;
pub mod region;
pub mod topology;
pub mod tuning;

pub use node_info::NodeInfo;
