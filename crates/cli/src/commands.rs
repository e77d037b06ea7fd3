//! The subcommands of `ringwood`, one module for each command or family of commands.
//!
//! Each module defines its clap arguments and a `run` method that returns the exit status.
//!
//! | Modules | Purpose |
//! |---|---|
//! | `serve`, `demo` | Run one node, or a cluster of local processes |
//! | `kv`, `counters`, `namespaces` | Read and write data through the HTTP API |
//! | `lock` | Run another program while holding a lock |
//! | `import_export` | Bulk loads and dumps that resume after an interruption |
//! | `token` | Issue and revoke tokens, and show the identity in use |
//! | `backup` | Back up and restore a whole cluster |
//! | `status`, `slowlog`, `health`, `cluster` | Monitor and administer running nodes |
//! | `debug` | Collect the state of all nodes for a bug report |
//! | `offline` | Verify, repair, copy and recover a data directory |
//! | `man_pages` | Write the manual pages |
//! | `audit` | Verify an audit log |
//! | `encryption` | Create key files, and rotate the keys of running nodes |
//! | `bench` | Generate YCSB workloads |
//! | `repl` | Run the other commands from an interactive prompt |
//! | `cert` | Create and inspect TLS certificates |
//! | `config` | Print the effective configuration |
//!
//! `retry`, `idempotency` and `transfer` are not commands. They hold the backoff, the
//! `--idempotency-key` option and the streaming of values, which several commands share.

pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod cert;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod counters;
pub(crate) mod debug;
pub(crate) mod demo;
pub(crate) mod encryption;
pub(crate) mod health;
mod idempotency;
pub(crate) mod import_export;
pub(crate) mod kv;
pub(crate) mod lock;
pub(crate) mod man_pages;
pub(crate) mod namespaces;
pub(crate) mod offline;
pub(crate) mod repl;
mod retry;
pub(crate) mod serve;
pub(crate) mod slowlog;
pub(crate) mod status;
pub(crate) mod token;
mod transfer;

use anyhow::Result;

use crate::client::{ClientError, ErrorExt};
use crate::outcome::Outcome;
use crate::ui::output::{self, Format};

/// Ends a command whose exit code 4 tells a script to try again later. An error that would share
/// that code, such as a namespace of the wrong mode, gets the code 1 instead.
fn fail_without_code_4(error: anyhow::Error, format: Format) -> Result<Outcome> {
    let outcome = error.downcast_ref().map(ClientError::exit_code);
    if outcome != Some(Outcome::Precondition) {
        return Err(error);
    }
    output::error(format, &error);
    Ok(Outcome::Error)
}
