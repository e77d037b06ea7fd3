//! The subcommands of `ringwood`, one module for each command or family of commands.
//!
//! Each module defines its clap arguments and a `run` method that returns the exit status.
//!
//! | Modules | Purpose |
//! |---|---|
//! | `serve`, `demo` | Run one node, or a cluster of local processes |
//! | `init` | Let a node found a cluster alone |
//! | `namespaces` | Create, change and drop namespaces |
//! | `mirror` | Copy a namespace to another one |
//! | `lock` | Run another program while holding a lock |
//! | `token` | Issue and revoke tokens, and show the identity in use |
//! | `backup` | Back up and restore a whole cluster |
//! | `status`, `slowlog`, `health`, `cluster` | Monitor and administer running nodes |
//! | `debug` | Collect the state of all nodes for a bug report |
//! | `offline` | Verify, repair, copy and recover a data directory |
//! | `man_pages` | Write the manual pages |
//! | `audit` | Verify an audit log |
//! | `encryption` | Create key files, and rotate the keys of running nodes |
//! | `repl` | Run the other commands from an interactive prompt |
//! | `cert` | Create and inspect TLS certificates |
//! | `config` | Print the effective configuration |
//!
//! `ringwood-cli-data` has the commands that read and write data.

pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod cert;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod debug;
pub(crate) mod demo;
pub(crate) mod encryption;
pub(crate) mod health;
pub(crate) mod init;
pub(crate) mod lock;
pub(crate) mod man_pages;
pub(crate) mod mirror;
pub(crate) mod namespaces;
pub(crate) mod offline;
pub(crate) mod repl;
pub(crate) mod serve;
pub(crate) mod slowlog;
pub(crate) mod status;
pub(crate) mod token;
