//! Tests of the causality rules on three in-memory replicas.
//!
//! `replicas` is the harness.

mod counters;
mod histories;
#[cfg(feature = "plant")]
mod injected_bugs;
mod replicas;
