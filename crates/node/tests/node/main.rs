//! Integration tests of a node, which use its public API and an in-memory disk.
#![allow(clippy::unwrap_used)] // Test helpers also panic on unexpected results.

mod anti_entropy;
mod batches;
mod cleanup;
mod clock_skew;
mod cluster_world;
mod coalescing;
mod control_plane;
mod convergence;
mod disk_space;
mod future_versions;
mod hints;
mod incarnation_gc;
mod lanes;
mod large;
mod namespaces;
mod ownerless;
mod quotas;
mod ranges;
mod readmission;
mod region_quorums;
mod replacement;
mod replicas;
mod replicated;
mod replicated_batches;
mod requests;
mod restarts;
mod scans;
mod scrub;
mod shipping;
mod siblings;
mod streaming;
mod strong;
mod tokens;
mod world;
mod write_groups;
