//! The subcommands of `ringwood`, one module for each command or family of commands.
//!
//! Each module defines its clap arguments and a `run` method that returns the exit status.
//!
//! | Modules | Purpose |
//! |---|---|
//! | `serve`, `demo` | Run one node, or a cluster of local processes |
//! | `kv`, `counters`, `namespaces` | Read and write data through the HTTP API |
//! | `import_export` | Bulk loads and dumps that resume after an interruption |
//! | `backup` | Back up and restore a whole cluster |
//! | `status`, `cluster` | Monitor and administer running nodes |
//! | `offline` | Verify, repair, copy and recover a data directory |
//! | `bench` | Generate YCSB workloads |
//! | `repl` | Run the other commands from an interactive prompt |
//! | `config` | Print the effective configuration |

pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod counters;
pub(crate) mod demo;
pub(crate) mod import_export;
pub(crate) mod kv;
pub(crate) mod namespaces;
pub(crate) mod offline;
pub(crate) mod repl;
pub(crate) mod serve;
pub(crate) mod status;
