//! The process harness of the CLI tests, the system tests and the benchmarks, and the checker of
//! histories that the system tests share with the simulator.
//!
//! It shares no code with the binary under test, so it also runs other releases and other stores.
// The harness uses real files and real time. Callers only report its errors.
#![allow(clippy::disallowed_methods, clippy::missing_errors_doc)]

pub mod http;
pub mod ports;
mod process;
pub mod serializability;
pub mod usage;
pub mod wait;

pub use process::{Process, log_tail, signal};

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
