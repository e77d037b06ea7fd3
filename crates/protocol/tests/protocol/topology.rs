//! Topology tests: single commands, partition moves, rebalancing plans and random histories.
//!
//! `cluster` is the harness.

pub mod cluster;
mod commands;
mod histories;
#[cfg(feature = "plant")]
mod injected_bugs;
mod moves;
mod plan;
