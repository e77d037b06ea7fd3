//! Topology tests: single commands, partition moves, rebalancing plans, gated features, groups,
//! regions and random histories.
//!
//! `cluster` is the harness, and `history` generates random commands.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub, dead_code)]

#[path = "../../../protocol/tests/protocol/chance.rs"]
mod chance;
mod cluster;
mod commands;
mod doubts;
mod features;
mod floors;
mod groups;
mod histories;
mod history;
mod homes;
#[cfg(feature = "plant")]
mod injected_bugs;
mod moves;
mod plan;
mod regions;
mod splits;
mod staging;
mod tokens;
mod trash;

// These tests allocate heavily, and the system allocator is slower.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
