//! Integration tests of a node, which use its public API and an in-memory disk.
#![allow(clippy::unwrap_used)] // Test helpers also panic on unexpected results.

mod audits;
mod batches;
mod clocks;
mod clusters;
mod convergence;
mod exchange;
mod forgetting;
mod future_versions;
mod gone;
mod groups;
mod healing;
mod hints;
mod members;
mod namespaces;
mod quotas;
mod ranges;
mod replicas;
mod replicated;
mod replicated_batches;
mod requests;
mod restarts;
mod scans;
mod siblings;
mod taken_in;
mod world;
