//! The process harness of the CLI tests, the system tests and the benchmarks, and the checker of
//! histories that the system tests share with the simulator.
//!
//! A [`Launch`] describes a node, a [`Server`] runs it, and a [`Cluster`] makes it a member. The
//! [`generator`] sends a load and records its latencies.
//!
//! The crate shares no code with the binary under test, so it also runs other releases and stores.
// The harness uses real files and real time. Callers only report its errors.
#![allow(clippy::disallowed_methods, clippy::missing_errors_doc)]

mod cluster;
pub mod generator;
pub mod http;
mod launch;
pub mod ports;
mod process;
pub mod resp;
pub mod serializability;
mod server;
pub mod threads;
pub mod transcript;
pub mod usage;
pub mod wait;

pub use cluster::{Cluster, ensure_settled, start_cluster};
pub use launch::Launch;
pub use process::{Process, log_tail, run_client, signal};
pub use server::Server;

/// Reports that the calling test cannot run on this machine. `.ci/run` repeats such lines at its end.
///
/// nextest shows them only for the tests that `.config/nextest.toml` lists.
pub fn report_skip(reason: &str) {
    use std::io::Write;

    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    // The test harness would hide the output of `eprintln!`.
    let _ = writeln!(std::io::stderr(), "{test}: SKIPPED, {reason}");
}
