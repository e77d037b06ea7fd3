//! Backups of a standalone node into an object store in memory.
//!
//! The simulator covers clusters and their faults, and the tests of the binary cover real stores.
#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod collections;
mod damage;
mod encryption;
mod format;
mod incremental;
mod large;
mod leases;
mod occupancy;
mod parallel;
mod points;
mod pruning;
mod retention;
mod round_trip;
mod staging;
mod strong;
mod support;
mod tables;
mod wrong_replies;
