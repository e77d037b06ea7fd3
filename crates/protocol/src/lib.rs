//! Ringwood's distributed protocols, as sans-I/O state machines.
//!
//! | Module | Subject |
//! |---|---|
//! | [`raft`] | Raft consensus, used by the metadata group |
//! | [`view`] | The routing table, derived from the topology of `ringwood-control` |
//! | [`replicas`] | The replica set of one partition |
//! | [`swim`] | SWIM failure detection |
//! | [`causality`] | Versions, conflict resolution and tombstone GC |
//! | [`quorum`] | Coordinators of quorum reads and writes, including read repair |
//! | [`handoff`] | Scheduling of hinted handoff |
//! | [`intents`] | Ownerless writes, for keys whose replicas are all down |
//! | [`streaming`] | Scheduling of partition streaming and anti-entropy |
//! | [`scheduling`] | Classes of work, fair queues and the controller of their shares |
//!
//! A caller drives a state machine with three methods. It calls `handle(now, input)`, then calls
//! `poll_effect()` until that returns `None`, and sets a timer for `next_deadline()`. Time, random
//! seeds and ids are arguments, and completed I/O comes back as an input. The crate is `no_std`, so
//! it cannot read a clock, open a socket or iterate a map in random order.
//!
//! "Rule N" refers to `docs/internals/causality.md`, and "invariant N" to `docs/internals/invariants.md`.
#![no_std]

extern crate alloc;

pub mod causality;
pub mod handoff;
pub mod intents;
pub mod quorum;
pub mod raft;
mod random;
pub mod replicas;
pub mod scheduling;
#[cfg(feature = "testing")]
pub mod scripted;
pub mod streaming;
pub mod swim;
pub mod view;

use ringwood_control::injection;
pub use ringwood_types::{Time, time};
