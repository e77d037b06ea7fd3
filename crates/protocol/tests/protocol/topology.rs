//! Topology tests: single commands, partition moves, rebalancing plans, gated features, groups,
//! regions and random histories.
//!
//! `cluster` is the harness.

pub mod cluster;
mod commands;
mod doubts;
mod features;
mod groups;
mod histories;
mod homes;
#[cfg(feature = "plant")]
mod injected_bugs;
mod moves;
mod plan;
pub mod regions;
mod splits;
mod staging;
mod tokens;
mod trash;
