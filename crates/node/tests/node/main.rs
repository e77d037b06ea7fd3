//! A node as its users meet it: requests through `Node::step` over a disk in memory.
#![allow(clippy::unwrap_used)] // helpers too stop at the first surprise

mod ahead;
mod audits;
mod batches;
mod clocks;
mod clusters;
mod exchange;
mod forgetting;
mod gone;
mod groups;
mod healing;
mod hints;
mod histories;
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
