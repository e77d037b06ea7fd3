//! The commands of the `ringwood` binary that read and write data.
//!
//! They work on every key of a scan, an import or a benchmark, so a release build optimises this crate.
//!
//! | Modules | Purpose |
//! |---|---|
//! | [`kv`], [`counters`] | Read and write data through the HTTP API |
//! | [`import_export`] | Bulk loads and dumps that resume after an interruption |
//! | [`mod@bench`] | Generate YCSB workloads |
//! | `idempotency`, `transfer` | The `--idempotency-key` option and the streaming of values, which several commands share |
// `env::Disk` and `env::Clock` are for stored data. The CLI uses the user's files and real time.
#![allow(clippy::disallowed_methods)]
// The print macros panic on a closed pipe. Use `ui::output` instead.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod bench;
pub mod counters;
mod idempotency;
pub mod import_export;
pub mod kv;
mod transfer;
